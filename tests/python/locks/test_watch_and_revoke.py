"""Watches, contenders, elections, revocation and session takeover."""

import asyncio
import os
import threading

import pytest

import tenure
import tenure.aio
from cluster import TIMING, free_address
from waiting import LIMIT, wait_until, wait_until_async


@pytest.fixture(
    params=[
        "memory",
        "durable",
        pytest.param("member", marks=pytest.mark.suite("integration")),
        pytest.param("client", marks=pytest.mark.suite("integration")),
    ]
)
def node(request, tmp_path):
    options = {} if request.param == "memory" else {"data_dir": str(tmp_path / "data")}
    if request.param in ("member", "client"):
        address = free_address()
        options |= {**TIMING, "listen": address, "peers": {"a": address}, "request_timeout": LIMIT}
    with tenure.Node(node_id="a", **options) as opened:
        if request.param in ("member", "client"):
            opened.wait_ready(timeout=LIMIT)
        if request.param != "client":
            yield opened
        else:
            # The client uses the member's node ID, so the holder's name is the same for both.
            with tenure.connect(address, node_id="a", request_timeout=LIMIT) as client:
                client.wait_ready(timeout=LIMIT)
                yield client


def next_state(watch):
    state = watch.next(timeout=LIMIT)
    assert state is not None
    return state


def test_watch_reports_the_current_state_and_then_every_change_in_order(node):
    with node.watch("k") as watch, node.watch_prefix("k") as prefix:
        assert next_state(watch) == tenure.types.LockState(b"k", False)
        tokens = []
        for n in range(5):
            with node.lock("k", metadata=str(n)) as grant:
                tokens.append(grant.token)
        expected = []
        for n, token in enumerate(tokens):
            expected += [(token, str(n).encode()), (0, b"")]
        for watching in (watch, prefix):
            received = [next_state(watching) for _ in range(10)]
            assert [(s.token, s.metadata) for s in received] == expected
            assert [s.node for s in received if s.held] == ["a"] * 5
        assert watch.next(timeout=0) is None
        assert watch.next(timeout=0.01) is None


def test_prefix_watch_starts_with_the_held_locks(node):
    grants = node.acquire_all(["p/1", "p/2", "q/1"])
    with node.watch_prefix("p/") as watch:
        assert {next_state(watch).key for _ in range(2)} == {b"p/1", b"p/2"}
        grants[2].release()
        grants[0].release()
        assert next_state(watch) == tenure.types.LockState(b"p/1", False)
    grants[1].release()


@pytest.mark.suite("integration")
def test_slow_watcher_skips_to_the_latest_state():
    with tenure.Node() as node, node.watch("k") as watch:
        for _ in range(10_000):
            node.acquire("k").release()
        last = node.acquire("k")
        received = 0
        while (state := watch.next(timeout=LIMIT)) is not None:
            received += 1
            if state.token == last.token:
                break
        assert state is not None
        assert received <= 1100, "the backlog is bounded"
        last.release()


def test_watch_stops_when_it_or_its_node_is_closed():
    node = tenure.Node()
    watch, other = node.watch("k"), node.watch("k")
    seen = []
    thread = threading.Thread(target=lambda: seen.extend(watch))
    thread.start()
    other.close()
    other.close()
    with pytest.raises(tenure.ClosedError):
        other.next()
    wait_until(lambda: seen)
    node.close()
    thread.join(LIMIT)
    assert seen == [tenure.types.LockState(b"k", False)]
    with pytest.raises(tenure.InvalidArgumentError), tenure.Node() as fresh:
        fresh.watch(b"")


def test_contenders_lists_holders_and_waiters_in_queue_order(node):
    sessions = [node.session(f"s{n}") for n in range(3)]
    held = node.acquire("k", metadata="m0")
    threads = []
    for n, session in enumerate(sessions):
        threads.append(
            threading.Thread(
                target=lambda s=session, n=n: s.acquire("k", metadata=f"w{n}").release()
            )
        )
        threads[-1].start()
        wait_until(lambda n=n: len(node.contenders("k").waiters) == n + 1)
    contenders = node.contenders("k")
    assert [(h.node, h.metadata) for h in contenders.holders] == [("a", b"m0")]
    assert [(w.node, w.metadata, w.mode) for w in contenders.waiters] == [
        (f"s{n}", f"w{n}".encode(), "exclusive") for n in range(3)
    ]
    held.release()
    for thread in threads:
        thread.join(LIMIT)
    assert node.contenders("k") == tenure.types.Contenders((), (), 0.0)
    for session in sessions:
        session.close()


def test_local_read_reports_its_staleness(node):
    with node.lock("k") as grant:
        local = node.holder_local("k")
        assert local.holder.token == grant.token
        # A node without replicas is never stale.
        assert local.age == 0.0 or (node.status()["cluster"] and local.age < LIMIT)
        assert (local.applied > 0) == (node.status()["engine"] != "memory")
    wait_until(lambda: node.holder_local("k").holder is None)


