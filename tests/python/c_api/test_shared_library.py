"""Exported symbols and dependencies of libtenure.so, in the development and dist builds."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from native import built, compile_program, install, run
from paths import DEV_BUILD, DIST_BUILD, MINIMAL_BUILD, ROOT

DEV = pytest.mark.suite("integration")
DIST = pytest.mark.suite("dist")

OPEN_ETCD_NODE = """
#include "common.h"
int main(void) {
  tenure_node node;
  const tenure_node_opts *config = configured("etcd = http://127.0.0.1:2379");
  tenure_error error;
  CHECK(tenure_node_open(config, &node, &error) == TENURE_ERR_UNSUPPORTED);
  puts(error.message);
  return 0;
}
"""


def library(build: Path) -> Path:
    return built(build / "libtenure.so", "python" if build == DEV_BUILD else "test-dist")


@pytest.mark.parametrize(
    ("build", "test_hooks"),
    [
        pytest.param(DEV_BUILD, ["tenure_test_inject"], id="dev", marks=DEV),
        pytest.param(DIST_BUILD, [], id="dist", marks=DIST),
        pytest.param(MINIMAL_BUILD, [], id="minimal", marks=DIST),
    ],
)
def test_exports_match_the_recorded_abi(build: Path, test_hooks: list[str]) -> None:
    """Only the development build exports the function that injects panics."""
    recorded = (ROOT / "tests/abi/symbols.txt").read_text().split()
    table = run(["nm", "-D", "--defined-only", library(build)]).stdout
    exported = [line.split()[-1] for line in table.splitlines()]
    assert sorted(exported) == sorted(recorded + test_hooks), (
        "add new symbols to tests/abi/symbols.txt and CHANGELOG.md; removing one breaks the ABI"
    )
    assert all(name.startswith("tenure_") for name in recorded)


@pytest.mark.parametrize(
    "build",
    [pytest.param(DEV_BUILD, id="dev", marks=DEV), pytest.param(DIST_BUILD, id="dist", marks=DIST)],
)
def test_library_needs_only_system_libraries_and_is_never_unloaded(build: Path) -> None:
    dynamic = run(["readelf", "-d", library(build)]).stdout
    assert set(re.findall(r"NEEDED.*\[(.*)\]", dynamic)) <= {
        "libgcc_s.so.1",
        "libm.so.6",
        "libc.so.6",
        "ld-linux-x86-64.so.2",
        "ld-linux-aarch64.so.1",
    }
    assert "NODELETE" in dynamic


@DIST
def test_build_without_etcd_rejects_the_etcd_setting(tmp_path: Path) -> None:
    prefix = install(tmp_path / "prefix", library(DIST_BUILD).parent)
    source = tmp_path / "etcd.c"
    source.write_text(OPEN_ETCD_NODE)
    program = compile_program(prefix, [str(source)], tmp_path / "etcd", f"-I{ROOT}/tests/c")
    assert run([program]).stdout.startswith("cannot connect to etcd: ")
