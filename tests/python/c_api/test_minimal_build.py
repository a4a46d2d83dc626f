"""The library without the ``cluster`` feature: the gate, the epoch fence and in-process locks."""

from __future__ import annotations

from pathlib import Path

import pytest

import tenure
from native import built, compile_program, install, run
from paths import MINIMAL_BUILD, ROOT

pytestmark = pytest.mark.suite("dist")

CRATES_MAX = 40


@pytest.fixture(scope="module")
def prefix(tmp_path_factory: pytest.TempPathFactory) -> Path:
    built(MINIMAL_BUILD / "libtenure.so", "test-all PARTS=dist")
    return install(tmp_path_factory.mktemp("prefix"), MINIMAL_BUILD)


def program(prefix: Path, name: str) -> Path:
    return compile_program(
        prefix, [f"tests/c/{name}.c"], prefix / name, "-std=c11", "-D_GNU_SOURCE"
    )


def test_epoch_survives_a_crash_and_an_upgrade_to_the_full_build(prefix, tmp_path):
    host, data = program(prefix, "minimal"), tmp_path / "data"
    outcomes = [run([host, "write", data, epoch]).stdout.strip() for epoch in ("7", "6", "8")]
    assert outcomes == ["wrote under 7", "fenced by 7", "wrote under 8"]
    with tenure.Node(data_dir=data) as node, node.gate("writes") as gate:
        with pytest.raises(tenure.FencedError):
            gate.heartbeat(7, ttl=60.0, nonce=gate.next_nonce())
        gate.heartbeat(9, ttl=60.0, nonce=gate.next_nonce())
    assert run([host, "write", data, "8"]).stdout.strip() == "fenced by 9"


def test_omitted_features_return_unsupported(prefix, tmp_path):
    run([program(prefix, "minimal"), "omitted", tmp_path / "data"])


@pytest.mark.parametrize("name", ["gates", "verbs"])
def test_in_memory_api_behaves_as_in_the_full_build(prefix, name):
    run([program(prefix, name)])


def test_dependency_count(tmp_path):
    tree = ["cargo", "tree", "-p", "tenure-c", "--no-default-features"]
    lines = run([*tree, "--edges", "normal", "--prefix", "none"], cwd=ROOT).stdout.splitlines()
    crates = {tuple(line.split()[:2]) for line in lines}
    run(
        [
            "strip",
            "-o",
            tmp_path / "stripped",
            built(MINIMAL_BUILD / "libtenure.so", "test-all PARTS=dist"),
        ]
    )
    print(f"{len(crates)} crates, {(tmp_path / 'stripped').stat().st_size} bytes stripped")
    assert len(crates) <= CRATES_MAX