def test_election_campaign_proclaim_observe_and_resign(node):
    rival = node.session("rival")
    election, rival_election = node.election("x", value="first"), rival.election("x")
    with rival_election.observe() as leaders:
        assert leaders.next(timeout=LIMIT) == (None,)
        assert election.leader() is None
        with election as leadership:
            leader = leaders.next(timeout=LIMIT)[0]
            assert (
                leader == tenure.Leader("a", leadership.token, b"first") == rival_election.leader()
            )
            leadership.proclaim("second")
            assert leaders.next(timeout=LIMIT)[0].value == b"second"
            with pytest.raises(tenure.LockTimeout):
                # A stall of a second makes the call fail as unavailable instead.
                wait_until(lambda: rival_election.campaign(timeout=0.01))
            won = []
            thread = threading.Thread(target=lambda: won.append(rival_election.campaign("third")))
            thread.start()
            wait_until(lambda: [w.node for w in node.contenders("x").waiters] == ["rival"])
        thread.join(LIMIT)
        while (leader := leaders.next(timeout=LIMIT)[0]) is None:
            pass
        assert (leader.node, leader.value, leader.token) == ("rival", b"third", won[0].token)
        assert won[0].token > leadership.token
        with pytest.raises(tenure.NotHolderError):
            leadership.proclaim("late")
        assert rival_election.leader().value == b"third"
        won[0].resign()
        assert leaders.next(timeout=LIMIT) == (None,)
    rival.close()


def test_revocation_without_a_deadline_only_notifies_the_holder(node):
    events = []
    node.on_event(events.append)
    other = node.session("operator")
    grant = node.acquire("k")
    assert other.revoke("k", "maintenance") == 1
    wait_until(lambda: events)
    (event,) = events
    assert (event.kind, event.key, event.token, event.by) == (
        "revoke_requested",
        b"k",
        grant.token,
        "operator",
    )
    assert (event.reason, event.remaining) == ("maintenance", None)
    assert grant.held
    assert other.revoke("nobody") == 0
    assert other.revoke("k", token=grant.token + 1) == 0
    grant.release()
    with pytest.raises(tenure.InvalidArgumentError, match="reason"):
        other.revoke("k", "x" * 257)
    with pytest.raises(tenure.InvalidArgumentError, match="force_after"):
        other.revoke("k", force_after=200_000)
    other.close()


def test_revocation_request_reports_the_grace_period(node):
    events = []
    node.on_event(events.append)
    with node.session("operator") as operator, node.lock("k", ttl=3600):
        assert operator.revoke("k", force_after=600) == 1
        wait_until(lambda: events)
        assert 0 < events[0].remaining <= 600


def test_holder_that_ignores_a_revocation_loses_the_lock(node):
    events = []
    node.on_event(events.append)
    other = node.session("operator")
    grant = node.acquire("k", ttl=60)
    assert other.revoke("k", "now", force_after=0.2) == 1
    assert grant.lost.wait(LIMIT)
    assert grant.lost.reason == "revoked"
    wait_until(lambda: len(events) >= 2)
    assert [e.kind for e in events] == ["revoke_requested", "lost"]
    assert 0 <= events[0].remaining <= 0.2
    taken = other.acquire("k", timeout=LIMIT)
    assert taken.token > grant.token
    with pytest.raises(tenure.NotHolderError):
        grant.release()
    taken.release()
    other.close()


def test_require_ttl_raises_if_too_little_time_remains(node):
    with node.lock("k", ttl=10) as grant:
        assert grant.require_ttl(1) >= 1
        with pytest.raises(tenure.ExpiredError):
            grant.require_ttl(11)
    with pytest.raises(tenure.ExpiredError):
        grant.require_ttl(0)


def test_session_is_taken_over_with_its_secret(node):
    old = node.session("worker")
    kept = old.acquire("k", metadata="m")
    shared = old.acquire("s", mode="shared")
    new = node.take_over("worker", old.secret)
    grants = new.inherited()
    assert sorted(g.key for g in grants) == [b"k", b"s"]
    assert all(g.token > max(kept.token, shared.token) for g in grants)
    assert new.inherited() == ()
    assert node.holder("k").token == next(g.token for g in grants if g.key == b"k")
    assert node.holder("k").metadata == b"m"
    assert kept.lost.wait(LIMIT)
    assert kept.lost.reason == "superseded"
    with pytest.raises(tenure.Error):
        kept.release()
    with pytest.raises(tenure.ExpiredError):
        node.take_over("worker", b"x" * 16)
    with pytest.raises(tenure.InvalidArgumentError, match="secret"):
        node.take_over("worker", b"x")
    grants.release()
    assert node.holder("k") is None
    new.close()


