"""A proof of exit ends a primary's lease, and nothing else does.

The leases and sessions outlast each test, so no failover can be due to a timeout.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import time

import pytest

from cluster import free_address
from dictdb import in_sync, wait_registered
from shell import tenure_command
from tenure.demo.store import call
from tenure.testing import Cluster
from waiting import wait_until

pytestmark = pytest.mark.suite("integration")

NAMES = ("a", "b", "c")
TTL_MS = 600_000
CONTAINER = ("unshare", "--map-root-user", "--pid", "--kill-child")


class Servers:
    """Three processes of the example store, in the group g1. The first primary is ``a``."""

    def __init__(self, root, cluster, exit_dir, prefix):
        self.root, self.cluster, self.exit_dir, self.prefix = root, cluster, exit_dir, prefix
        self.admin = cluster.connect()
        self.addresses = {name: free_address() for name in NAMES}
        self.processes = {}

    def start(self, *names):
        program = [sys.executable, "-m", "tenure.demo.store"]
        program += [f"--set=exit_dir={self.exit_dir}", f"--set=session_ttl_ms={TTL_MS}"]
        # By default, a stall of a second closes the gate.
        program += ["--set=gate.refresh_window_ms=10000"]
        env = os.environ | {"TENURE_CONNECT": self.cluster.address}
        for name in names:
            (directory := self.root / name).mkdir(exist_ok=True)
            command = [*self.prefix, *program, name, directory, self.addresses[name]]
            self.processes[name] = subprocess.Popen(command, env=env)

    def kill(self, *names):
        for name in names:
            process = self.processes.pop(name)
            process.kill()
            process.wait()

    def status(self):
        return self.admin.groups.status("g1")

    def wait_for_detection(self, detection):
        wait_until(lambda: self.status()["exit_detection"] == detection, detection)

    def wait_for_failover(self, epoch):
        """Waits for a primary in a later epoch, and checks that it has the data."""

        def successor():
            status = self.status()
            return status["primary"] if (status["epoch"] or 0) > epoch else None

        assert call(self.addresses[wait_until(successor, "a failover")], "get", "k") == "v"
        notes = [event["reason"] for event in self.admin.groups.history("g1")]
        assert any("the process of a exited" in (note or "") for note in notes), notes


@pytest.fixture
def exit_dir(tmp_path):
    # The temporary directory may be on an overlay file system.
    directory = f"/dev/shm/tenure-test-{os.getpid()}-{tmp_path.name}"
    os.mkdir(directory)
    yield directory
    shutil.rmtree(directory, ignore_errors=True)


@pytest.fixture
def start_servers(tmp_path, exit_dir):
    def start(*, has_member, mode="async", prefix=(), directory=exit_dir):
        member_dir = exit_dir if has_member else "off"
        cluster = stack.enter_context(Cluster(tmp_path / "tenure", 1, exit_dir=member_dir))
        servers = Servers(tmp_path, cluster, directory, prefix)
        stack.callback(lambda: servers.kill(*list(servers.processes)))
        servers.start(*NAMES)
        wait_registered(servers.admin, *NAMES)
        servers.admin.groups.create("g1", NAMES, primary="a", mode=mode, lease_ttl_ms=TTL_MS)
        wait_until(lambda: in_sync(servers.admin, "g1") == set(NAMES))
        if mode == "async":
            # A `sync` primary may ask for promises only four times per lease TTL.
            wait_until(lambda: servers.status()["failsafe"] == "armed")
        call(servers.addresses["a"], "set", "k", "v")
        wait_until(lambda: all(call(at, "get", "k") for at in servers.addresses.values()))
        return servers

    with contextlib.ExitStack() as stack:
        yield start


@pytest.mark.parametrize("mode", ["sync", "async"])
def test_member_proves_the_exit(start_servers, mode):
    servers = start_servers(has_member=True, mode=mode)
    servers.wait_for_detection("immediate")
    shown = tenure_command("group", "status", "g1", "--connect", servers.cluster.address)
    assert "would be noticed by a member" in shown.stdout
    epoch = servers.status()["epoch"]
    servers.kill("a")
    servers.wait_for_failover(epoch)


@pytest.mark.parametrize("prefix", [(), CONTAINER], ids=["process", "container"])
@pytest.mark.parametrize("restarted", ["a", "abc"])
def test_next_process_proves_the_exit(start_servers, restarted, prefix):
    if subprocess.run([*prefix, "true"], capture_output=True, check=False).returncode != 0:
        pytest.skip("cannot create a PID namespace")
    servers = start_servers(has_member=False, prefix=prefix)
    servers.wait_for_detection("on_restart")
    epoch = servers.status()["epoch"]
    servers.kill(*restarted)
    servers.start(*restarted)
    servers.wait_for_failover(epoch)


def test_paused_process_is_not_taken_for_dead_although_its_file_is_replaced(start_servers):
    servers = start_servers(has_member=True)
    servers.wait_for_detection("immediate")
    epoch, original = servers.status()["epoch"], servers.processes["a"]
    original.send_signal(signal.SIGSTOP)
    for entry in list(os.scandir(servers.exit_dir)):
        shutil.copy(entry.path, f"{entry.path}.copy")
        os.replace(f"{entry.path}.copy", entry.path)
    servers.cluster.kill("n1")
    servers.cluster.restart("n1")
    servers.addresses["a"] = free_address()
    servers.processes["original"] = original
    servers.start("a")
    # The other servers have noticed that their files are gone.
    wait_until(
        lambda: [s["exit_detection"] for s in servers.admin.servers.list()].count("off") == 2
    )
    time.sleep(1)
    assert (servers.status()["primary"], servers.status()["epoch"]) == ("a", epoch)


def test_status_shows_that_the_directory_is_unusable(start_servers):
    assert start_servers(has_member=True, directory="/nowhere").status()["exit_detection"] == "off"
