"""The replica API: the lifetime of callbacks, permits, and asyncio."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import threading

import pytest

import tenure
import tenure.aio
from dictdb import NODE_SETTINGS, PATIENT, wait_registered
from tenure.replica import EMPTY, Position
from waiting import LIMIT, wait_until, wait_until_async

# The tests confirm writes by hand, so the replica must stay in the in-sync set without doing so.
PAIR = {"group": "g", "replicas": ["a", "b"], "min_in_sync": 2, "failure_timeout": LIMIT, **PATIENT}


class Host:
    """Host whose log has only the record that ``promote`` writes."""

    modes = ("sync", "async")

    def __init__(self):
        self.end, self.upstream, self.reads = EMPTY, None, 0

    def position(self, group):
        self.reads += 1
        return self.end

    def follow(self, group, primary, epoch):
        self.upstream = primary

    def promote(self, group, epoch):
        self.end = Position(epoch, 0)


class AsyncHost(Host):
    async def position(self, group):
        return super().position(group)

    async def follow(self, group, primary, epoch):
        await asyncio.sleep(0)
        super().follow(group, primary, epoch)

    async def promote(self, group, epoch):
        await asyncio.sleep(0)
        super().promote(group, epoch)


def elected(replicas, hosts):
    """Returns the primary, its host and the other host, once that follows it."""
    for replica, host, other in zip(replicas, hosts, reversed(hosts), strict=True):
        if replica.check() and other.upstream:
            return replica, host, other
    return None


@pytest.fixture
def solo():
    with tenure.Node(node_id="a", **NODE_SETTINGS) as node:
        yield node


@pytest.fixture
def pair(member):
    """The primary of a ``sync`` group, and a function that confirms an offset for its replica."""
    hosts = {"a": Host(), "b": Host()}
    with contextlib.ExitStack() as stack:
        replicas = []
        for name, host in hosts.items():
            node = stack.enter_context(tenure.connect(member[1], node_id=name, **NODE_SETTINGS))
            replicas.append(node.replica("g", host, address=f"{name}:1", callback_timeout=LIMIT))
            stack.callback(replicas[-1].close, timeout=0)
            replicas[-1].start()
        admin = member[0]
        wait_registered(admin, *hosts)
        admin.groups.create(**PAIR)
        primary, host, other = wait_until(lambda: elected(replicas, list(hosts.values())))

        def confirm(offset):
            primary.confirmed(other.upstream.replica_id, Position(host.end.epoch, offset))

        yield primary, confirm


def test_no_callback_runs_before_start_or_after_close(solo):
    host, shards = Host(), solo.shards()
    replica = solo.replica("g", host, callback_timeout=LIMIT)
    shards.define(1)
    assert (host.reads, solo.servers.list(), replica.primary()) == (0, [], None)
    with pytest.raises(tenure.errors.NotFoundError):
        replica.status()
    with replica:
        wait_registered(solo, "a")
        solo.groups.create("g", ["a"], **PATIENT)
        wait_until(replica.check)
        assert replica.primary().node == replica.status()["primary"] == "a"
    assert not replica._runner._running
    with pytest.raises(tenure.ClosedError):
        replica.start()


def test_watchdog_setting_is_rejected():
    with (
        tenure.Node(**{"gate.watchdog_timeout_ms": 1000}) as node,
        pytest.raises(tenure.InvalidArgumentError, match="own health checks"),
    ):
        node.replica("g", Host())


def test_sync_group_claims_fsync_only_once_its_host_declares_it(solo):
    with solo.replica("g", Host(), callback_timeout=LIMIT) as replica:
        wait_registered(solo, "a")
        solo.groups.create("g", ["a"], mode="sync", **PATIENT)
        wait_until(replica.check)
        assert replica.status()["persistence"] == "buffered"
        replica.set_persistence("fsync")
        wait_until(lambda: replica.status()["persistence"] == "fsync")


@pytest.mark.parametrize("owner", ["replica", "node"])
def test_close_does_not_return_while_a_callback_runs(solo, owner):
    entered, release = threading.Event(), threading.Event()

    class StuckHost(Host):
        def position(self, group):
            entered.set()
            release.wait(LIMIT)
            return EMPTY

    replica = solo.replica("g", StuckHost(), callback_timeout=LIMIT)
    replica.start()
    assert entered.wait(LIMIT)
    with pytest.raises(tenure.OperationTimeout, match="a callback is still running"):
        (replica if owner == "replica" else solo).close(timeout=0.1)
    release.set()
    replica.close(timeout=LIMIT)


@pytest.mark.parametrize("owner", ["replica", "node"])
async def test_coroutine_callbacks_run_during_close(owner):
    calls = []

    class RecordingHost(AsyncHost):
        async def position(self, group):
            calls.append("position")
            return await super().position(group)

        async def follow(self, group, primary, epoch):
            await super().follow(group, primary, epoch)
            calls.append("follow" if primary else "detach")

    async with tenure.aio.Node(node_id="a", **NODE_SETTINGS) as node:
        replica = await node.replica("g", RecordingHost(), callback_timeout=LIMIT)
        replica.start()
        await wait_until_async(node._sync.servers.list, "the registration")
        await node.groups.create("g", ["a"], **PATIENT)
        await wait_until_async(replica.check)
        calls.clear()
        await (replica if owner == "replica" else node).close(timeout=LIMIT)
        assert "position" in calls[calls.index("detach") :]


@pytest.mark.parametrize("owner", ["replica", "node"])
def test_close_that_cannot_secure_the_last_write_still_closes(member, owner):
    is_broken = threading.Event()

    class BreakingHost(Host):
        def position(self, group):
            if is_broken.is_set():
                raise OSError("the disk is broken")
            return super().position(group)

    admin, address = member[:2]
    with tenure.connect(address, node_id="a", **NODE_SETTINGS) as node:
        replica = node.replica("g", BreakingHost(), callback_timeout=LIMIT)
        replica.start()
        with tenure.connect(address, node_id="b", **NODE_SETTINGS) as peer:
            other = peer.replica("g", Host(), callback_timeout=LIMIT)
            other.start()
            wait_registered(admin, "a", "b")
            admin.groups.create("g", ["a", "b"], mode="async", primary="a", **PATIENT)
            wait_until(replica.check)
        # Without a position, the floor cannot be raised to cover the write.
        is_broken.set()
        wait_until(lambda: admin.groups.status("g")["replicas"][0]["errors"])
        replica.write().finish_at(1, timeout=LIMIT)
        with pytest.raises(tenure.OperationTimeout, match="writes"):
            (replica if owner == "replica" else node).close(timeout=0.1)
        assert not replica._runner._running
        with pytest.raises(tenure.ClosedError):
            replica.start()


def test_blocking_api_rejects_coroutine_callbacks(solo):
    """Otherwise ``follow`` would appear to succeed without having run."""
    with pytest.raises(TypeError, match=r"tenure\.aio"):
        solo.replica("g", AsyncHost())


def test_position_of_the_wrong_type_is_reported(solo):
    host, shards = Host(), solo.shards()
    with solo.replica("g", host, callback_timeout=LIMIT) as replica:
        wait_registered(solo, "a")
        host.end = 0
        solo.groups.create("g", ["a"], **PATIENT)
        wait_until(lambda: shards.explain("a") and replica.primary() is None)
        assert "expected a Position" in shards.explain("a")[0]["message"]


@pytest.mark.suite("integration")
def test_write_is_acknowledged_only_after_its_confirmation(pair):
    replica, confirm = pair
    with pytest.raises(tenure.UncertainError), replica.write() as permit:
        permit.finish_at(1, timeout=0.01)
    with pytest.raises(tenure.MisuseError, match="finish_at"), replica.write():
        pass
    with pytest.raises(KeyError), replica.write():
        raise KeyError
    with replica.write() as permit:
        permit.leave()
    # A retry finds the unconfirmed write, and changes nothing.
    with pytest.raises(tenure.UncertainError), replica.write() as permit:
        permit.finish_observed(1, timeout=0.01)

    # The confirmation comes from a Python thread, which needs the GIL.
    confirmation = threading.Timer(0.05, confirm, [1])
    with replica.write() as permit:
        confirmation.start()
        permit.finish_at(1, timeout=LIMIT)
        with pytest.raises(tenure.MisuseError, match="already finished"):
            permit.finish_at(1)
    confirmation.join()

    # The owner waits for the offset of a borrower, whatever either has done.
    for end, finish in itertools.product(("written", "observed"), ("finish_at", "finish_observed")):
        with pytest.raises(tenure.UncertainError), replica.write() as permit:
            getattr(permit.borrow(), end)(2)
            getattr(permit, finish)(1, timeout=0.01)


@pytest.mark.suite("integration")
def test_request_never_shares_the_permit_of_another_on_its_thread(pair):
    replica, confirm = pair
    confirm(1)

    def transaction():
        with replica.write() as permit:
            yield
            permit.finish_at(1, timeout=LIMIT)

    next(other := transaction())
    with pytest.raises(tenure.UncertainError), replica.write() as permit:
        permit.finish_at(2, timeout=0.01)
    assert list(other) == []


@pytest.mark.suite("integration")
def test_no_other_ending_looks_like_success(pair):
    replica, confirm = pair
    confirm(1)
    with pytest.raises(tenure.UncertainError, match="storage"), replica.write() as permit:
        assert not hasattr(permit, "finish")
        permit.storage_failed()

    # The command hides a failure of its storage layer.
    for has_reported in (False, True):
        with pytest.raises(tenure.UncertainError, match="a borrow"), replica.write() as permit:
            with contextlib.suppress(OSError), permit.borrow() as borrow:
                if has_reported:
                    borrow.storage_failed()
                raise OSError
            permit.finish_at(1, timeout=LIMIT)
    with pytest.raises(tenure.UncertainError, match="a borrow"), replica.write() as permit:
        borrow = permit.borrow()
        permit.finish_at(1, timeout=LIMIT)
    assert not borrow.precommit()
    borrow.written(1)

    with replica.write() as permit:
        with permit.borrow() as borrow:
            assert borrow.precommit()
            assert borrow.epoch == permit.epoch
            borrow.observed(1)
        permit.finish_at(1, timeout=LIMIT)
    with pytest.raises(tenure.MisuseError, match="cannot borrow"):
        permit.borrow()


@pytest.mark.suite("integration")
@pytest.mark.parametrize("ending", ["leave", "storage_failed", "failed_borrow"])
def test_permit_is_in_flight_until_its_last_borrow_ends(pair, ending):
    replica, confirm = pair
    confirm(1)
    permit = replica.write()
    borrow = permit.borrow()
    if ending == "failed_borrow":
        permit.borrow().storage_failed()
        permit.leave()
    else:
        getattr(permit, ending)()
    with pytest.raises(tenure.OperationTimeout):
        replica.resign(timeout=0.5)
    borrow.written(1)


@pytest.mark.suite("integration")
def test_request_does_not_stop_halfway(pair):
    replica, _ = pair
    begun, waiting, probe = replica.write(), replica.write(), replica.write()
    assert begun.precommit()
    with contextlib.suppress(tenure.OperationTimeout):
        replica.close(timeout=0)
    wait_until(lambda: not probe._core.precommit())
    assert begun.borrow().precommit()
    assert not waiting.precommit()
    with pytest.raises(tenure.UncertainError, match="precommit"):
        waiting.finish_at(0)


@pytest.mark.suite("integration")
def test_borrow_rejects_an_invalid_offset(pair):
    replica, confirm = pair
    confirm(1)
    with pytest.raises(tenure.UncertainError, match="a borrow"), replica.write() as permit:
        with pytest.raises(tenure.InvalidArgumentError), permit.borrow() as borrow:
            borrow.written(-1)
        permit.finish_at(1, timeout=LIMIT)


@pytest.mark.parametrize(
    "unsafe", [{"gate_mode": "log-only"}, {"gate_mode": "disabled"}, {"gate_start_open": True}]
)
def test_unsafe_gate_settings_do_not_apply_to_a_group(unsafe):
    with tenure.Node(**NODE_SETTINGS, **unsafe) as node, node.replica("g", Host()) as replica:
        assert node.gate("plain").check()
        with pytest.raises(tenure.DeniedError):
            replica.write()
        with pytest.raises(tenure.InvalidArgumentError, match="reserved"):
            node.gate("g/other")


@pytest.mark.suite("integration")
def test_recreated_group_waits_according_to_its_new_mode(member):
    hosts = {"a": Host(), "b": Host()}
    with contextlib.ExitStack() as stack:
        replicas = {}
        for name, host in hosts.items():
            node = stack.enter_context(tenure.connect(member[1], node_id=name, **NODE_SETTINGS))
            replicas[name] = node.replica("g", host, address=f"{name}:1", callback_timeout=LIMIT)
            stack.callback(replicas[name].close, timeout=0)
            replicas[name].start()
        admin, primary = member[0], replicas["a"]
        wait_registered(admin, *hosts)
        admin.groups.create("g", ["a"], mode="async", **PATIENT)
        wait_until(primary.check)
        primary.write().finish_at(1, timeout=LIMIT)

        admin.groups.drop("g", force=True)
        wait_until(lambda: not primary.check())
        admin.groups.create(**PAIR, mode="sync", primary="a")
        wait_until(primary.check)
        with pytest.raises(tenure.UncertainError):
            primary.write().finish_at(2, timeout=0.01)


@pytest.mark.suite("integration")
async def test_asyncio_replica_host(member):
    hosts = {"a": AsyncHost(), "b": AsyncHost()}
    async with contextlib.AsyncExitStack() as stack:
        replicas = []
        for name, host in hosts.items():
            node = tenure.aio.connect(member[1], node_id=name, **NODE_SETTINGS)
            await stack.enter_async_context(node)
            replica = await node.replica("g", host, address=f"{name}:1", callback_timeout=LIMIT)
            stack.push_async_callback(replica.close, timeout=0)
            replica.start()
            replicas.append(replica)
        admin = member[0]
        await wait_until_async(lambda: len(admin.servers.list()) == 2)
        admin.groups.create(**PAIR)
        primary, host, other = await wait_until_async(
            lambda: elected(replicas, list(hosts.values()))
        )
        upstream, epoch = other.upstream, host.end.epoch

        async def write(offset, limit=LIMIT):
            async with primary.write() as permit:
                await permit.finish_at(offset, timeout=limit)

        # These tasks must each wait for the replica. There are more of them than the package has
        # worker threads.
        with primary.write() as outer:
            writes = [asyncio.create_task(write(offset)) for offset in range(1, 201)]
            await asyncio.sleep(0)
            outer.leave()
        assert (await primary.status())["primary"] == upstream.node
        assert not any(task.done() for task in writes)
        writes.pop().cancel()
        primary.confirmed(upstream.replica_id, Position(epoch, 200))
        await asyncio.gather(*writes)
        await write(200)
        with pytest.raises(tenure.UncertainError):
            await write(201, 0)
        with pytest.raises(tenure.UncertainError), primary.write() as retry:
            await retry.finish_observed(201, timeout=0)
        with pytest.raises(tenure.UncertainError), primary.write() as outer:
            outer.borrow().written(201)
            await outer.finish_at(200, timeout=0)
        with pytest.raises(tenure.MisuseError, match="finish_at"):
            async with primary.write():
                pass
        with pytest.raises(tenure.UncertainError, match="storage"):
            async with primary.write() as permit:
                permit.storage_failed()

        host.end = other.end = Position(epoch, 201)
        primary.confirmed(upstream.replica_id, other.end)
        assert hosts[await primary.resign(timeout=LIMIT)] is other
        await wait_until_async(lambda: host.upstream)
        with pytest.raises(tenure.DeniedError):
            primary.write()