def crash(path, pipe, **options):
    """Forks a process that acquires a lock and exits without closing its node."""
    pid = os.fork()
    if pid == 0:
        try:
            node = tenure.Node(data_dir=path, node_id="a", session_ttl=60, **options)
            grant = node.acquire("k", ttl=60)
            os.write(pipe, str(grant.token).encode())
        finally:
            os._exit(0)
    os.waitpid(pid, 0)


@pytest.mark.parametrize("mode", ["off", "release", "keep"])
@pytest.mark.suite("integration")
def test_take_over_setting_controls_the_locks_of_a_crashed_node(tmp_path, mode):
    path = str(tmp_path / "data")
    read, write = os.pipe()
    crash(path, write, take_over=mode)
    token = int(os.read(read, 100))
    with tenure.Node(data_dir=path, node_id="a", take_over=mode) as node:
        holder = node.holder("k")
        if mode == "off":
            assert holder.token == token
            assert node.try_acquire("k") is None
            assert node.inherited() == ()
        elif mode == "release":
            assert holder is None
            with node.lock("k", timeout=0) as grant:
                assert grant.token > token
        else:
            (grant,) = node.inherited()
            assert holder.token == grant.token > token
            assert grant.held
            grant.release()
    os.close(read)
    os.close(write)
    with pytest.raises(tenure.InvalidArgumentError, match="take_over"):
        tenure.Node(take_over="keep")


def test_grants_keep_their_reasons_after_the_session_has_forgotten_them():
    """A session remembers its last 1,024 losses."""
    events = []
    with tenure.Node() as node, node.session("s", ttl=600) as session:
        node.on_event(events.append)
        grants = [session.acquire(f"k{number}", ttl=600) for number in range(1100)]
        for grant in grants:
            node.force_release(grant.key)
        wait_until(lambda: sum(event.kind == "lost" for event in events) == len(grants))
    assert {grant.lost.reason for grant in grants} == {"forced"}


def test_loss_reports_its_reason(node):
    other = node.session("other")
    grant = other.acquire("c")
    other.close()
    assert grant.lost.wait(LIMIT)
    assert grant.lost.reason == "closed"
    forced = node.acquire("f")
    node.force_release("f")
    assert forced.lost.wait(LIMIT)
    assert forced.lost.reason == "forced"


@pytest.mark.suite("integration")
def test_forked_child_sees_the_lock_as_lost(node):
    with node.lock("k") as grant:
        pid = os.fork()
        if pid == 0:
            os._exit(0 if grant.lost.is_set() and grant.lost.reason == "forked" else 1)
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0
        assert grant.held


def test_aio_watch_and_election():
    async def main():
        async with tenure.aio.Node(node_id="a") as node:
            watch = node.watch("x")
            assert await asyncio.wait_for(watch.next(), LIMIT) == tenure.types.LockState(
                b"x", False
            )
            rival = await node.session("rival")
            rival_election = rival.election("x", value="theirs")
            async with (
                node.election("x", value="mine") as leadership,
                rival_election.observe() as leaders,
            ):
                assert (await asyncio.wait_for(leaders.__anext__(), LIMIT)).value == b"mine"
                await leadership.proclaim("more")
                assert (await asyncio.wait_for(leaders.__anext__(), LIMIT)).value == b"more"
                campaign = asyncio.create_task(rival_election.campaign())
                await wait_until_async(lambda: node._sync.contenders("x").waiters)
            won = await asyncio.wait_for(campaign, LIMIT)
            assert (await node.election("x").leader()).value == b"theirs"
            assert (await node.holder_local("x")).holder.token == won.token
            assert await node.revoke("x", "please") == 1
            await won.resign()
            successor = await node.take_over("successor", rival.secret)
            assert await successor.inherited() == ()

            async def follow():
                return [state.held async for state in watch]

            task = asyncio.create_task(follow())
            await asyncio.sleep(0)
            watch.close()
            await asyncio.wait_for(task, LIMIT)

    asyncio.run(main())


async def test_only_the_leader_recognizes_itself_among_nodes_of_one_name(service):
    options = {"node_id": "app", "request_timeout": LIMIT}
    with tenure.connect(service.address, **options) as first, first.election("x"):
        async with tenure.aio.connect(service.address, **options) as second:
            assert first.election("x").leader().is_self
            seen = await second.election("x").leader()
            assert (seen.node, seen.is_self) == ("app", False)
            async with second.election("y"), second.election("y").observe() as own:
                assert (await anext(own)).is_self
                with first.election("y").observe() as other:
                    assert not next(other).is_self


@pytest.mark.suite("integration")
def test_holder_names_its_process(service):
    def connect():
        return tenure.connect(service.address, request_timeout=LIMIT)

    with connect() as node, connect() as observer, node.lock("orders/7"):
        (listed,) = observer.locks("orders/")
        holders = [observer.holder("orders/7"), *observer.contenders("orders/7").holders]
        for holder in [*holders, *listed.holders]:
            assert holder.process.endswith(f" pid {os.getpid()}")
