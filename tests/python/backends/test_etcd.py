"""A write gate on a real etcd server. The part ``etcd`` runs the other tests of the backend."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import tenure
from cluster import free_address
from etcdserver import EtcdServer, etcd
from shell import tenure_command
from waiting import wait_until

pytestmark = pytest.mark.suite("integration")


def test_gate_passes_to_the_next_node_although_an_endpoint_is_down(tmp_path: Path) -> None:
    with etcd(tmp_path) as address:
        endpoints = [f"http://{free_address()}", address]
        with tenure.Node(etcd=endpoints, node_id="b") as b:
            second = b.gate("writes", refresh_window=10)
            with tenure.Node(etcd=endpoints, node_id="a") as a:
                first = a.gate("writes", refresh_window=10)
                first.hold("primary")
                wait_until(first.check, "the first gate opens")
                epoch = first.require()
                second.hold("primary")
                holder = b.holder("primary")
                assert holder is not None
                assert (holder.node, holder.token) == ("a", epoch)
                assert not second.check()
            wait_until(second.check, "the second gate opens")
            assert second.require() > epoch


def test_cancelled_wait_does_not_block_the_next_one(tmp_path: Path) -> None:
    with EtcdServer(tmp_path) as server, ThreadPoolExecutor() as threads:
        server.start()

        def wait_for_queue(length: int) -> None:
            wait_until(lambda: server.ctl("get --prefix tenure/locks/k/").count("/k/") == length)

        with tenure.Node(etcd=server.url, session_ttl=600) as a:
            grant = a.acquire("k", ttl=600)
            with tenure.Node(etcd=server.url, session_ttl=600) as b:
                cancelled = b.lock("k", ttl=600)
                threads.submit(cancelled.acquire)
                wait_for_queue(2)
                cancelled.cancel()
                waiter = threads.submit(b.acquire, "k", ttl=600, timeout=50)
                wait_for_queue(3)
                grant.release()
                waiter.result().release()


def test_everything_that_etcd_lacks_is_unsupported(tmp_path: Path) -> None:
    with etcd(tmp_path) as address, tenure.Node(etcd=address, node_id="a") as node:
        for feature in [
            lambda: node.acquire("k", mode="shared"),
            lambda: node.acquire("k", mode="semaphore", limit=2),
            lambda: node.acquire("k", metadata=b"m"),
            lambda: node.watch("k"),
            lambda: node.force_release("k"),
            node.locks,
            node.groups.list,
            node.groups.watch,
            node.servers.list,
            node.shards,
            lambda: node.catalog(kinds=["table"], apply=print),
            lambda: node.election("e", value="v").campaign(),
            node.election("e").observe,
            node.orchestrator,
            lambda: node.once("job", 1),
            node.admin.members,
            node.admin.acl,
            node.admin.gate_leases,
        ]:
            with pytest.raises(tenure.errors.UnsupportedError):
                feature()


def test_lock_command_uses_etcd(tmp_path: Path) -> None:
    with etcd(tmp_path) as address, tenure.Node(etcd=address, node_id="a") as node:
        command = ["lock", "--set", f"etcd={address}", "-n", "k", "printenv", "TENURE_LOCK_TOKEN"]
        with node.lock("k") as grant:
            busy = tenure_command(*command)
            assert (busy.returncode, busy.stdout) == (1, "")
            assert "held by a" in busy.stderr
        assert int(tenure_command(*command).stdout) > grant.token
        assert node.holder("k") is None
