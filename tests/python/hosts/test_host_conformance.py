"""The conformance kit passes correct hosts, and names the mistakes of faulty ones."""

from __future__ import annotations

import contextlib
import re
import resource
import runpy
import socket
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest

import tenure
from paths import ROOT
from tenure.host_conformance import Check, HostFailure, Inconclusive, Mistake, checks, run
from tenure.host_conformance import _testbed as testbed
from tenure.host_conformance._history import History
from tenure.shards import SLOTS
from waiting import LIMIT

EXAMPLES = ROOT / "examples/replica"
FAULTY_STORES = Path(__file__).with_name("faulty_stores.py")
with mock.patch.object(sys, "path", [str(EXAMPLES), *sys.path]):
    STORES = runpy.run_path(str(EXAMPLES / "conformance.py"))
    FAULTY = runpy.run_path(str(FAULTY_STORES))
KVGATE = runpy.run_path(str(ROOT / "examples/kvgate/conformance.py"))
StoreAdapter = STORES["StoreAdapter"]

ADAPTERS = {
    "store": STORES["adapter"],
    "sharded_store": STORES["sharded"],
    "kvgate": KVGATE["adapter"],
    "sharded_kvgate": KVGATE["sharded"],
}
# The three mistakes that otherwise lose writes without any warning, and the check for each.
SILENT_MISTAKES = {
    "NoReplicaWait": ("failover", Mistake.NO_REPLICA_WAIT),
    "EarlyCopyFinish": ("lagging_cutover", Mistake.EARLY_COPY_FINISH),
    "ExcessiveDrop": ("migration_cleanup", Mistake.EXCESSIVE_DROP),
}


