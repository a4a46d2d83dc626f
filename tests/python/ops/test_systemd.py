"""The unit ``deploy/tenure@.service``, and a member's notifications to systemd."""

from __future__ import annotations

import configparser
import os
import re
import shutil
import signal
import socket
import subprocess
from collections import Counter

import pytest

from cluster import free_address
from paths import ROOT
from shell import COMMAND, tenure_command
from waiting import LIMIT

UNIT = ROOT / "deploy/tenure@.service"


@pytest.mark.suite("slow")
@pytest.mark.skipif(
    shutil.which("systemd-analyze") is None,
    reason="cannot find systemd-analyze; install the Debian package systemd",
)
def test_systemd_unit_is_valid_and_hardened():
    def analyze(*arguments):
        command = ["systemd-analyze", *arguments, UNIT]
        return subprocess.run(command, capture_output=True, text=True, timeout=LIMIT, check=False)

    messages = analyze("verify").stderr.splitlines()
    assert [line for line in messages if "tenure is not executable" not in line] == []
    exposure = re.search(
        r"exposure level .*: (\d+\.\d+)", analyze("security", "--offline=true").stdout
    )
    assert exposure is not None
    assert float(exposure[1]) <= 3.0


@pytest.mark.suite("integration")
def test_unit_restarts_a_member_until_its_address_appears():
    unit = configparser.ConfigParser(strict=False, interpolation=None)
    unit.read(UNIT)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        listen = f"--listen=127.0.0.1:{taken.getsockname()[1]}"
        status = tenure_command("node", "--dev", listen).returncode
    assert str(status) not in ["0", *unit["Service"]["RestartPreventExitStatus"].split()]
    assert unit["Service"]["Restart"] == "on-failure"
    assert unit["Unit"]["StartLimitIntervalSec"] == "0"


@pytest.mark.suite("integration")
@pytest.mark.parametrize("namespace", ["", "@"], ids=["path", "abstract"])
def test_member_notifies_systemd_of_readiness_liveness_and_shutdown(tmp_path, namespace):
    address = f"{namespace}{tmp_path}/notify"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(address.replace("@", "\0"))
        manager.settimeout(LIMIT)
        environment = {"NOTIFY_SOCKET": address, "WATCHDOG_USEC": "1000000"}
        node = [*COMMAND, "node", "--dev", "--listen", free_address()]
        with subprocess.Popen(node, env={**os.environ, **environment}) as process:
            try:
                notifications: Counter[bytes] = Counter()
                while not notifications[b"READY=1\n"] or notifications[b"WATCHDOG=1\n"] < 3:
                    notifications[manager.recv(100)] += 1
                assert notifications.keys() == {b"READY=1\n", b"WATCHDOG=1\n"}
                assert notifications[b"READY=1\n"] == 1
                process.send_signal(signal.SIGTERM)
                while (last := manager.recv(100)) == b"WATCHDOG=1\n":
                    pass
                assert last == b"STOPPING=1\n"
                assert process.wait(LIMIT) == 0
            finally:
                process.kill()
