"""The conformance kit passes correct hosts, and names the mistakes of faulty ones."""

from __future__ import annotations

import ast
import re
import runpy
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest

import tenure
from paths import ROOT
from tenure.host_conformance import Check, HostFailure, Inconclusive, Mistake, checks, run
from tenure.shards import SLOTS
from waiting import LIMIT

EXAMPLES = ROOT / "examples/replica"
with mock.patch.object(sys, "path", [str(EXAMPLES), *sys.path]):
    STORES = runpy.run_path(str(EXAMPLES / "conformance.py"))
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


def faulty(name, shards=SLOTS):
    return StoreAdapter(Path(__file__).with_name("faulty_stores.py"), name, shards=shards)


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
@pytest.mark.parametrize("scenario", [scenario for scenario, _ in SILENT_MISTAKES.values()])
@pytest.mark.parametrize("host", SILENT_MISTAKES)
def test_silent_mistake_is_named_and_not_confused_with_another(host, scenario, tmp_path):
    detected_by, mistake = SILENT_MISTAKES[host]
    named = mistake_of(faulty(host), Check(scenario, "sync"), tmp_path)
    assert named is mistake or (named is None and scenario != detected_by)


@pytest.mark.suite("slow")
@pytest.mark.parametrize(
    ("host", "shards", "scenario", "mistake"),
    [
        ("EarlyCopyFinish", SLOTS, "lagging_cutover", Mistake.EARLY_COPY_FINISH),
        ("ExcessiveDrop", SLOTS, "migration_cleanup", Mistake.EXCESSIVE_DROP),
        ("IncompleteCopy", SLOTS, "migration_cleanup", Mistake.INCOMPLETE_COPY),
        ("DivergedLog", 0, "failover", Mistake.DIVERGED_LOG),
        ("NotDetached", 0, "detached_start", Mistake.NOT_DETACHED),
        ("UngatedWrite", 0, "paused_primary", Mistake.UNGATED_WRITE),
        ("WrongPosition", 0, "lagging_switchover", Mistake.WRONG_POSITION),
        ("NoReplicaWait", SLOTS, "failover", None),
    ],
)
def test_mistake_is_named_in_async_mode(host, shards, scenario, mistake, tmp_path):
    assert mistake_of(faulty(host, shards), Check(scenario, "async"), tmp_path) is mistake


@pytest.mark.suite("integration")
def test_program_reports_mistake_evidence_and_remedy(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setenv("PYTHONPATH", str(EXAMPLES), prepend=":")
    program = str(Path(__file__).with_name("faulty_stores.py"))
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
    with pytest.raises(Inconclusive, match="exited with status 1\nno license key"):
        run(adapter, Check("failover", "sync"), tmp_path, timeout=LIMIT)


@pytest.mark.suite("slow")
def test_missing_program_is_inconclusive(tmp_path):
    class Missing(StoreAdapter):
        def start(self, server):
            return server.spawn(tmp_path / "missing")

    with pytest.raises(Inconclusive, match=r"cannot start server a: .*missing"):
        run(Missing(), Check("failover", "sync"), tmp_path, timeout=LIMIT)


@pytest.mark.suite("slow")
def test_adapter_that_reads_bytes_is_inconclusive(tmp_path):
    class Bytes(StoreAdapter):
        def read(self, server, key):
            return super().read(server, key).encode()

    adapter = Bytes(EXAMPLES / "replicated_store.py")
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
        run(Direct(EXAMPLES / "replicated_store.py"), Check("failover", "sync"), tmp_path)


@pytest.mark.suite("slow")
def test_mode_that_the_host_does_not_declare_is_inconclusive(tmp_path):
    program = (
        f"import sys; sys.path.insert(0, {str(EXAMPLES)!r}); import replicated_store as s; "
        "s.Store.modes = ['async']; s.main(s.Store, *sys.argv[1:])"
    )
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


def test_guide_lists_every_check():
    listed = re.findall(
        r"^\| `([a-z_]+)` \|", (ROOT / "docs/guides/conformance.md").read_text(), re.M
    )
    assert {check.name for check in checks(STORES["sharded"])} <= set(listed)


def test_reference_host_has_fewer_than_100_lines_of_code():
    text = (EXAMPLES / "replicated_store.py").read_text()
    lines = dict(enumerate(text.splitlines(), 1))
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            for number in range(node.lineno, node.end_lineno + 1):
                del lines[number]
    assert sum(line.strip()[:1] not in ("", "#") for line in lines.values()) < 100
