"""Times locks through Python and the command, each beside the obvious alternative."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import json
import os
import signal
import statistics
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path

import redis
import redis.asyncio
from report import report
from systems import TIMEOUT_S, Etcd, Tenure, addresses

import tenure
import tenure.aio

ROUNDS = int(os.environ.get("ROUNDS", "9"))
LISTED_LOCKS = 100_000
BATCH = 125  # etcd accepts 128 operations in a transaction.

Measurement = Callable[[], float]


def compare(name: str, unit: str, ours: Measurement, reference: str, theirs: Measurement) -> None:
    _warm_up, *samples = [(ours(), theirs()) for _ in range(ROUNDS + 1)]
    mine, other = map(statistics.median, zip(*samples, strict=True))
    report(f"interfaces.{name}", unit, mine, reference, other, n=ROUNDS)


def blocks(count: int, make_lock: Callable[..., object], *arguments: object) -> Measurement:
    """Measures the microseconds of an empty `with` block."""

    def measure() -> float:
        start = time.perf_counter()
        for _ in range(count):
            with make_lock(*arguments):
                pass
        return (time.perf_counter() - start) / count * 1e6

    return measure


def async_blocks(loop, count: int, make_lock, *arguments: object) -> Measurement:
    async def measure() -> float:
        start = time.perf_counter()
        for _ in range(count):
            async with make_lock(*arguments):
                pass
        return (time.perf_counter() - start) / count * 1e6

    return lambda: loop.run_until_complete(measure())


def command(*words: object) -> Measurement:
    """Measures the milliseconds of a command."""

    def measure() -> float:
        start = time.perf_counter()
        subprocess.run(words, stdout=subprocess.DEVNULL, check=True)
        return (time.perf_counter() - start) * 1e3

    return measure


def in_memory() -> None:
    with tenure.Node() as node:
        ours, theirs = blocks(50_000, node.lock, "k"), blocks(50_000, threading.Lock)
        compare("python.memory", "us", ours, "threading.Lock", theirs)


def start_redis(stack: contextlib.ExitStack, data: Path) -> str:
    """Starts one server that syncs each write, which still promises less than three members."""
    host, port = (address := addresses()[0]).split(":")
    options = ["--bind", host, "--port", port, "--dir", data, "--protected-mode", "no"]
    options += ["--save", "", "--appendonly", "yes", "--appendfsync", "always"]
    server = subprocess.Popen(["redis-server", *options], stdout=subprocess.DEVNULL)
    stack.enter_context(server)
    stack.callback(server.kill)
    deadline = time.monotonic() + TIMEOUT_S
    while server.poll() is None and time.monotonic() < deadline:
        with contextlib.suppress(redis.ConnectionError), redis.Redis(host, int(port)) as client:
            client.ping()
            return f"redis://{address}"
        time.sleep(0.1)
    raise RuntimeError("Redis did not start")


def cluster_locks(members: str, url: str) -> None:
    reference = "one Redis with appendfsync always"
    with tenure.connect(members) as node, redis.Redis.from_url(url) as store:
        ours, theirs = blocks(500, node.lock, "k"), blocks(500, store.lock, "k", 10)
        compare("python.cluster", "us", ours, reference, theirs)
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        node = loop.run_until_complete(tenure.aio.connect(members).__aenter__())
        store = redis.asyncio.Redis.from_url(url)
        ours = async_blocks(loop, 500, node.lock, "k")
        theirs = async_blocks(loop, 500, store.lock, "k", 10)
        compare("asyncio.cluster", "us", ours, reference, theirs)
        loop.run_until_complete(node.close())
        loop.run_until_complete(store.aclose())


def put_in_etcd(address: str, keys: list[str]) -> None:
    def encoded(text: str) -> str:
        return base64.b64encode(text.encode()).decode()

    puts = [{"requestPut": {"key": encoded(key), "value": encoded("holder")}} for key in keys]
    body = json.dumps({"success": puts}).encode()
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    direct.open(f"http://{address}/v3/kv/txn", body, TIMEOUT_S).close()


def listing(program: Path, members: str, etcd: Etcd, etcdctl: Path) -> None:
    leader = etcd.leader_address()
    with tenure.connect(members) as node:
        grants = []
        for start in range(0, LISTED_LOCKS, BATCH):
            keys = [f"listed/{number:06}" for number in range(start, start + BATCH)]
            grants += node.acquire_all(keys)
            put_in_etcd(leader, keys)
        ours = command(program, f"--connect={members}", "locks", "list", "listed/")
        theirs = command(etcdctl, f"--endpoints={leader}", "get", "--prefix", "listed/")
        compare("command.list", "ms", ours, f"etcdctl of {etcd.label}", theirs)
        node.release_all()


def main() -> None:
    data, driver = Path(sys.argv[1]), Path(os.devnull)
    program, peers = (Path(os.environ[f"TENURE_BENCH_{name}"]) for name in ("COMMAND", "PEERS"))
    # The servers must also stop if this process is terminated.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    in_memory()
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(Tenure(data, driver, program))
        cluster.leader_address()
        members = ",".join(cluster.clients)
        cluster_locks(members, start_redis(stack, data))
        etcd = stack.enter_context(Etcd(data, driver, peers))
        listing(program, members, etcd, peers / "usr/bin/etcdctl")


if __name__ == "__main__":
    main()
