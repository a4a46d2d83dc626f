"""A lock on etcd has one holder, even if etcd ends the holder's lease too early.

Revoking a lease is what a stalled leader does when it wakes. In the other direction, a lock that
nobody holds does not wait for a TTL, and a full etcd takes no lock from its holder.
"""

from __future__ import annotations

import contextlib
import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import tenure
from etcdserver import EtcdServer
from minimumhold import minimum_hold
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("etcd")

PREFIX = "tenure/locks/"
QUOTA = 1 << 20


@pytest.fixture
def server(tmp_path):
    with EtcdServer(tmp_path, f"--quota-backend-bytes={QUOTA}") as server:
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


def granted_ttls(server):
    """Returns the TTLs of the leases of the queue key and of the marker."""
    leases = [lease_of(server, key) for key in keys(server)]
    answers = [server.ctl(f"lease timetolive -w json {lease:x}") for lease in leases]
    return [json.loads(answer)["granted-ttl"] for answer in answers]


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


def test_each_renewal_sets_the_ttl_of_the_lease_and_of_the_marker(server, open_node):
    grant = open_node(session_ttl=3600).acquire("k", ttl=3000, renew="manual")
    for ttl in (600, 3600, 900):
        grant.renew(ttl=ttl)
        assert granted_ttls(server) == [ttl, 32 * ttl]
        assert server.ctl(f"get {PREFIX}k@grant").split()[3] == str(ttl)
    wait_until(lambda: server.ctl("lease list").startswith("found 2 "), "no old lease is left")
    grant.release()


def test_ttl_below_the_minimum_of_etcd_is_renewed_without_writes(server, open_node):
    def has_kept_its_lease():
        with contextlib.suppress(tenure.NotHolderError, tenure.errors.ExpiredError):
            grant = node.acquire("k", ttl=1, timeout=LIMIT)
            before = revision()
            grant.renew()
            after = revision()
            grant.release()
            return before == after
        return False

    def revision():
        return json.loads(server.ctl("get -w json k"))["header"]["revision"]

    node = open_node()
    wait_until(has_kept_its_lease)


def test_minimum_hold_ends_with_one_lease_of_its_own_length(server, open_node, tmp_path):
    with minimum_hold(tmp_path, ("etcd", server.url), "k", 1000, "crashes"):
        assert open_node().try_acquire("k") is None
    ttl, _ = granted_ttls(server)
    assert 1000 <= ttl < 1030
    assert lease_of(server, keys(server, "k/")[0]) == marker_lease(server)


def test_release_removes_the_marker_of_a_lease_that_has_ended(server, open_node):
    grant, rival = open_node(session_ttl=3600).acquire("k", ttl=3600), open_node()
    revoke_holder(server)
    assert rival.try_acquire("k") is None
    with pytest.raises(tenure.NotHolderError):
        grant.release()
    rival.try_acquire("k").release()


def test_refused_renewal_leaves_the_marker(server, open_node):
    node = open_node(session_ttl=3600)
    grant = node.acquire("k", ttl=3600)
    revoke_holder(server)
    with pytest.raises(tenure.NotHolderError):
        grant.renew()
    # This attempt follows the node's own release of the lost grant.
    assert node.try_acquire("k") is None


def test_outage_leaves_neither_a_released_lock_nor_a_waiter(server, open_node):
    a, b = (open_node(session_ttl=3600) for _ in range(2))
    grant = a.acquire("k", ttl=3600)
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(b.acquire, "k", ttl=3600, timeout=LIMIT)
        wait_until(lambda: len(keys(server, "k/")) == 2, "the waiter is queued")
        with server.outage(), pytest.raises(tenure.UnavailableError):
            grant.release()
        waiter.result().release()
    wait_until(lambda: keys(server) == [])


def test_node_that_closes_leaves_the_queue(server, open_node):
    grant, node = open_node(session_ttl=3600).acquire("k", ttl=3600), open_node()
    node.gate("writes").hold("k", ttl=3600)
    wait_until(lambda: len(keys(server, "k/")) == 2, "the gate is queued")
    node.close()
    # Without the close, the wait would end after a minute.
    wait_until(lambda: len(keys(server, "k/")) == 1, "the gate has left", timeout=LIMIT / 2)
    grant.release()


def test_gate_does_not_wait_behind_its_own_grant(server, open_node):
    node, events = open_node(), []
    node.on_event(events.append)
    gate = node.gate("writes")
    gate.hold("k", ttl=scaled(4))
    epoch = wait_until(lambda: gate.check() and gate.require())
    # These leases would outlast the test, as the restart of etcd makes them outlast their TTL.
    lease = server.ctl("lease grant 3600").split()[1]
    for key in keys(server):
        server.ctl(f"put --ignore-value --lease {lease} {key}")
    with server.outage():
        wait_until(lambda: any(event.kind == "lost" for event in events))
        with pytest.raises(tenure.UnavailableError):
            node.holder("k")
    assert wait_until(lambda: gate.check() and gate.require()) > epoch


def fill(server, *, beyond_quota):
    """Raises the alarm NOSPACE. Beyond its quota, an older etcd refuses every transaction."""

    def put(size):
        with contextlib.suppress(AssertionError):
            server.ctl("put filler", input="x" * size)

    def exceeds_quota():
        """etcd admits a write by the size of its file, which the write then raises by more."""
        room = QUOTA - json.loads(server.ctl("endpoint status -w json"))[0]["Status"]["dbSize"]
        if room > 0:
            server.ctl("alarm disarm")
            put(room - 1_000)
        return room <= 0

    if beyond_quota:
        wait_until(exceeds_quota)
    put(QUOTA)
    assert "NOSPACE" in server.ctl("alarm list")


@pytest.mark.parametrize("beyond_quota", [False, True])
def test_full_etcd_refuses_only_new_locks(server, open_node, beyond_quota):
    node = open_node(session_ttl=3600)
    grant = node.acquire("k", ttl=3000, renew="manual")
    other = node.acquire("other", ttl=3000)
    grant.renew(ttl=3000)
    lease = marker_lease(server)
    fill(server, beyond_quota=beyond_quota)

    assert 1000 < grant.renew(ttl=2000) <= 2000
    assert open_node().holder("k").token == grant.token
    assert open_node().try_acquire("k") is None
    other.release()
    assert keys(server, "other") == []
    for refused in (lambda: node.try_acquire("other"), lambda: grant.renew(ttl=3600)):
        with pytest.raises(tenure.UnavailableError, match=r"etcd is full .* alarm disarm"):
            refused()
    assert grant.remaining <= 2000

    server.ctl("del filler")
    server.ctl(
        f"compact {json.loads(server.ctl('get -w json k'))['header']['revision']} --physical"
    )
    server.ctl("defrag")
    server.ctl("alarm disarm")
    grant.renew(ttl=2000)
    assert marker_lease(server) != lease
    grant.release()
    node.try_acquire("other").release()


@pytest.mark.timeout(scaled(300))
def test_gate_outlasts_the_lease_of_its_marker_on_a_full_etcd(server, open_node):
    ttl = round(scaled(3))
    gate = open_node().gate("writes")
    gate.hold("k", ttl=ttl)
    epoch = wait_until(lambda: gate.check() and gate.require())
    fill(server, beyond_quota=True)
    time.sleep(33 * ttl)
    assert gate.require() == epoch