# Each class of faulty_stores.py, a check that it fails, and the mistake that the check must name.
FAULTS = [
    ("ServesSnapshot", Check("detached_start", "async"), Mistake.SERVES_WHILE_DETACHED),
    ("ServesAtStartup", Check("detached_start", "async"), Mistake.SERVES_WHILE_DETACHED),
    ("ResumesRole", Check("detached_start", "async"), Mistake.NOT_DETACHED),
    ("ResumesRoleSlowly", Check("detached_start", "async"), Mistake.NOT_DETACHED),
    ("IgnoredDetach", Check("detached_replica", "async"), Mistake.RECEIVES_WHILE_DETACHED),
    ("WritesAtStartup", Check("restarts", "async"), Mistake.LOCAL_WRITE),
    ("WritesAtFirstStartup", Check("restarts", "async"), Mistake.LOCAL_WRITE),
    ("WritesOnDetach", Check("restarts", "async"), Mistake.LOCAL_WRITE),
    ("SplitPromotion", Check("short_divergence", "async"), Mistake.SPLIT_PROMOTION),
    ("StuckAfterDivergence", Check("short_divergence", "async"), Mistake.DIVERGED_LOG),
    ("DivergedLog", Check("failover", "async"), Mistake.DIVERGED_LOG),
    ("RejectedSnapshot", Check("repeated_resync", "async"), Mistake.REJECTED_SNAPSHOT),
    ("JoinsFeeders", Check("paused_replica", "async"), Mistake.BLOCKING_CALLBACK),
    ("JoinsReceiver", Check("stalled_resync", "async"), Mistake.BLOCKING_CALLBACK),
    ("StopsServingBeforeClose", Check("clean_shutdown", "async"), Mistake.NO_HANDOVER),
    ("WaitsForPrimary", Check("restarts", "async"), Mistake.BLOCKING_CALLBACK),
    ("WaitsForReplicas", Check("failover", "async"), Mistake.BLOCKING_CALLBACK),
    ("NotIdempotent", Check("restarts", "async"), Mistake.FAILING_CALLBACK),
    ("WrongPosition", Check("lagging_switchover", "async"), Mistake.WRONG_POSITION),
    ("InflatedPosition", Check("old_disk", "sync"), Mistake.WRONG_POSITION),
    ("InflatedPosition", Check("empty_disk", "sync"), Mistake.WRONG_POSITION),
    ("NeverEmpty", Check("empty_disk", "async"), Mistake.WRONG_EMPTY),
    ("EarlyPosition", Check("partial_resync", "async"), Mistake.EARLY_POSITION),
    ("NoEpochRecord", Check("failover", "async"), Mistake.NO_EPOCH_RECORD),
    ("UnreplicatedEpoch", Check("failover", "async"), Mistake.NOT_FOLLOWING),
    ("DeletableEpoch", Check("delete_all", "async"), Mistake.DELETABLE_EPOCH),
    ("SilentLink", Check("broken_link", "async"), Mistake.UNREPORTED_LINK),
    ("LinkFromPosition", Check("prompt_link", "async"), Mistake.LATE_LINK),
    ("LinkFromTimer", Check("prompt_link", "async"), Mistake.LATE_LINK),
    ("SilentRewind", Check("quick_resync", "sync"), Mistake.UNANNOUNCED_RESYNC),
    ("ValidatesUnderPermit", Check("invalid_requests", "async"), Mistake.DROPPED_PERMIT),
    ("BusyWithVerdict", Check("hung_disk", "async"), Mistake.HIDDEN_HANG),
    ("KeptRole", Check("lagging_switchover", "async"), Mistake.KEPT_ROLE),
    ("UngatedWrite", Check("paused_primary", "async"), Mistake.UNGATED_WRITE),
    ("LateWrite", Check("late_write", "async"), Mistake.LATE_WRITE),
    ("IgnoredVerdict", Check("failover", "sync"), Mistake.NO_REPLICA_WAIT),
    ("SkipsMissingKey", Check("retried_requests", "sync"), Mistake.UNCONFIRMED_RETRY),
    ("SkipsEqualValue", Check("retried_requests", "sync"), Mistake.UNCONFIRMED_RETRY),
    ("NoConfirmations", Check("failover", "sync"), Mistake.NO_CONFIRMATIONS),
    ("NoFirstConfirmation", Check("restarts", "sync"), Mistake.NO_CONFIRMATIONS),
    ("FinishesUnderLock", Check("failover", "sync"), Mistake.NO_CONFIRMATIONS),
    ("IgnoredStorageFailure", Check("failed_disk", "async"), Mistake.IGNORED_STORAGE_FAILURE),
    ("UnreportedStorageFailure", Check("failed_disk", "async"), Mistake.UNREPORTED_STORAGE_FAILURE),
    ("FinishesEmptyWrite", Check("failed_disk", "async"), Mistake.UNREPORTED_STORAGE_FAILURE),
    ("AsksCluster", Check("outage", "async"), Mistake.NEEDS_CLUSTER),
    ("DemotesItself", Check("outage", "async"), Mistake.SELF_DEMOTION),
    ("EarlyCopyFinish", Check("lagging_cutover", "async"), Mistake.EARLY_COPY_FINISH),
    ("ExcessiveDrop", Check("migration_cleanup", "async"), Mistake.EXCESSIVE_DROP),
    ("IncompleteCopy", Check("migration_cleanup", "async"), Mistake.INCOMPLETE_COPY),
    ("LocalCopy", Check("migration_failover", "async"), Mistake.INCOMPLETE_COPY),
    ("StalledCopy", Check("busy_source", "async"), Mistake.STALLED_COPY),
    ("MergedCopy", Check("restarted_copy", "async"), Mistake.MERGED_COPY),
    ("EarlyCopyConfirmation", Check("lagging_target", "async"), Mistake.EARLY_COPY_CONFIRMATION),
    ("UnfencedCopy", Check("aborted_migration", "async"), Mistake.UNFENCED_COPY),
    ("DestructiveCopyEnd", Check("aborted_migration", "async"), Mistake.DESTRUCTIVE_COPY_END),
    ("IncompleteDrop", Check("removed_replica", "async"), Mistake.INCOMPLETE_DROP),
    ("EmptyWithoutGroup", Check("removed_replica", "async"), Mistake.WRONG_EMPTY),
]


def request(server, *words):
    STORES["call"](f"{server.host}:{server.port}", *words)


class Faulty(StoreAdapter):
    # These stores retry every 100 ms.
    patience = 15

    def __init__(self, name):
        is_sharded = issubclass(FAULTY[name], FAULTY["ShardedStore"])
        super().__init__(FAULTY_STORES, name, shards=SLOTS if is_sharded else 0)

    def shut_down(self, process):
        process.terminate()

    def delete_all(self, server):
        request(server, "delete_all")

    def rewind(self, server):
        request(server, "rewind")

    def long_request(self, server, seconds):
        with socket.create_connection((server.host, server.port), LIMIT) as peer:
            peer.sendall(f'["long", {seconds}]\n'.encode())
            assert b"result" in peer.recv(1000)

    def invalid_request(self, server):
        request(server, "set", ["not", "a", "key"], "value")

    @contextlib.contextmanager
    def hung_disk(self, server):
        request(server, "disk", False)
        try:
            yield
        finally:
            request(server, "disk", True)


