"""Gate leases on a cluster: immediate handover, and survival of a granter failure."""

from __future__ import annotations

import pytest

import tenure
from cluster import Cluster
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")


def test_lease_is_handed_to_a_chosen_candidate_without_waiting_for_expiry(tmp_path):
    with Cluster(tmp_path, session_ttl=600.0, request_timeout=LIMIT) as cluster:
        # The TTL outlasts the test, so expiry cannot explain a handover.
        cluster[0].campaign("primary", 600.0)
        first = wait_until(cluster[0].epoch, "n0 holds the lease")
        cluster[1].campaign("primary", 600.0)
        wait_until(lambda: cluster[0].holder("primary")["waiters"] == 1, "n1 waits")
        with pytest.raises(tenure.NotFoundError, match="n2 is not a candidate"):
            cluster[0].resign_to("n2")
        assert cluster[0].epoch() == first
        cluster[2].campaign("primary", 600.0)
        wait_until(lambda: cluster[0].holder("primary")["waiters"] == 2, "both wait")
        cluster[0].resign_to("n2")
        assert cluster[0].epoch() is None
        second = wait_until(cluster[2].epoch, "n2 holds the lease")
        assert second > first
        assert cluster[1].epoch() is None
        assert cluster[1].holder("primary")["node"] == "n2"
        cluster[2].resign_to("n1")
        assert wait_until(cluster[1].epoch, "n1 holds the lease") > second


def test_issued_leases_survive_granter_failover(tmp_path):
    with (
        Cluster(tmp_path, session_ttl=600.0, request_timeout=LIMIT) as cluster,
        tenure.Node() as server,
        server.gate("master") as gate,
    ):
        one, two = cluster[0], cluster[1]

        def retry_on_two(method, *args):
            """Calls a method of member ``two``, retrying while it is unavailable or busy."""

            def attempt():
                try:
                    return [getattr(two, method)(*args)]
                except (tenure.UnavailableError, tenure.BusyError):
                    return None

            return wait_until(attempt, method)[0]

        old = one.become_granter("controller", 600.0)
        assert one.promote("shard", "a") == 1
        epoch, ttl, nonce, holder, _ = one.granter_heartbeat("shard", 300.0, gate.next_nonce())
        assert (epoch, holder) == (1, "a")
        gate.heartbeat(epoch, ttl=ttl, nonce=nonce)
        with pytest.raises(tenure.BusyError):
            two.become_granter("controller", 600.0)
        # Pause the granter, so that it resumes unaware of its successor.
        cluster.pause(0)
        retry_on_two("force_release", "controller")
        assert retry_on_two("become_granter", "controller", 600.0) > old
        with pytest.raises(tenure.errors.TooEarlyError):
            retry_on_two("promote", "shard", "b")
        cluster.resume(0)
        with pytest.raises(tenure.FencedError):
            wait_until(lambda: one.granter_heartbeat("shard", 300.0, gate.next_nonce()))
        cluster.kill(0)
        with pytest.raises(tenure.errors.TooEarlyError):
            retry_on_two("promote", "shard", "b")
        # The second granter now renews the lease.
        epoch, ttl, nonce, holder, _ = retry_on_two(
            "granter_heartbeat", "shard", 300.0, gate.next_nonce()
        )
        assert (epoch, holder) == (1, "a")
        gate.heartbeat(epoch, ttl=ttl, nonce=nonce)
