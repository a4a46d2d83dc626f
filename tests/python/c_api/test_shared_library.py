"""Exported symbols and dependencies of libtenure.so, in the development and dist builds."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import tenure
from etcdserver import etcd
from native import built, compile_program, install, run
from paths import DEV_BUILD, DIST_BUILD, MINIMAL_BUILD, ROOT
from waiting import LIMIT

DEV = pytest.mark.suite("integration")
DIST = pytest.mark.suite("dist")

OPEN_ETCD_NODE = """
#include "common.h"
int main(int argc, char **argv) {
  tenure_node node;
  tenure_error error;
  CHECK(argc == 2);
  if (tenure_node_open(configured("etcd = %s", argv[1]), &node, &error) != TENURE_OK) {
    puts(error.message);
    return 0;
  }
  tenure_session session;
  uint64_t token;
  OK(tenure_node_session(node, &session, err));
  CHECK_STATUS(TENURE_ERR_BUSY,
               tenure_session_try_acquire(session, text("taken"), NULL, &token, err));
  OK(tenure_session_try_acquire(session, text("free"), NULL, &token, err));
  printf("%" PRIu64, token);
  OK(tenure_node_close(node, 60000, err));
  tenure_node_free(node);
  return 0;
}
"""


def library(build: Path) -> Path:
    return built(build / "libtenure.so", "python" if build == DEV_BUILD else "test-all PARTS=dist")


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


def run_on_etcd(build: Path, root: Path, endpoint: str) -> str:
    prefix = install(root / "prefix", library(build).parent)
    source = root / "etcd.c"
    source.write_text(OPEN_ETCD_NODE)
    program = compile_program(prefix, [str(source)], root / "program", f"-I{ROOT}/tests/c")
    return run([program, endpoint]).stdout


@pytest.mark.parametrize(
    "build",
    [pytest.param(DEV_BUILD, id="dev", marks=DEV), pytest.param(DIST_BUILD, id="dist", marks=DIST)],
)
def test_library_keeps_its_locks_in_etcd(build: Path, tmp_path: Path) -> None:
    with etcd(tmp_path) as endpoint, tenure.Node(etcd=endpoint) as node:
        with node.lock("taken", ttl=LIMIT) as earlier:
            token = int(run_on_etcd(build, tmp_path, endpoint))
        with node.lock("free", timeout=LIMIT) as later:
            assert earlier.token < token < later.token


@DIST
def test_minimal_build_rejects_the_etcd_setting(tmp_path: Path) -> None:
    output = run_on_etcd(MINIMAL_BUILD, tmp_path, "http://127.0.0.1:2379")
    assert output.startswith("cannot connect to etcd: this is the minimal build")
