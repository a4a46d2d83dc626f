"""``tenure version`` and ``tenure doctor``: version information and installation checks."""

from __future__ import annotations

import argparse
import os
import platform
import tempfile
import time
import warnings
from collections.abc import Callable
from pathlib import Path

import tenure
from tenure.cli.common import connect
from tenure.cli.output import Output


def _in_memory_node() -> tenure.Node:
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "TENURE_CONNECT is set")
        return tenure.Node()


def arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = "Exit status 1: a check failed."
    parser.add_argument(
        "--data-dir",
        metavar="DIR",
        help="also measure fsync latency on the file system of DIR",
    )


def version(_args: argparse.Namespace, out: Output) -> int:
    """Prints the versions of Tenure, Python and the kernel."""
    versions = {
        "tenure": tenure.__version__,
        "python": platform.python_version(),
        "system": platform.system(),
        "kernel": platform.release(),
    }
    out.value(
        versions,
        f"tenure {versions['tenure']} (Python {versions['python']}, "
        f"{versions['system']} {versions['kernel']})",
    )
    return 0


def _check_lock() -> str:
    with _in_memory_node() as node:
        started = time.perf_counter()
        rounds = 1000
        for _ in range(rounds):
            with node.lock("doctor"):
                pass
        elapsed = time.perf_counter() - started
    return f"in-memory node, {elapsed / rounds * 1e6:.1f} us per acquire and release"


def _check_gate() -> str:
    # Use a long refresh window, so that a pause of this process does not close the gate.
    with _in_memory_node() as node, node.gate("doctor", refresh_window=10.0) as gate:
        if gate.check():
            raise tenure.errors.InternalError("the gate is open without a lease")
        reply = gate.heartbeat(1, ttl=10.0, nonce=gate.next_nonce())
        if not reply.accepted:
            raise tenure.errors.InternalError(f"the heartbeat was rejected: {reply.reason}")
        started = time.perf_counter()
        rounds = 1000
        for _ in range(rounds):
            with gate.write():
                pass
        elapsed = time.perf_counter() - started
        gate.drain(timeout=1.0)
        if gate.check():
            raise tenure.errors.InternalError("the gate is still open after a drain")
    return f"opened and drained, {elapsed / rounds * 1e6:.1f} us per guarded write"


def _check_disk(data_dir: str) -> str:
    """Measures fsync latency in ``data_dir``, or in its nearest existing ancestor."""
    directory = Path(data_dir)
    while not directory.is_dir() and directory != directory.parent:
        directory = directory.parent
    times = []
    with tempfile.NamedTemporaryFile(dir=directory, prefix=".tenure-doctor-") as file:
        for _ in range(50):
            file.write(b"x" * 512)
            file.flush()
            started = time.perf_counter()
            os.fdatasync(file.fileno())
            times.append(time.perf_counter() - started)
    times.sort()
    absent = "" if directory == Path(data_dir) else f"{data_dir} does not exist; "
    return (
        f"{absent}{directory}: fdatasync {times[len(times) // 2] * 1e6:.0f} us (median), "
        f"{times[-1] * 1e6:.0f} us (worst of {len(times)})"
    )


def _check_cluster(args: argparse.Namespace) -> str:
    """Measures lock latency in the cluster at ``--connect``."""
    with connect(args) as client:
        members = client.admin.members()
        key = f"tenure.doctor.{os.getpid()}"
        times = []
        for _ in range(20):
            started = time.perf_counter()
            with client.lock(key):
                pass
            times.append(time.perf_counter() - started)
    leader = next((m.name for m in members if m.leader), "unknown")
    times.sort()
    return (
        f"{len(members)} members, leader {leader}; {times[len(times) // 2] * 1e3:.2f} ms per "
        "acquire and release (median)"
    )


def doctor(args: argparse.Namespace, out: Output) -> int:
    """Runs the checks. Returns 1 if any of them fails."""
    version(args, out)
    checks: list[tuple[str, Callable[[], str]]] = [("lock", _check_lock), ("gate", _check_gate)]
    if args.data_dir is not None:
        checks.append(("disk", lambda: _check_disk(args.data_dir)))
    if args.connect:
        checks.append(("cluster", lambda: _check_cluster(args)))
    failed = 0
    for name, check in checks:
        try:
            text = check()
        except (tenure.Error, OSError) as error:
            failed = 1
            out.value({"check": name, "ok": False, "text": str(error)}, f"FAILED  {name}: {error}")
        else:
            out.value({"check": name, "ok": True, "text": text}, f"ok      {name}: {text}")
    return failed
