"""Measures the startup time and query latency of `tenure-sql serve`."""

from __future__ import annotations

import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psycopg
from report import report

import tenure

ROUNDS = int(os.environ.get("ROUNDS", "301"))
STARTS = 31
LOCKS = 1_000
MEMBER = """
import sys, tenure
address, data_dir = sys.argv[1:]
with tenure.Node(node_id="a", listen=address, peers={"a": address}, data_dir=data_dir) as node:
    node.wait_ready(timeout=60)
    print("ready", flush=True)
    sys.stdin.read()
"""


def start(program: str, address: str) -> tuple[subprocess.Popen[str], int, float]:
    """Starts the server. Returns its process, port and startup time in milliseconds."""
    started = time.perf_counter()
    command = [program, "serve", f"--connect={address}", "--listen=127.0.0.1:0"]
    server = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    assert server.stdout is not None
    line = server.stdout.readline()
    return server, int(line.split()[-1]), (time.perf_counter() - started) * 1_000


def main() -> None:
    program = os.environ["TENURE_BENCH_SQL"]
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = "{}:{}".format(*probe.getsockname())
    with tempfile.TemporaryDirectory(dir=Path(program).parent) as data_dir:
        command = [sys.executable, "-c", MEMBER, address, data_dir]
        member = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        try:
            assert member.stdout is not None
            assert member.stdout.readline() == "ready\n"
            measure(program, address)
        finally:
            member.kill()
            member.wait()


def measure(program: str, address: str) -> None:
    times: list[float] = []
    for _ in range(STARTS):
        server, port, startup_ms = start(program, address)
        times.append(startup_ms)
        server.kill()
        server.wait()
    report("sql.start", "ms", statistics.median(times), "target", 100, n=len(times))
    server, port, _ = start(program, address)
    try:
        with tenure.connect(address) as client:
            held = [client.acquire(f"orders/{number}", ttl=3_600) for number in range(LOCKS)]
            dsn = f"host=127.0.0.1 port={port} user=bench dbname=tenure"
            with psycopg.connect(dsn, autocommit=True) as connection:
                times = []
                for _ in range(ROUNDS):
                    started = time.perf_counter()
                    rows = connection.execute("SELECT * FROM tenure.locks").fetchall()
                    times.append((time.perf_counter() - started) * 1_000)
                    assert len(rows) == len(held)
        report("sql.1000_locks", "ms", statistics.median(times), "target", 5, n=len(times))
    finally:
        server.kill()
        server.wait()


if __name__ == "__main__":
    main()
