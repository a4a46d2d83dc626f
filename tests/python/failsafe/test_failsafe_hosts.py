"""Failsafe works for each kind of host and deployment, with default timeouts."""

from __future__ import annotations

import contextlib
import itertools
import time

import pytest
import redis
from failsafe_group import (
    LEASE_TTL,
    SESSION_TTL,
    DisturbedError,
    let_pass,
    local_state,
    pids,
    repeat_after_stall,
    running,
    settle,
    undisturbed,
)
from kvgate import Server, start_all
from model_group import WRITE_INTERVAL, poll
from outages import OutageCluster

from certs import TlsCluster
from cluster import Cluster, connected, paused

pytestmark = pytest.mark.suite("slow")

LONG_OUTAGE = SESSION_TTL + LEASE_TTL


@pytest.mark.suite("integration")
@repeat_after_stall
def test_primary_outlasts_its_lease(tmp_path):
    with Cluster(tmp_path, 1, timing={}) as cluster, running(tmp_path, cluster, "ab") as group:
        group.form("sync")
        with undisturbed(group), paused(*cluster):
            let_pass(1.25 * LEASE_TTL)


@pytest.mark.suite("variants")
@repeat_after_stall
def test_status_and_probes_work_without_a_quorum(tmp_path):
    with OutageCluster(tmp_path, ["n0"]) as cluster, running(tmp_path, cluster, "ab") as group:
        group.form("async")
        with undisturbed(group):
            roles = settle(group)
            with cluster.killed():
                let_pass(LONG_OUTAGE)
                statuses = [group[name].call("status") for name in group.names]
                probes = [group[name].call("ops", "/health/ready") for name in group.names]
                _, metrics = group[roles.primary].call("ops", "/metrics")
        for status in statuses:
            assert (status["primary"], status["epoch"]) == (roles.primary, roles.epoch)
            assert (status["state"], status["failsafe"]) == ("serving", "in_use")
            assert "failsafe_in_use" in [problem["code"] for problem in status["problems"]]
        assert [code for code, _ in probes] == [200, 200], probes
        assert 'tenure_group_failsafe{group="orders",state="in_use"} 1' in metrics


@repeat_after_stall
def test_promises_over_tls(tmp_path):
    with TlsCluster(tmp_path, 1, timing={}) as cluster, running(tmp_path, cluster, "ab") as group:
        group.form("sync")
        with undisturbed(group), paused(*cluster):
            let_pass(2 * LEASE_TTL)


@pytest.mark.parametrize("mode", ["sync", "async"])
@repeat_after_stall
def test_shard_host(tmp_path, mode):
    with OutageCluster(tmp_path, ["n0"]) as cluster, running(tmp_path, cluster, "ab") as group:
        with group.operator.shards() as shards:
            shards.define(1)
        for server in group.servers.values():
            server.is_sharded = True
        group.form(mode)
        with undisturbed(group), cluster.unreachable(pids(group)):
            let_pass(LONG_OUTAGE)


@pytest.mark.suite("variants")
@repeat_after_stall
def test_servers_that_embed_the_members(tmp_path):
    with (
        OutageCluster(tmp_path / "members", "abc") as cluster,
        running(tmp_path, cluster, "abc") as group,
    ):
        # Each server takes over the directory and the address of a member.
        for member in cluster:
            member.kill()
            group[member.name].settings.update(member.settings, connect=None)
        group.form("sync")
        with undisturbed(group), cluster.unreachable(pids(group)):
            let_pass(LONG_OUTAGE)
            states = {local_state(group, name) for name in group.names}
        assert states == {"in_use"}


@pytest.mark.parametrize(("mode", "is_sharded"), [("sync", False), ("async", True)])
@repeat_after_stall
def test_kvgate(tmp_path, mode, is_sharded):
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(OutageCluster(tmp_path, ["n0"]))
        operator = stack.enter_context(connected(cluster))
        role = {"shards": "yes"} if is_sharded else {"replica_group": "kv"}
        settings = {"cluster_enabled": "no", "master_lease_mode": "disabled", **role}
        node = [f"connect={cluster.addresses[0]}", "failsafe_listen=127.0.0.1:0"]
        servers = {n: Server(tmp_path / n, n, [f"node_id={n}", *node], **settings) for n in "ab"}
        for server in servers.values():
            stack.callback(server.kill)
        start_all(servers.values())
        poll(lambda: len(operator.servers.list()) == len(servers), "the servers have registered")
        if is_sharded:
            stack.enter_context(operator.shards()).define()
        operator.groups.create("kv", list(servers), mode=mode)

        def armed():
            status = operator.groups.status("kv")
            is_armed = status["failsafe"] == "armed" and not status["problems"]
            return is_armed and (status["primary"], status["epoch"])

        primary, epoch = poll(armed, "the failsafe is armed")
        client = stack.enter_context(servers[primary].client())
        # The primary learns that the group is armed a little later than the operator may.
        let_pass(LEASE_TTL)
        parked = client.info()["parked_total"]
        with cluster.killed():
            end = time.monotonic() + LONG_OUTAGE
            for count in itertools.count(1):
                try:
                    assert client.incr("counter") == count
                except redis.ResponseError as error:
                    raise DisturbedError(error) from error
                if time.monotonic() > end:
                    break
                let_pass(WRITE_INTERVAL)
        after = poll(armed, "the primary has its lease again"), client.info()["parked_total"]
        if after != ((primary, epoch), parked):
            raise DisturbedError(f"{(primary, epoch), parked} became {after}")
        assert int(client.get("counter")) == count