def mistake_of(adapter, check, directory):
    """Returns the mistake that a check names, or None if it passes."""
    try:
        run(adapter, check, directory, timeout=LIMIT)
    except HostFailure as failure:
        return failure.mistake
    return None


@pytest.mark.suite("slow")
@pytest.mark.parametrize(
    ("adapter", "check"),
    [
        pytest.param(adapter, check, id=f"{name}-{check}")
        for name, adapter in ADAPTERS.items()
        for check in checks(adapter)
    ],
)
def test_correct_host_passes(adapter, check, tmp_path):
    run(adapter, check, tmp_path, timeout=LIMIT)


@pytest.mark.suite("slow")
@pytest.mark.parametrize("mode", ["sync", "async"])
@pytest.mark.parametrize("host", ["store", "kvgate"])
def test_writes_resume_after_all_disks_were_full(host, mode, tmp_path):
    with contextlib.ExitStack() as stack:
        groups = {"g1": ["a", "b", "c"]}
        bed = testbed.Testbed(stack, ADAPTERS[host], mode, groups, tmp_path, LIMIT)
        bed.create_groups()
        history = History(bed)
        history.write()
        primary = history.protect("g1", Mistake.WRONG_POSITION)

        def limit_file_size(size):
            for process in bed._processes.values():
                resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (size, resource.RLIM_INFINITY))

        def reports_the_error():
            history.try_write(primary, history.new_key())
            return any(replica["unhealthy"] for replica in bed.status("g1")["replicas"])

        limit_file_size(0)
        bed.wait(reports_the_error, "a host's error in the status")
        assert "accept-loss" not in str(bed.status("g1"))
        limit_file_size(resource.RLIM_INFINITY)
        history.write()
        bed.wait_healthy("g1")
        history.verify(Mistake.IGNORED_STORAGE_FAILURE)


@pytest.mark.suite("slow")
@pytest.mark.parametrize("scenario", [scenario for scenario, _ in SILENT_MISTAKES.values()])
@pytest.mark.parametrize("host", SILENT_MISTAKES)
def test_silent_mistake_is_named_and_not_confused_with_another(host, scenario, tmp_path):
    detected_by, mistake = SILENT_MISTAKES[host]
    named = mistake_of(Faulty(host), Check(scenario, "sync"), tmp_path)
    assert named is mistake or (named is None and scenario != detected_by)


@pytest.mark.suite("slow")
@pytest.mark.parametrize(("host", "check", "mistake"), FAULTS, ids=str)
def test_faulty_host_fails_by_name(host, check, mistake, tmp_path):
    with pytest.raises(HostFailure, match=re.escape(mistake.summary)):
        run(Faulty(host), check, tmp_path, timeout=LIMIT)


@pytest.mark.suite("slow")
def test_lost_epoch_is_noticed_however_rarely_the_kit_polls(tmp_path, monkeypatch):
    monkeypatch.setattr("tenure.host_conformance._scenario.SHORT_DELAY_S", 5)
    named = mistake_of(Faulty("DeletableEpoch"), Check("delete_all", "async"), tmp_path)
    assert named is Mistake.DELETABLE_EPOCH


@pytest.mark.suite("slow")
def test_observations_do_not_hide_a_failed_disk(tmp_path):
    run(Faulty("NeverUnhealthy"), Check("failed_disk", "sync"), tmp_path, timeout=LIMIT)


@pytest.mark.suite("slow")
@pytest.mark.parametrize(
    "check",
    [
        Check("quick_resync", "sync"),
        Check("invalid_requests", "async"),
        Check("hung_disk", "async"),
    ],
    ids=str,
)
def test_correct_host_passes_the_optional_checks(check, tmp_path):
    run(Faulty("Controlled"), check, tmp_path, timeout=LIMIT)


@pytest.mark.suite("slow")
def test_async_host_need_not_wait_for_replicas(tmp_path):
    run(Faulty("NoReplicaWait"), Check("failover", "async"), tmp_path, timeout=LIMIT)


@pytest.mark.suite("slow")
def test_replica_is_not_blamed_while_the_control_fails(tmp_path):
    class NoWrites(Faulty):
        patience = 1

        def write(self, server, key, value):
            raise TimeoutError

    with pytest.raises(Inconclusive, match="on a slow machine"):
        run(NoWrites("UnreplicatedEpoch"), Check("failover", "async"), tmp_path, timeout=10)


