"""A write gate on a real etcd server. The part ``etcd`` runs the other tests of the backend."""

from __future__ import annotations

from pathlib import Path

import pytest

import tenure
from cluster import free_address
from etcdserver import etcd
from waiting import wait_until

pytestmark = pytest.mark.suite("integration")


def test_gate_passes_to_the_next_node_although_an_endpoint_is_down(tmp_path: Path) -> None:
    with etcd(tmp_path) as address:
        endpoints = [f"http://{free_address()}", address]
        with tenure.Node(etcd=endpoints, node_id="b") as b:
            second = b.gate("writes")
            with tenure.Node(etcd=endpoints, node_id="a") as a:
                first = a.gate("writes")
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
