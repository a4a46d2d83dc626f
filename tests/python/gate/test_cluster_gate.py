"""Gate leases on a cluster: immediate handover, and survival of a granter failure."""

from __future__ import annotations

import pytest

import tenure
from cluster import Cluster
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")


def test_an_office_is_handed_to_a_node_of_choice_with_no_wait_out(tmp_path):
    with Cluster(tmp_path, session_ttl=600.0, request_timeout=LIMIT) as cluster:
        # The lease is so long that the test cannot wait for its end.
        cluster[0].campaign("office", 600.0)
        first = wait_until(cluster[0].epoch, "n0 is in office")
        cluster[1].campaign("office", 600.0)
        wait_until(lambda: cluster[0].holder("office")["waiters"] == 1, "n1 waits")
        with pytest.raises(tenure.UnavailableError, match="n2 is not a candidate"):
            cluster[0].resign_to("n2")
        assert cluster[0].epoch() == first
        cluster[2].campaign("office", 600.0)
        wait_until(lambda: cluster[0].holder("office")["waiters"] == 2, "both wait")
        cluster[0].resign_to("n2")
        assert cluster[0].epoch() is None
        second = wait_until(cluster[2].epoch, "n2 is in office")
        assert second > first
        assert cluster[1].epoch() is None
        assert cluster[1].holder("office")["node"] == "n2"
        cluster[2].resign_to("n1")
        assert wait_until(cluster[1].epoch, "n1 is in office") > second


def test_promises_outlive_the_member_whose_granter_made_them(tmp_path):
    with (
        Cluster(tmp_path, session_ttl=600.0, request_timeout=LIMIT) as cluster,
        tenure.Node() as server,
        server.gate("master") as gate,
    ):
        one, two = cluster[0], cluster[1]

        def asked(call, *args):
            """Repeats the call while there is no leader."""

            def ask():
                try:
                    return [getattr(two, call)(*args)]
                except (tenure.UnavailableError, tenure.BusyError):
                    return None

            return wait_until(ask, call)[0]

        old = one.govern("controller", 600.0)
        assert one.promote("shard", "a") == 1
        epoch, ttl, nonce, holder, _ = one.send("shard", 300.0, gate.next_nonce())
        assert (epoch, holder) == (1, "a")
        assert gate.heartbeat(epoch, ttl=ttl, nonce=nonce).accepted
        with pytest.raises(tenure.BusyError):
            two.govern("controller", 600.0)
        # The granter is stopped, not dead. When it goes on it does not know of its successor.
        cluster.stop(0)
        asked("force_release", "controller")
        assert asked("govern", "controller", 600.0) > old
        with pytest.raises(tenure.errors.TooEarlyError):
            asked("promote", "shard", "b")
        cluster.cont(0)
        with pytest.raises(tenure.FencedError):
            wait_until(lambda: one.send("shard", 300.0, gate.next_nonce()))
        cluster.kill(0)
        with pytest.raises(tenure.errors.TooEarlyError):
            asked("promote", "shard", "b")
        # The second granter renews the lease now.
        epoch, ttl, nonce, holder, _ = asked("send", "shard", 300.0, gate.next_nonce())
        assert (epoch, holder) == (1, "a")
        assert gate.heartbeat(epoch, ttl=ttl, nonce=nonce).accepted