@pytest.mark.suite("integration")
def test_program_reports_mistake_evidence_and_remedy(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setenv("PYTHONPATH", str(EXAMPLES), prepend=":")
    program = str(FAULTY_STORES)
    (adapter := tmp_path / "adapter.py").write_text(
        "from conformance import StoreAdapter\n"
        f"adapter = StoreAdapter({program!r}, 'EarlyCopyFinish', shards={SLOTS})\n"
        "adapter.modes = ['sync']\n"
    )
    options = ["--only", "lagging_cutover", "--timeout", str(LIMIT)]
    result = subprocess.run(
        [sys.executable, "-m", "tenure.host_conformance", adapter, *options],
        capture_output=True,
        text=True,
        timeout=4 * LIMIT,
        check=False,
    )
    assert (result.returncode, result.stderr) == (1, "")
    assert result.stdout.startswith("FAIL  lagging_cutover-sync\n"), result.stdout
    assert f"likely mistake: {Mistake.EARLY_COPY_FINISH.summary}" in result.stdout
    assert f"remedy: {Mistake.EARLY_COPY_FINISH.remedy}" in result.stdout
    assert re.search(r"key\d+ \(shard \d+\), acknowledged by a, is missing on b", result.stdout)


@pytest.mark.suite("slow")
def test_server_that_exits_is_inconclusive(tmp_path):
    adapter = StoreAdapter("-c", "raise SystemExit('no license key')")
    with pytest.raises(
        Inconclusive, match=r"(?s)status 1\nno license key.*not listen on 127\.[\d.]+:\d+"
    ):
        run(adapter, Check("failover", "sync"), tmp_path, timeout=LIMIT)


@pytest.mark.suite("slow")
def test_missing_program_is_inconclusive(tmp_path):
    class Missing(StoreAdapter):
        def start(self, server):
            return server.spawn(tmp_path / "missing")

    with pytest.raises(Inconclusive, match=r"exited with status 127\n.*missing"):
        run(Missing(), Check("failover", "sync"), tmp_path, timeout=LIMIT)


@pytest.mark.suite("slow")
def test_adapter_that_reads_bytes_is_inconclusive(tmp_path):
    class Bytes(StoreAdapter):
        def read(self, server, key):
            return super().read(server, key).encode()

    adapter = Bytes("-m", "tenure.demo.store")
    with pytest.raises(Inconclusive, match="must return a str or None"):
        run(adapter, Check("failover", "sync"), tmp_path, timeout=LIMIT)


@pytest.mark.suite("slow")
def test_server_that_bypasses_its_proxy_is_inconclusive(tmp_path):
    class Direct(StoreAdapter):
        def start(self, server):
            address = f"{server.host}:{server.port}"
            return server.spawn(
                sys.executable, *self.program, server.name, server.directory, address
            )

    with pytest.raises(Inconclusive, match=r"register Server\.advertised"):
        run(Direct("-m", "tenure.demo.store"), Check("failover", "sync"), tmp_path)


@pytest.mark.suite("slow")
def test_mode_that_the_host_does_not_declare_is_inconclusive(tmp_path):
    program = "import tenure.demo.store as s; s.Store.modes = ['async']; s.main(s.Store)"
    with pytest.raises(Inconclusive, match=r"set Adapter\.modes to \['async'\]"):
        run(StoreAdapter("-c", program), Check("failover", "sync"), tmp_path, timeout=LIMIT)


def test_checks_depend_on_the_adapter():
    adapter = StoreAdapter()
    adapter.modes = ["async"]
    assert {check.mode for check in checks(adapter)} == {"async"}
    assert Check("lagging_cutover", "async") not in checks(adapter)
    adapter.shards = 8
    assert Check("lagging_cutover", "async") in checks(adapter)
    adapter.modes = "async"
    with pytest.raises(tenure.InvalidArgumentError, match="modes"):
        checks(adapter)


def test_optional_checks_need_the_adapter_to_support_them():
    adapter = StoreAdapter()
    adapter.has_disk = False
    omitted = set(checks(Faulty("DeletableEpoch"))) - set(checks(adapter))
    assert {check.name for check in omitted} == {
        "clean_shutdown",
        "delete_all",
        "failed_disk",
        "hung_disk",
        "invalid_requests",
        "quick_resync",
    }


def test_every_check_and_every_mistake_has_a_faulty_host():
    assert {mistake for _, _, mistake in FAULTS} == set(Mistake)
    assert {check.name for _, check, _ in FAULTS} == {c.name for c in checks(Faulty("LocalCopy"))}
