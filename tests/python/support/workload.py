"""Workload that writes under fencing tokens, and the checker for its history.

Each process appends its events to its own file, line by line, so the history survives a kill.
Timestamps come from CLOCK_MONOTONIC, which all processes on a machine share.
"""

from __future__ import annotations

import json
import socket
import socketserver
import subprocess
import tempfile
import threading
import time
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any

import tenure
from native import history_checker
from waiting import LIMIT, scaled


class Resource:
    """Fenced resource that the locks protect.

    It rejects any token lower than the highest one seen for the key. Each key holds a list of
    numbers, and every append rewrites the whole list, so concurrent writers would lose updates.
    """

    def __init__(self) -> None:
        self.values: dict[str, list[int]] = {}
        self._tokens: dict[str, int] = {}
        self._lock = threading.Lock()
        # A Unix socket can be reached from other network namespaces. Its path must be short.
        self._directory = tempfile.TemporaryDirectory(prefix="tenure-")
        self.path = f"{self._directory.name}/resource"
        resource = self

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                for line in self.rfile:
                    self.wfile.write(
                        json.dumps(resource.execute(**json.loads(line))).encode() + b"\n"
                    )

        class Server(socketserver.ThreadingUnixStreamServer):
            daemon_threads = True

            def handle_error(self, *_: Any) -> None:
                """Ignores the broken connection of a killed client."""

        self._server = Server(self.path, Handler)
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.05,))

    def execute(self, key: str, token: int, value: list[int] | None = None) -> Any:
        """Executes a read, or a write if ``value`` is given.

        A read returns the list and a write returns ``True``. Both return ``None`` if a higher token
        has been seen.
        """
        with self._lock:
            if self._tokens.get(key, 0) > token:
                return None
            self._tokens[key] = max(self._tokens.get(key, 0), token)
            if value is not None:
                self.values[key] = value
                return True
            return self.values.get(key, [])

    def __enter__(self) -> Resource:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()
        self._directory.cleanup()


class Remote:
    """Connection to the resource."""

    def __init__(self, path: str) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.connect(path)
        self._lines = self._socket.makefile("rwb")

    def call(self, **request: Any) -> Any:
        self._lines.write(json.dumps(request).encode() + b"\n")
        self._lines.flush()
        return json.loads(self._lines.readline())

    def close(self) -> None:
        self._lines.close()
        self._socket.close()


class Work:
    """Thread that repeatedly acquires, reads, writes and releases until it is stopped."""

    def __init__(
        self,
        node: tenure.Node,
        number: int,
        resource: str,
        record: str,
        keys: Sequence[str],
        ttl: float,
    ) -> None:
        self.node = node
        self.ttl = ttl
        self.done = 0
        self._element = number * 1_000_000
        self._resource = Remote(resource)
        self._record = Path(record).open("a", buffering=1)  # noqa: SIM115
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(list(keys),), daemon=True)
        self._thread.start()

    def _log(self, event: str, **fields: Any) -> None:
        self._record.write(json.dumps({"event": event, **fields}) + "\n")

    def _run(self, keys: list[str]) -> None:
        turn = 0
        while not self._stop.is_set():
            turn += 1
            key = keys[turn % len(keys)]
            requested = time.monotonic()
            try:
                grant = self.node.acquire(key, ttl=self.ttl, timeout=scaled(2.0))
            except tenure.LockTimeout:
                continue
            except tenure.UnavailableError:
                self._log("unknown", key=key, requested=requested)
                self._stop.wait(0.02)
                continue
            except tenure.Error as error:
                self._log("rejected", error=repr(error))
                self._stop.wait(0.1)
                continue
            granted = time.monotonic()
            self._log(
                "granted",
                key=key,
                token=grant.token,
                requested=requested,
                granted=granted,
                ttl=self.ttl,
            )
            self._write(key, grant, granted)
            self._release(key, grant)
            self._stop.wait(0.002)

    def _release(self, key: str, grant: tenure.Grant) -> None:
        # Record first, so that the history includes a release that is followed by a kill.
        requested = time.monotonic()
        self._log("releasing", key=key, token=grant.token, requested=requested)
        try:
            grant.release()
        except tenure.NotHolderError:
            self._log(
                "stale-release",
                key=key,
                token=grant.token,
                requested=requested,
                returned=time.monotonic(),
            )
        except tenure.Error:
            pass

    def _write(self, key: str, grant: tenure.Grant, granted: float) -> None:
        current = self._resource.call(key=key, token=grant.token)
        self._log_held(key, grant, granted)
        if current is None:
            self._log("stale", key=key, token=grant.token)
            return
        self._element += 1
        if self._resource.call(key=key, token=grant.token, value=[*current, self._element]):
            self.done += 1
            self._log("added", key=key, token=grant.token, element=self._element)
        else:
            self._log("stale", key=key, token=grant.token)
        self._log_held(key, grant, granted)

    def _log_held(self, key: str, grant: tenure.Grant, granted: float) -> None:
        """Records that the process still believes that it holds the lock.

        The clock is read before the grant is checked, so the belief was true at that timestamp.
        """
        now = time.monotonic()
        if grant.remaining > 0:
            self._log("held", key=key, token=grant.token, since=granted, to=now)

    def stop(self) -> None:
        self._stop.set()
        self._thread.join(LIMIT)
        assert not self._thread.is_alive()
        self._record.close()
        self._resource.close()


