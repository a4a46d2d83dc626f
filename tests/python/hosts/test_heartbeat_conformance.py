"""The checks of a heartbeat lease pass correct servers, and name the mistakes of faulty ones."""

from __future__ import annotations

import contextlib
import itertools
import runpy
import subprocess
import sys
import time
from pathlib import Path

import pytest

import native
import tenure
from docpages import examples
from paths import ROOT, TARGET
from tenure.host_conformance import (
    Check,
    HeartbeatAdapter,
    HeartbeatMistake,
    HostFailure,
    Inconclusive,
    RedisHeartbeatAdapter,
    checks,
    run,
)
from waiting import LIMIT

KVGATE = runpy.run_path(str(ROOT / "examples/kvgate/conformance.py"))["leased"]
SERVER = Path(__file__).with_name("faulty_lease_server.py")

# A class of faulty_lease_server.py, a check that it fails, and the mistake that the check names.
# `make test` runs one of these for each check.
FAULTS = [
    ("RejectsWithErr", "expired_lease", HeartbeatMistake.NO_REDIRECT),
    ("GatesOnlyStorage", "no_op_writes", HeartbeatMistake.GATED_STORAGE_ONLY),
    ("UngatedTransaction", "transaction", HeartbeatMistake.UNGATED_WRITE),
    ("ClosesConnection", "long_transaction", HeartbeatMistake.CLOSED_CONNECTION),
    ("JudgesScriptAfterwards", "script", HeartbeatMistake.UNGATED_WRITE),
    ("GatesOnlyStorage", "long_script", HeartbeatMistake.RETRIED_WRITE),
    ("BlocksWithPermit", "blocked_write", HeartbeatMistake.BLOCKED_PERMIT),
    ("TakesNonceOnArrival", "paused_server", HeartbeatMistake.TTL_FROM_ARRIVAL),
    ("RaisesVersion", "stale_version", HeartbeatMistake.STALE_HEARTBEAT),
    ("IgnoresTopologyVersion", "stale_topology", HeartbeatMistake.STALE_TOPOLOGY),
    ("KeepsLeaseInSwitchover", "other_name", HeartbeatMistake.IGNORED_NAME),
    ("KeepsLeaseAsReplica", "demotion", HeartbeatMistake.KEPT_LEASE),
    ("StartsOpen", "restart", HeartbeatMistake.OPEN_AT_START),
    ("DeniesWhileBusy", "steady_heartbeats", HeartbeatMistake.INTERRUPTED_LEASE),
]
FURTHER_FAULTS = [
    ("LogsOnly", "expired_lease", HeartbeatMistake.UNGATED_WRITE),
    ("RejectsWithTryAgain", "expired_lease", HeartbeatMistake.NO_REDIRECT),
    ("LogsOnly", "no_op_writes", HeartbeatMistake.UNGATED_WRITE),
    ("TearsTransaction", "long_transaction", HeartbeatMistake.TORN_REQUEST),
    ("IgnoresVerdict", "long_transaction", HeartbeatMistake.IGNORED_VERDICT),
    ("IgnoresVerdict", "long_script", HeartbeatMistake.IGNORED_VERDICT),
    ("PopsWithoutPermit", "blocked_write", HeartbeatMistake.BLOCKED_PERMIT),
    ("DeniesStaleVersion", "stale_version", HeartbeatMistake.WRONG_REPLY),
    ("IgnoresName", "other_name", HeartbeatMistake.IGNORED_NAME),
    ("AcceptsLeaseAsReplica", "demotion", HeartbeatMistake.KEPT_LEASE),
    ("ForgetsVersion", "restart", HeartbeatMistake.STALE_TOPOLOGY),
]


class Small(RedisHeartbeatAdapter):
    def __init__(self, name="Correct"):
        self.name = name

    def start(self, server):
        address = (server.host, server.port)
        return server.spawn(sys.executable, SERVER, self.name, *address, server.directory)


class Stalling(Small):
    """Imitates a machine that stalls for longer than the first TTL, before one of the requests."""

    def __init__(self, position):
        super().__init__()
        self.countdown = itertools.count(position, -1)

    def stall(self):
        if next(self.countdown) == 0:
            time.sleep(1)

    def request(self, server, *command):
        self.stall()
        return super().request(server, *command)

    @contextlib.contextmanager
    def connect_controller(self, server):
        with super().connect_controller(server) as send:
            yield lambda *heartbeat: self.stall() or send(*heartbeat)


@pytest.mark.suite("integration")
@pytest.mark.parametrize("check", checks(KVGATE), ids=str)
def test_kvgate_passes(check, tmp_path):
    native.built(TARGET / "kvgate/kvgate", "server")
    run(KVGATE, check, tmp_path, timeout=LIMIT)


