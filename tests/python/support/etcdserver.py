"""Runs a real etcd server on the loopback interface."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

import tenure
from cluster import free_address
from waiting import wait_until


@contextlib.contextmanager
def etcd(root: Path) -> Iterator[str]:
    """Runs the server for the duration of the block and yields its address.

    Skips the test if etcd is not installed.
    """
    address, peers = (f"http://{free_address()}" for _ in range(2))
    program = shutil.which("etcd")
    if program is None:
        pytest.skip(
            "no etcd: Debian's package etcd-server is missing (scripts/setup.sh VENV etcd "
            "installs it for root)"
        )
    command = [
        program,
        "--data-dir",
        str(root / "etcd"),
        "--listen-client-urls",
        address,
        "--advertise-client-urls",
        address,
    ]
    command += [
        "--listen-peer-urls",
        peers,
        "--initial-advertise-peer-urls",
        peers,
        "--initial-cluster",
        f"default={peers}",
    ]
    with (root / "etcd.log").open("wb") as log:
        server = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        wait_until(lambda: tenure.Node(etcd=address), "etcd accepts connections").close()
        yield address
    finally:
        server.kill()
        server.wait()
