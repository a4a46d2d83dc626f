"""Fixtures for the tests of the kvgate server."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest
from kvgate import BINARY, Server

StartServer = Callable[..., Server]


@pytest.fixture
def binary() -> None:
    if not BINARY.exists():
        pytest.fail(f"{BINARY} is missing: `make server` builds it")


@pytest.fixture
def start_server(tmp_path: Path, binary: None) -> Iterator[StartServer]:
    """Starts servers, each in its own directory, and stops them after the test."""
    started: list[Server] = []

    def start(
        name: str = "a", tenure: Sequence[str] = (), has_controller: bool = False, **settings: str
    ) -> Server:
        # A busy machine may deschedule the whole process for a second.
        member = ["gate.refresh_window_ms=10000", *tenure]
        server = Server(tmp_path / name, name, member, **settings)
        server.has_controller = has_controller
        started.append(server)
        return server.start()

    yield start
    stopped = [(server.name, server.stop(), server.log_text()) for server in started]
    assert all(status == 0 for _, status, _ in stopped), stopped


@pytest.fixture
def server(start_server: StartServer) -> Server:
    """A clustered primary in block-write mode that holds no lease yet."""
    return start_server()
