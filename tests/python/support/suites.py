"""Pytest plugin that assigns each test to exactly one suite, and selects suites with ``--suite``.

A test belongs to the suite that its closest ``@pytest.mark.suite("name")`` names. Without the
marker it is a ``unit`` test, unless it uses a fixture that starts processes. Unless stated
otherwise, a suite runs in the part of ``make test-all`` that has its name.
"""

from __future__ import annotations

import sys
from collections.abc import Generator

import pytest

SUITES = {
    "unit": "runs inside the pytest process (make check)",
    "integration": "starts processes, clusters or compilers (make test)",
    "variants": "further cases and backends of the features that make test covers",
    "slow": "long-running variants of the integration tests",
    "faults": "network partitions and machine failures; most need root",
    "etcd": "conformance of the etcd backend",
    "redis": "the Redis module under faults, and stock Sentinel",
    "postgres": "the PostgreSQL extension under faults",
    "rocksdb": "GatedDB and the C++ examples on the newest RocksDB",
    "kubernetes": "the Helm chart; needs the cluster of tests/python/kubernetes/cluster.sh",
    "sql": "needs PostgreSQL, its drivers or pgbouncer",
    "browser": "needs Chromium",
    "docs": "needs the documentation site and Chromium",
    "valgrind": "needs valgrind",
    "asan": "needs the instrumented build",
    "portable": "builds the source archive for other platforms",
    "dist": "needs the dist build",
    "release": "tests the artifacts in dist/ as installed (make release-check)",
    "upgrade": "needs a build of an older revision",
}
PROCESS_FIXTURES = {"member", "prefix", "program", "service", "start", "start_server"}
_PROCESS_EVENTS = {"subprocess.Popen", "os.fork", "os.posix_spawn", "os.system"}
_process_starts: list[str] = []


def suite_of(item: pytest.Item) -> str:
    """Returns the name of the test's suite."""
    marker = item.get_closest_marker("suite")
    if marker is None:
        uses_processes = PROCESS_FIXTURES.intersection(getattr(item, "fixturenames", ()))
        return "integration" if uses_processes else "unit"
    return _validated(marker.args[0])


def _validated(name: str) -> str:
    if name not in SUITES:
        raise pytest.UsageError(f"unknown suite {name!r}; use one of: {', '.join(SUITES)}")
    return name


def _record_process_start(event: str, _: object) -> None:
    if event in _PROCESS_EVENTS:
        _process_starts.append(event)


def pytest_addoption(parser: pytest.Parser) -> None:
    described = "; ".join(f"{name}: {text}" for name, text in SUITES.items())
    parser.addoption("--suite", help=f"comma-separated suites to run (default: all). {described}")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "suite(name): the suite that the test belongs to")
    config.addinivalue_line("markers", "all_servers: runs with each Redis and Valkey release")
    sys.addaudithook(_record_process_start)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    option = config.getoption("suite")
    wanted = set(map(_validated, option.split(","))) if option else SUITES.keys()
    config.hook.pytest_deselected(items=[item for item in items if suite_of(item) not in wanted])
    items[:] = [item for item in items if suite_of(item) in wanted]


def pytest_runtest_setup() -> None:
    _process_starts.clear()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, None, None]:
    """Fails a unit test that starts a process, so that ``make check`` stays fast."""
    yield
    if _process_starts and suite_of(item) == "unit":
        pytest.fail('a unit test started a process; mark it with @pytest.mark.suite("integration")')