def history(root: Path) -> list[dict[str, Any]]:
    """Returns the records of all processes, from the files ``*.history``.

    A line truncated by a kill is ignored.
    """
    lines = []
    for path in sorted(root.glob("*.history")):
        complete = [
            line for line in path.read_text().splitlines(keepends=True) if line.endswith("\n")
        ]
        lines += [{**json.loads(line), "by": path.stem} for line in complete]
    return lines


def operations(lines: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Converts the events to the format of ``src/sim/history.rs``."""

    def ns(seconds: float) -> int:
        return int(seconds * 1e9)

    found = []
    # A rejected release is represented by its response alone.
    stale = {(line["by"], line["token"]) for line in lines if line["event"] == "stale-release"}
    for line in lines:
        fields = {"key": line.get("key"), "by": line["by"], "token": line.get("token")}
        match line["event"]:
            case "granted":
                times = {
                    "call": ns(line["requested"]),
                    "ret": ns(line["granted"]),
                    "ttl": ns(line.get("ttl", 0)),
                }
                found.append({**fields, **times, "op": "acquire", "result": "granted"})
            case "unknown":
                found.append(
                    {**fields, "call": ns(line["requested"]), "op": "acquire", "result": "unknown"}
                )
            case "held":
                found.append({**fields, "call": ns(line["to"]), "op": "held", "result": "held"})
            case "releasing" if (line["by"], line["token"]) not in stale:
                # A release may be acknowledged before it is durable. It is retried if the leader
                # fails, so it can take effect later.
                found.append(
                    {**fields, "call": ns(line["requested"]), "op": "release", "result": "unknown"}
                )
            case "stale-release":
                times = {"call": ns(line["requested"]), "ret": ns(line["returned"])}
                found.append({**fields, **times, "op": "release", "result": "stale"})
    return found


def check_linearizability(lines: Sequence[dict[str, Any]], root: Path) -> str:
    """Asserts that the history is linearizable.

    Returns the output of the simulator's checker.
    """
    path = root / "operations.jsonl"
    path.write_text("".join(json.dumps(operation) + "\n" for operation in operations(lines)))
    run = subprocess.run([history_checker(), path], capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr
    return run.stdout.strip()


def check(lines: Sequence[dict[str, Any]], stored: dict[str, list[int]]) -> dict[str, int]:
    """Asserts the invariants of every history. Returns the number of events of each kind."""
    grants = [line for line in lines if line["event"] == "granted"]
    tokens = [line["token"] for line in grants]
    assert len(set(tokens)) == len(tokens), (
        f"tokens issued twice: {sorted(t for t in tokens if tokens.count(t) > 1)}"
    )
    # A request sent after a grant was acknowledged gets a larger token, regardless of the key.
    by_time = sorted(grants, key=lambda g: g["granted"])
    highest, remaining = 0, iter(by_time)
    nearest = next(remaining, None)
    for grant in sorted(grants, key=lambda g: g["requested"]):
        while nearest is not None and nearest["granted"] < grant["requested"]:
            highest = max(highest, nearest["token"])
            nearest = next(remaining, None)
        assert grant["token"] > highest, f"{grant} was requested after {highest} had been granted"
    for key in stored:
        spans: dict[int, tuple[float, float, str]] = {}
        for line in lines:
            if line["event"] == "held" and line["key"] == key:
                spans[line["token"]] = (line["since"], line["to"], line["by"])
        in_order = sorted((since, to, token, by) for token, (since, to, by) in spans.items())
        for earlier, later in pairwise(in_order):
            assert earlier[1] <= later[0], f"two holders of {key} at once: {earlier} and {later}"
        added = [
            line["element"] for line in lines if line["event"] == "added" and line["key"] == key
        ]
        lost = set(added) - set(stored[key])
        assert not lost, f"acknowledged additions to {key} were lost: {sorted(lost)}"
        assert len(set(stored[key])) == len(stored[key])
    return {
        event: sum(line["event"] == event for line in lines)
        for event in ("granted", "held", "added", "stale", "rejected")
    }
