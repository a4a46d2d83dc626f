"""The procedure "Adopt a running deployment", with the commands of the operations page."""

from __future__ import annotations

import contextlib
import itertools
import re
import shlex
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import tenure
from cluster import Cluster
from native import run
from paths import ROOT
from waiting import LIMIT, wait_until


def documented_commands(mode: str) -> list[str]:
    page = (ROOT / "docs/operations/replica-groups.md").read_text()
    section = page.split("## Adopt a running deployment")[1].split("\n## ")[0]
    create, add, alter = re.findall(r"^ +(tenure .*)", section, re.MULTILINE)
    # A slow machine must cause no pause of its own.
    create = f"{create.replace('async', mode)} --lease-ttl 30 --failure-timeout 120 --lag-limit 30"
    return [create, add, alter + (" --min-in-sync 2" if mode == "sync" else "")]


@contextlib.contextmanager
def writing(server):
    """Writes the keys 0, 1, 2 and so on. Yields a list of whether each was acknowledged."""
    outcomes, stop = [], threading.Event()

    def write():
        while not stop.wait(0.01):
            try:
                outcomes.append(bool(server.command("SET", len(outcomes), "v")))
            except redis.RedisError:
                outcomes.append(False)

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield outcomes
        finally:
            stop.set()
        writer.result()


@pytest.mark.suite("slow")
@pytest.mark.parametrize("mode", ["async", "sync"])
def test_running_deployment_is_adopted_with_one_pause(start_server, tmp_path, mode):
    settings = {"cluster_enabled": "no", "master_lease_mode": "disabled"}
    a, b, c = (start_server(name, replica_ack_timeout_ms="60000", **settings) for name in "abc")
    for replica in (b, c):
        replica.command("REPLICAOF", a.host, a.port)
    create, add, alter = documented_commands(mode)

    with (
        ThreadPoolExecutor() as pool,
        Cluster(tmp_path / "cluster", count=1) as cluster,
        tenure.connect(cluster.addresses, request_timeout=LIMIT) as operator,
    ):

        def execute(command):
            run([sys.executable, "-m", *shlex.split(command), "--connect", cluster.addresses[0]])

        def start_with_tenure(server):
            server.settings["replica-group"] = "orders"
            server.tenure += [f"node_id={server.name}", f"connect={cluster.addresses[0]}"]
            server.tenure += ["failsafe_listen=127.0.0.1:0", "session_ttl_ms=60000"]
            server.start()
            wait_until(
                lambda: server.name in [row["name"] for row in operator.servers.list()],
                "the registration",
            )

        def wait_for_replicated_writes():
            target = a.sequence() + 5
            wait_until(lambda: min(b.sequence(), c.sequence()) > target, "replication")

        with writing(a) as outcomes:
            creation = pool.submit(execute, create)
            wait_for_replicated_writes()
            assert a.stop() == 0
            wait_until(lambda: not outcomes[-1], "the pause")
            start_with_tenure(a)
            creation.result()
            for replica in (b, c):
                wait_for_replicated_writes()
                assert replica.stop() == 0
                start_with_tenure(replica)
                execute(add.replace(" b ", f" {replica.name} "))
                assert "full sync" not in replica.log_text()
            execute(alter)
            wait_until(lambda: operator.groups.status("orders")["failsafe"] == "armed", "failsafe")

        assert [outcome for outcome, _ in itertools.groupby(outcomes)] == [True, False, True]
        operator.groups.switchover("orders", "c", timeout=LIMIT)
        with c.client() as client:
            assert all(client.get(key) for key, is_acked in enumerate(outcomes) if is_acked)
        for server in (a, b, c):
            server.kill()
