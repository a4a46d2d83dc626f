"""A release of the Helm chart, as its operator and its clients see it."""

from __future__ import annotations

import base64
import contextlib
import json
import os
import shutil
import subprocess
import threading
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from docpages import examples
from paths import ROOT
from waiting import LIMIT

PATIENCE_S = 8 * LIMIT
GROUP = "cache"
RESTRICTED = "pod-security.kubernetes.io/enforce=restricted"


class CommandError(AssertionError):
    """A command has failed. The message has its output."""


def eventually(condition):
    """Polls slowly, because most conditions start a process. Errors are retried."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            if last := condition():
                return last
        except (CommandError, redis.RedisError, OSError) as error:
            last = error
        assert time.monotonic() < deadline, f"timed out; last result: {last}"
        time.sleep(1)


class Release:
    """Runs commands with the guide's functions, in which ``shop`` stands for this release."""

    def __init__(self, name: str, directory: Path, namespace: str = "default") -> None:
        self.name, self.directory, self.namespace = name, directory, namespace
        (directory / "deploy").symlink_to(ROOT / "deploy")
        kubeconfig = shutil.copy(os.environ["KUBECONFIG"], directory)
        self._environment = {**os.environ, "KUBECONFIG": kubeconfig}
        self.run(f"kubectl config set-context --current --namespace {namespace}")
        if namespace != "default":
            self.run(f"kubectl create namespace {namespace}")
        self.run(f"kubectl label namespace {namespace} {RESTRICTED} --overwrite")

    def run(self, script: str) -> str:
        text = "".join([*examples("kubernetes-commands"), script]).replace("shop", self.name)
        result = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", text],
            cwd=self.directory,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
            check=False,
        )
        if result.returncode != 0:
            raise CommandError(f"{script}\n{result.stdout}{result.stderr}")
        return result.stdout.strip()

    def upgrade(self, options: str) -> None:
        self.run(f"upgrade --wait --timeout 8m {options}")

    def get(self, what: str) -> Any:
        return json.loads(self.run(f"kubectl get {what} -o json"))

    def secrets(self) -> dict[str, bytes]:
        return {
            key: base64.b64decode(value)
            for secret in self.get("secret -l tenure/release=shop")["items"]
            for key, value in secret["data"].items()
        }

    def password(self, key: str = "redis-password") -> str:
        return self.secrets()[key].decode()

    def address(self, target: str) -> str:
        """Returns the IP address of ``pod/NAME`` or ``service/NAME``."""
        found = self.get(target)
        return found["spec"].get("clusterIP") or found["status"].get("podIP")

    def connect(
        self, target: str = "service/shop-primary", timeout: float = LIMIT, password: str = ""
    ) -> redis.Redis:
        return redis.Redis(
            self.address(target),
            password=password or self.password(),
            socket_timeout=timeout,
            socket_connect_timeout=timeout,
            retry=Retry(NoBackoff(), 0),
            decode_responses=True,
            protocol=2,
        )

    def status(self) -> Any:
        return json.loads(self.run(f"tenure group status {GROUP} --json"))

    def settle(self) -> str:
        """Waits until all pods are ready and the group is whole. Returns the primary."""

        def primary():
            for stateful_set in self.get("statefulset shop-member shop-redis")["items"]:
                counts = map(stateful_set["status"].get, ("availableReplicas", "updatedReplicas"))
                if set(counts) != {stateful_set["spec"]["replicas"]}:
                    return None
            status = self.status()
            return status["failsafe"] == "armed" and not status["problems"] and status["primary"]

        return eventually(primary)

    def sentinel(self, password: str) -> redis.Sentinel:
        options = {"password": password, "socket_timeout": 5, "decode_responses": True}
        address = (f"{self.name}-sentinel.{self.namespace}.svc.cluster.local", 26379)
        return redis.Sentinel([address], sentinel_kwargs=options, **options)

    def nodes(self, component: str) -> dict[str, str | None]:
        """Returns the node of each pod of a component."""
        selector = f"app.kubernetes.io/instance=shop,app.kubernetes.io/component={component}"
        pods = self.get(f"pods -l {selector}")["items"]
        return {pod["metadata"]["name"]: pod["spec"].get("nodeName") for pod in pods}

    def is_admin_ready(self) -> bool:
        return bool(self.get("deploy/shop-admin")["status"].get("readyReplicas"))

    def process_of(self, pod: str) -> str:
        """Returns the ID of a pod's Redis process."""
        for process in self.run("pgrep 'redis-server|valkey-server'").split():
            with contextlib.suppress(CommandError):
                if self.run(f"nsenter --uts -t {process} hostname") == pod:
                    return process
        raise AssertionError(f"{pod} has no server")

    def next_token(self) -> int:
        return int(eventually(lambda: self.run("tenure lock probe -- printenv TENURE_LOCK_TOKEN")))

    @contextlib.contextmanager
    def holding_lock(self, *options: str) -> Iterator[None]:
        """Checks that a client keeps a lock throughout the block."""
        command = ["kubectl", "exec", "-i", f"deploy/{self.name}-admin", "--", "tenure", "lock"]
        command += [*options, uuid.uuid4().hex, "--", "sh", "-c", "echo $TENURE_LOCK_TOKEN; cat"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
            token = int(holder.stdout.readline())
            yield
            assert self.next_token() > token
        assert holder.returncode == 0

    @contextlib.contextmanager
    def writing(self, *, may_lose: bool = False) -> Iterator[Writer]:
        """Writes through the primary's Service during the block, and then reads everything back."""
        self.settle()
        bound_s = self.status()["max_loss_ms"] / 1000
        with contextlib.closing(Writer(self)) as writer:
            writer.wait_for_writes()
            yield writer
            writer.wait_for_writes()
            self.settle()
            writer.wait_for_writes()
        with self.connect() as client:
            stored = eventually(lambda: client.smembers(writer.key))
        times = writer.acknowledged
        lost = [at for value, at in times.items() if value not in stored]
        print(f"longest gap {writer.longest_gap:.1f} s, {len(lost)} of {len(times)} lost", end=" ")
        assert not lost or (may_lose and max(lost) - min(lost) <= bound_s)


class Writer:
    """A client that writes 20 times a second."""

    def __init__(self, release: Release) -> None:
        self.key = uuid.uuid4().hex
        self.acknowledged: dict[str, float] = {}
        self.errors: list[redis.RedisError] = []
        self.longest_gap = 0.0
        self._release = release
        self.reconnect()
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._write)
        self._thread.start()

    def reconnect(self) -> None:
        """Looks up the Service and the password again."""
        self._client = self._release.connect(timeout=0.5)

    def _write(self) -> None:
        while not self._closed.wait(0.05):
            value = uuid.uuid4().hex
            try:
                self._client.sadd(self.key, value)
            except redis.RedisError as error:
                self.errors.append(error)
                continue
            now = time.monotonic()
            previous = next(reversed(self.acknowledged.values()), now)
            self.longest_gap = max(self.longest_gap, now - previous)
            self.acknowledged[value] = now

    def wait_for_writes(self) -> None:
        count = len(self.acknowledged)
        eventually(lambda: len(self.acknowledged) > count + 10)

    def close(self) -> None:
        self._closed.set()
        self._thread.join()
        self._client.close()
