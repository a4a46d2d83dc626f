"""A lock on etcd has one holder, even if etcd ends the holder's lease too early.

Revoking a lease is what a stalled leader does when it wakes.
"""

from __future__ import annotations

import contextlib
import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import tenure
from etcdserver import EtcdServer
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("etcd")

PREFIX = "tenure/locks/"


@pytest.fixture
def server(tmp_path):
    with EtcdServer(tmp_path) as server:
        server.start()
        yield server


@pytest.fixture
def open_node(server):
    with contextlib.ExitStack() as stack:
        yield lambda **settings: stack.enter_context(
            tenure.Node(etcd=server.url, request_timeout=LIMIT, **settings)
        )


def keys(server, prefix=""):
    return server.ctl(f"get --prefix --keys-only --sort-by=CREATE {PREFIX}{prefix}").split()


def lease_of(server, key):
    return json.loads(server.ctl(f"get -w json {key}"))["kvs"][0]["lease"]


def revoke_holder(server):
    server.ctl(f"lease revoke {lease_of(server, keys(server, 'k/')[0]):x}")


def marker_lease(server):
    return lease_of(server, f"{PREFIX}k@grant")


def deadline_of(grant):
    return time.monotonic() + grant.remaining


def acquire_from_new_nodes(server, timeout):
    """Returns when one of a series of short-lived nodes has acquired the lock."""

    def attempt():
        with tenure.Node(etcd=server.url) as node, contextlib.suppress(tenure.OperationTimeout):
            grant = node.acquire("k", timeout=timeout) if timeout else node.try_acquire("k")
            acquired_at = time.monotonic()
            if grant is not None:
                grant.release()
                return acquired_at
        return None

    return wait_until(attempt)


def test_waiter_outwaits_a_holder_whose_lease_was_revoked(server, open_node):
    rival = open_node()
    grant = open_node().acquire("k", ttl=scaled(6))
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(lambda: (rival.acquire("k", timeout=LIMIT), time.monotonic()))
        wait_until(lambda: len(keys(server, "k/")) == 2, "the waiter is queued")
        deadline = deadline_of(grant)
        revoke_holder(server)
        holder = rival.holder("k")
        assert holder is None or time.monotonic() > deadline
        successor, acquired_at = waiter.result()
    assert acquired_at > deadline
    successor.release()
    assert keys(server) == []


@pytest.mark.parametrize("timeout", [0, 0.05])
def test_wait_for_a_revoked_holder_outlives_each_contender(server, open_node, timeout):
    """The wait covers the TTL of the last renewal, which is longer than the first."""
    grant = open_node(session_ttl=LIMIT).acquire("k", ttl=scaled(3), renew="manual")
    grant.renew(ttl=scaled(8))
    deadline = deadline_of(grant)
    revoke_holder(server)
    assert acquire_from_new_nodes(server, timeout) > deadline


def test_released_lock_and_dead_waiter_delay_nobody(server, open_node):
    a, b, c = (open_node(session_ttl=3600) for _ in range(3))
    grant = a.acquire("k", ttl=3600)
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(b.acquire, "k", ttl=3600, timeout=LIMIT)
        wait_until(lambda: len(keys(server, "k/")) == 2, "the waiter is queued")
        server.ctl(f"put {PREFIX}k/dead waiter")
        grant.release()
        waiter.result().release()
    server.ctl(f"del {PREFIX}k/dead")
    c.try_acquire("k").release()
    assert keys(server) == []


def test_marker_expires_without_a_contender(server, open_node):
    grant = open_node().acquire("k", ttl=1, timeout=LIMIT)
    for key in keys(server, "k/"):
        server.ctl(f"del {key}")
    assert grant.lost.wait(LIMIT)
    wait_until(lambda: keys(server) == [], "the marker expires", timeout=32 + LIMIT)


def test_renewal_replaces_the_lease_of_an_old_marker_only(server, open_node):
    grant = open_node().acquire("k", ttl=scaled(5))
    lease = marker_lease(server)
    grant.renew()
    assert marker_lease(server) == lease
    value = f"held {grant.token} {round(scaled(5))} 0"  # Written when the machine booted.
    server.ctl(f"put --ignore-lease {PREFIX}k@grant", input=value)
    wait_until(lambda: grant.renew() and marker_lease(server) != lease, timeout=3 * LIMIT)
    grant.release()
    wait_until(lambda: server.ctl("lease list").startswith("found 0 "), "no lease is left")


@pytest.mark.parametrize("renew", ["auto", "manual"])
def test_session_ttl_bounds_an_abandoned_lock(open_node, renew):
    session = open_node().session("short", ttl=scaled(3))
    grant = session.acquire("k", ttl=3600, renew=renew)
    assert grant.remaining <= scaled(3)
    session.close()
    open_node().acquire("k", timeout=LIMIT).release()


def test_holder_reports_the_remaining_time(open_node):
    with open_node(session_ttl=3600).lock("k", ttl=3600):
        assert 3000 < open_node().holder("k").remaining <= 3600
