"""Fencing tokens follow the clock, so that they repeat after no rollback and no total loss."""

from __future__ import annotations

import os
import re
import shutil
import signal
import time

import pytest

import tenure
from cluster import Cluster, acquired, connected, free_address, paused, transfer_leadership
from shell import LONG_TIMEOUTS, start, tenure_command
from tutorial import fetch
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")


def now_us():
    """Returns the Unix time in microseconds, rounded down as cluster time is."""
    return time.time_ns() // 1_000_000 * 1_000


def next_token(node, key="k"):
    grant = wait_until(lambda: node.try_acquire(key), f"{key} is granted")
    grant.release()
    return grant.token


def test_running_client_gets_higher_tokens_after_all_directories_are_rolled_back(tmp_path):
    with Cluster(tmp_path) as cluster, connected(cluster) as client:
        next_token(client)
        with paused(*cluster):
            for name in cluster.names:
                shutil.copytree(tmp_path / name, tmp_path / "backup" / name)
        last = max(next_token(client) for _ in range(100))
        for i, name in enumerate(cluster.names):
            cluster.kill(i)
            shutil.rmtree(tmp_path / name)
            (tmp_path / "backup" / name).rename(tmp_path / name)
        for i in range(len(cluster)):
            cluster.restart(i, wait=False)
        assert next_token(client, "other") > last


def test_cluster_that_has_lost_its_directories_and_markers_continues_above_its_tokens(tmp_path):
    with Cluster(tmp_path) as cluster:
        last = acquired(cluster[0], "k")
        for i, name in enumerate(cluster.names):
            cluster.kill(i)
            cluster.wipe(name)
        for i in range(len(cluster)):
            cluster.restart(i, wait=False)
        assert acquired(cluster[0], "k") > last


def test_durable_node_starts_at_the_clock_and_one_in_memory_at_1(tmp_path):
    for _ in ("a new directory", "a restart"):
        before = now_us()
        with tenure.Node(data_dir=tmp_path / "data", request_timeout=LIMIT) as node:
            token = next_token(node)
            assert before < token < now_us() + 1_000
            assert next_token(node) == token + 1
    with tenure.Node() as node:
        assert [next_token(node), next_token(node)] == [1, 2]


@pytest.mark.parametrize("is_temporary", [True, False])
def test_dev_node_starts_at_1_only_if_its_data_is_temporary(tmp_path, is_temporary):
    address, ops, before = free_address(), free_address(), now_us()
    dev = ["node", "--dev", "--listen", address, "--set", f"ops_listen={ops}", *LONG_TIMEOUTS]
    dev += [] if is_temporary else ["--data-dir", tmp_path / "data"]
    server = start(*dev, env={**os.environ, "TMPDIR": str(tmp_path)})
    try:
        assert "TENURE_CONNECT" in server.stdout.readline()
        job = ["k", "printenv", "TENURE_LOCK_TOKEN"]
        token = int(tenure_command("lock", *LONG_TIMEOUTS, *job, TENURE_CONNECT=address).stdout)
        assert token == 1 if is_temporary else token > before

        def last_token():
            metrics = fetch(f"http://{ops}/metrics")
            return [float(n) for n in re.findall(r"^tenure_last_token (.+)", metrics, re.MULTILINE)]

        wait_until(lambda: last_token() == [token], "the metric has every digit of the token")
    finally:
        server.send_signal(signal.SIGTERM)
        server.communicate(timeout=LIMIT)


def test_election_raises_the_tokens_but_voids_no_lease_of_a_granter(tmp_path):
    with (
        Cluster(tmp_path) as cluster,
        connected(cluster) as client,
        client.granter("controller", ttl=LIMIT) as granter,
    ):
        assert granter.promote("shard", "db") == 1
        transfer_leadership(cluster)
        assert next_token(client) >= granter.term + 999
        assert granter.heartbeat("shard", ttl=1, nonce=None).epoch == 1
        assert granter.promote("other", "db") == 1


@pytest.mark.parametrize(("first_token", "alerts"), [(5_000, 0), (1 << 52, 1)])
def test_status_warns_if_tokens_are_ahead_of_the_clock(tmp_path, first_token, alerts):
    with Cluster(tmp_path, 1, first_token=first_token) as cluster:
        acquired(cluster[0], "k")
        status = tenure_command("status", "--wait", "--connect", cluster.addresses[0])
        assert status.returncode == 0, status.stderr
        assert status.stdout.count("tokens are ahead of the clock") == alerts, status.stdout
