"""Runs a real etcd server on the loopback interface."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

import native
from cluster import free_address
from waiting import LIMIT, wait_until


class EtcdServer:
    """One member, which is a cluster of its own unless ``start`` names others.

    Skips the test if etcd is not installed.
    """

    def __init__(self, root: Path, *options: str, name: str = "etcd") -> None:
        if shutil.which("etcd") is None:
            pytest.skip(
                "no etcd: Debian's package etcd-server is missing (scripts/setup.sh VENV etcd "
                "installs it for root)"
            )
        self.name, self._data, self._options = name, root / name, options
        self.url, self.peer_url = (f"http://{free_address()}" for _ in range(2))
        self.process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> EtcdServer:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self, *members: EtcdServer) -> None:
        peers = ",".join(f"{member.name}={member.peer_url}" for member in members or [self])
        command = ["etcd", "--name", self.name, "--data-dir", self._data, *self._options]
        command += ["--listen-client-urls", self.url, "--advertise-client-urls", self.url]
        command += ["--listen-peer-urls", self.peer_url, "--initial-cluster", peers]
        command += ["--initial-advertise-peer-urls", self.peer_url]
        with self._data.with_suffix(".log").open("ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)
        if not members:
            self.wait_ready()

    def wait_ready(self) -> None:
        def is_healthy():
            url = f"{self.url}/health"
            with contextlib.suppress(OSError), urllib.request.urlopen(url, timeout=LIMIT):
                return True

        wait_until(is_healthy, "etcd accepts connections")

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    @contextlib.contextmanager
    def outage(self) -> Iterator[None]:
        """Kills the server for the duration of the block."""
        self.kill()
        yield
        self.start()

    def rebuild(self) -> None:
        """Replaces the server with an empty one."""
        self.kill()
        shutil.rmtree(self._data)
        self.start()

    def advance_revision(self) -> None:
        """Raises the revision beyond what a rebuilt server reaches during a test."""
        for _ in range(500):
            urllib.request.urlopen(f"{self.url}/v3/kv/put", b'{"key": "aw=="}', LIMIT).close()

    def ctl(self, command: str, **options: object) -> str:
        timeouts = [f"--{kind}-timeout={LIMIT}s" for kind in ("dial", "command")]
        arguments = ["--endpoints", self.url, *timeouts, *command.split()]
        return native.run(["etcdctl", *arguments], **options).stdout

    def require_password(self, user: str, password: str, *prefixes: str) -> None:
        """Enables authentication, with the administrator ``root:root`` and one other user."""
        for name, secret in ("root", "root"), (user, password):
            self.ctl(f"user add {name}:{secret}")
            self.ctl(f"role add {name}")
            self.ctl(f"user grant-role {name} {name}")
        for prefix in prefixes:
            self.ctl(f"role grant-permission {user} --prefix readwrite {prefix}")
        self.ctl("auth enable")


@contextlib.contextmanager
def etcd(root: Path) -> Iterator[str]:
    """Runs a server for the duration of the block and yields its address."""
    with EtcdServer(root) as server:
        server.start()
        yield server.url
