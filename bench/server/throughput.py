"""Runs redis-benchmark against one server, alternating its gate on and off. Prints medians."""

from __future__ import annotations

import sys
import tempfile
from functools import partial
from pathlib import Path

from kvgate import Granter, Server
from redis_benchmark import Sample, compare, measure, pin_server


def run(server: Server, mode: str, arguments: list[str]) -> Sample:
    assert server.process is not None
    server.command("CONFIG", "SET", "master-lease-mode", mode)
    return measure(server.process.pid, server.port, arguments)


def main() -> None:
    rounds = int(sys.argv[1])
    with tempfile.TemporaryDirectory(prefix="kvgate-bench-") as directory:
        # The server owns all slots, so no client is redirected.
        server = Server(Path(directory), "a", workers="1").start()
        try:
            assert server.process is not None
            pin_server(server.process.pid)
            with Granter(server, 1, 5_000):
                on, off = (partial(run, server, mode) for mode in ("block-write", "disabled"))
                compare("server: {}, gate on", on, "gate disabled", off, rounds)
        finally:
            server.kill()


if __name__ == "__main__":
    main()
