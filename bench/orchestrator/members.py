"""The member processes of the orchestrator's benchmarks."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

SCHEDULES = int(os.environ.get("SCHEDULES", "10000"))


class Member:
    def __init__(self, settings: dict[str, Any]) -> None:
        program = [sys.executable, str(Path(__file__).with_name("member.py")), json.dumps(settings)]
        self.process = subprocess.Popen(
            program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.lock = threading.Lock()

    def call(self, *request: Any) -> Any:
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        with self.lock:
            self.process.stdin.write(json.dumps(request) + "\n")
            self.process.stdin.flush()
            line = self.process.stdout.readline()
        if not line:
            raise RuntimeError("a member exited")
        return json.loads(line)


def call_all(members: list[Member], method: str, items: list[Any]) -> None:
    """Splits the items among the members and calls them concurrently."""
    threads = [
        threading.Thread(target=m.call, args=(method, items[i :: len(members)]))
        for i, m in enumerate(members)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


@contextlib.contextmanager
def cluster() -> Iterator[tuple[list[Member], str]]:
    """Starts three members. Yields them, and an address for clients."""
    ports = []
    for _ in range(3):
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            ports.append(probe.getsockname()[1])
    peers = ",".join(f"n{i}=127.0.0.1:{port}" for i, port in enumerate(ports))
    base = os.environ.get("BENCH_DIR")
    with tempfile.TemporaryDirectory(dir=base) as directory:
        members = [
            Member(
                {
                    "node_id": f"n{i}",
                    "data_dir": f"{directory}/n{i}",
                    "listen": f"127.0.0.1:{port}",
                    "peers": peers,
                }
            )
            for i, port in enumerate(ports)
        ]
        try:
            for member in members:
                member.call("cpu")
            yield members, f"127.0.0.1:{ports[0]}"
        finally:
            for member in members:
                member.process.kill()
                member.process.wait()
