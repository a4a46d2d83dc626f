"""Measures the size and start-up time of the `tenure` command, and the CPU time of a lock."""

from __future__ import annotations

import contextlib
import os
import resource
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from report import report

ROUNDS = int(os.environ.get("ROUNDS", "51"))
START_TIMEOUT = 60


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return "{}:{}".format(*probe.getsockname())


def wall_ms(command: list[str]) -> float:
    started = time.perf_counter()
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
    return (time.perf_counter() - started) * 1_000


def cpu_ms(command: list[str]) -> float:
    """Returns the user and system time of a command and of all its descendants."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime) * 1_000


@contextlib.contextmanager
def server(command: list[str], probe: list[str]) -> Iterator[None]:
    """Runs a server for the duration of the block, which starts once `probe` succeeds."""
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            deadline = time.monotonic() + START_TIMEOUT
            while subprocess.run(probe, capture_output=True, check=False).returncode != 0:
                if time.monotonic() > deadline:
                    raise TimeoutError(f"{command[0]} did not start within {START_TIMEOUT} s")
                time.sleep(0.1)
            yield
        finally:
            process.kill()


def measure_locks(program: str, directory: str) -> None:
    address, clients, peers = free_address(), free_address(), free_address()
    member = [program, "node", "--dev", f"--listen={address}", f"--data-dir={directory}/tenure"]
    etcd = [
        "etcd",
        f"--data-dir={directory}/etcd",
        f"--listen-client-urls=http://{clients}",
        f"--advertise-client-urls=http://{clients}",
        f"--listen-peer-urls=http://{peers}",
    ]
    ours = [program, "lock", f"--connect={address}", "key", "--", "true"]
    theirs = ["etcdctl", "lock", f"--endpoints={clients}", "key", "--", "true"]
    with server(member, ours), server(etcd, theirs):
        samples = [(cpu_ms(ours), cpu_ms(theirs)) for _ in range(ROUNDS)]
    ours_ms, theirs_ms = map(statistics.median, zip(*samples, strict=True))
    report("command.lock_cpu", "ms", ours_ms, "etcdctl lock", theirs_ms, n=ROUNDS)


def main() -> None:
    program = os.environ["TENURE_BENCH_COMMAND"]
    report("command.size", "MB", Path(program).stat().st_size / 1e6)
    starts = [wall_ms([program, "version"]) for _ in range(ROUNDS)]
    report("command.start", "ms", statistics.median(starts), "target", 10, n=ROUNDS)
    with tempfile.TemporaryDirectory(dir=Path(program).parent) as directory:
        measure_locks(program, directory)


if __name__ == "__main__":
    main()
