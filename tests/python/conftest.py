"""Shared fixtures, and a warning when the native build is older than its sources."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import native
import tenure
from cluster import Cluster, free_address
from paths import DEV_BUILD, ROOT
from programs import Program, python
from waiting import LIMIT


def pytest_configure() -> None:
    """Restores the default handling of SIGINT, SIGHUP and SIGTERM if this process ignores them.

    Child processes would otherwise inherit the ignored signals, for example under nohup(1) or
    in a background job.
    """
    for number in (signal.SIGINT, signal.SIGHUP, signal.SIGTERM):
        # Only the main thread may set handlers. A child process inherits ignored signals, but not
        # handlers.
        with contextlib.suppress(ValueError):
            if signal.getsignal(number) is signal.SIG_IGN:
                signal.signal(
                    number,
                    signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL,
                )


def changed_sources() -> list[Path]:
    """Returns the Rust sources that changed after the imported extension was built."""
    # Cargo lists the inputs of an artifact in a Makefile rule beside it.
    rule = DEV_BUILD / "lib_core.d"
    if not rule.exists():
        return []
    inputs = re.split(r"(?<!\\) ", rule.read_text().partition(": ")[2].strip())
    built = Path(tenure._core.__file__).stat().st_mtime
    sources = (Path(name.replace("\\ ", " ")) for name in inputs)
    return [
        path
        for path in sources
        if path.is_relative_to(ROOT) and path.is_file() and path.stat().st_mtime > built
    ]


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Warns at the end of the run, where it is most visible, if the extension is stale."""
    if changed := changed_sources():
        terminalreporter.write_line(
            f"WARNING: the Python extension is stale: {changed[0].relative_to(ROOT)} changed after "
            "it was built; run `make python`",
            yellow=True,
            bold=True,
        )


@pytest.fixture(scope="session", autouse=True)
def _program_cache(tmp_path_factory: pytest.TempPathFactory) -> None:
    base = tmp_path_factory.getbasetemp()
    shared = base.parent if "PYTEST_XDIST_WORKER" in os.environ else base
    native.program_cache = shared / "programs"
    native.program_cache.mkdir(exist_ok=True)


@pytest.fixture(scope="session")
def prefix() -> Path:
    """Installation prefix of the development build of the C library."""
    return native.dev_prefix()


@pytest.fixture
def start() -> Iterator[Callable[..., Program]]:
    """``start(code, *arguments)`` starts a Python program; ``command=[...]`` starts any other.

    The program is killed when the test ends.
    """
    started: list[Program] = []

    def start_program(
        code: str = "",
        *arguments: str,
        command: list[str] | None = None,
        env: dict[str, str] | None = None,
    ) -> Program:
        started.append(Program(command or python(code, *arguments), env))
        return started[-1]

    yield start_program
    for program in started:
        program.kill()


@dataclasses.dataclass(frozen=True)
class Service:
    """Single-member cluster."""

    address: str
    cluster: Cluster


@pytest.fixture
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    """Single-member cluster in a separate process: ``tenure.connect(service.address)``."""
    with Cluster(tmp_path_factory.mktemp("service"), 1) as members:
        yield Service(members.addresses[0], members)


@pytest.fixture
def program() -> Callable[..., subprocess.CompletedProcess[str]]:
    """``program(code, *arguments)`` runs Python code in a separate process.

    The process must exit within ``seconds``.
    """

    def run(
        code: str, *arguments: str, seconds: float = 2 * LIMIT, cwd: Path | None = None
    ) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-X", "dev", "-c", code, *arguments]
        result = subprocess.run(
            command, capture_output=True, text=True, timeout=seconds, check=False, cwd=cwd
        )
        # asyncio and members log every step that takes over 0.1 s, as on any busy machine.
        slow_step = r"^(Executing <.* took [\d.]+ seconds|.*a slow step has delayed.*)\n"
        result.stderr = re.sub(slow_step, "", result.stderr, flags=re.M)
        return result

    return run


@pytest.fixture
def node() -> Iterator[tenure.Node]:
    """In-memory node.

    Its gates have the maximum refresh window, because load delays the background thread.
    """
    with tenure.Node(node_id="n1", gate_refresh_window=10.0) as node:
        yield node


@pytest.fixture
def member(tmp_path: Path) -> Iterator[tuple[tenure.Node, str]]:
    """The member of a single-member cluster in this process, and its address."""
    address = free_address()
    settings = {"data_dir": tmp_path / "a", "listen": address, "peers": {"a": address}}
    with tenure.Node(node_id="a", request_timeout=LIMIT, **settings) as node:
        node.wait_ready(timeout=LIMIT)
        yield node, address