@pytest.mark.suite("variants")
@pytest.mark.parametrize("check", checks(Small()), ids=str)
def test_server_without_a_planted_mistake_passes(check, tmp_path):
    run(Small(), check, tmp_path, timeout=LIMIT)


@pytest.mark.parametrize(
    ("server", "check", "mistake"),
    [
        pytest.param(*fault, marks=pytest.mark.suite(suite), id=f"{fault[0]}-{fault[1]}")
        for suite, faults in (("integration", FAULTS), ("variants", FURTHER_FAULTS))
        for fault in faults
    ],
)
def test_faulty_server_fails_by_name(server, check, mistake, tmp_path):
    with pytest.raises(HostFailure) as failure:
        run(Small(server), Check(check, "heartbeat"), tmp_path, timeout=LIMIT)
    assert failure.value.mistake is mistake, str(failure.value)


def test_every_check_and_every_mistake_has_a_faulty_server():
    assert [check for _, check, _ in FAULTS] == [check.name for check in checks(Small())]
    assert {mistake for _, _, mistake in FAULTS + FURTHER_FAULTS} == set(HeartbeatMistake)


@pytest.mark.suite("slow")
@pytest.mark.parametrize("position", range(1, 6))
@pytest.mark.parametrize("check", checks(Small()), ids=str)
def test_stalled_machine_fails_no_check(check, position, tmp_path):
    run(Stalling(position), check, tmp_path, timeout=LIMIT)


@pytest.mark.suite("variants")
def test_missing_command_is_inconclusive(tmp_path):
    class WithoutLua(Small):
        def script(self, server, keys, value, seconds):
            return self.request(server, "LUA", *keys)

    # The check takes its whole timeout, so only a machine that is too slow gets a longer one.
    for timeout in (3, 15, LIMIT):
        directory = tmp_path / f"timeout-{timeout}"
        directory.mkdir()
        with pytest.raises(Inconclusive, match="cannot complete") as caught:
            run(WithoutLua(), Check("script", "heartbeat"), directory, timeout=timeout)
        if "unknown command LUA" in str(caught.value):
            break
    assert "unknown command LUA" in str(caught.value)


@pytest.mark.suite("variants")
def test_server_that_exits_is_inconclusive(tmp_path):
    with pytest.raises(Inconclusive, match=r"(?s)exited with status 1.*KeyError"):
        run(Small("Missing"), Check("restart", "heartbeat"), tmp_path, timeout=LIMIT)


def test_checks_depend_on_the_adapter():
    class Minimal(HeartbeatAdapter):
        start = set_topology = connect_controller = write = read = None

    adapter = Minimal()
    adapter.skipped = ["demotion", "restart"]
    assert [str(check) for check in checks(adapter)] == [
        "expired_lease-heartbeat",
        "paused_server-heartbeat",
        "stale_version-heartbeat",
        "stale_topology-heartbeat",
        "other_name-heartbeat",
    ]
    adapter.skipped = "restart"
    with pytest.raises(tenure.InvalidArgumentError, match="skipped"):
        checks(adapter)


@pytest.fixture
def guide(tmp_path):
    """The guide's example, in a directory with a server that has every command of the checks."""
    (tmp_path / "test_lease.py").write_text(*examples("heartbeat-conformance"))
    server = tmp_path / "my-server"
    server.write_text(f'#!/bin/sh\nexec "{sys.executable}" "{SERVER}" "$CLASS" "$2" "$4" "$6"\n')
    server.chmod(0o755)
    return tmp_path


@pytest.mark.suite("integration")
def test_documented_test_passes(guide, monkeypatch):
    monkeypatch.setenv("CLASS", "Correct")
    # kvgate lacks this check, so `make test` would otherwise never see it pass.
    test = "test_lease.py::test_lease[blocked_write-heartbeat]"
    native.run([sys.executable, "-m", "pytest", "--basetemp=runs", test], 2 * LIMIT, cwd=guide)


@pytest.mark.suite("integration")
def test_program_reports_mistake_evidence_and_remedy(guide, monkeypatch):
    monkeypatch.setenv("CLASS", "GatesOnlyStorage")
    monkeypatch.setenv("TMPDIR", str(guide))
    result = subprocess.run(
        [sys.executable, "-m", "tenure.host_conformance", "test_lease.py", "--only", "no_op"],
        capture_output=True,
        text=True,
        timeout=2 * LIMIT,
        check=False,
        cwd=guide,
    )
    assert (result.returncode, result.stderr) == (1, "")
    assert result.stdout.startswith("FAIL  no_op_writes-heartbeat\n"), result.stdout
    assert f"remedy: {HeartbeatMistake.GATED_STORAGE_ONLY.remedy}" in result.stdout
    assert "the server acknowledged DEL, LPOP, DEL in EVAL, DEL in MULTI" in result.stdout
