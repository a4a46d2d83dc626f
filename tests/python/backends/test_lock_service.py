"""Nodes backed by a Python lock service that is slow, faulty, hung or lacks capabilities."""

from __future__ import annotations

import textwrap
import threading
import time
import weakref

import pytest

import tenure
from locktable import Fenced, Plain, Polled, Table
from nativeservice import NativeService, compiled
from paths import ROOT
from tenure import aio
from waiting import LIMIT, scaled, wait_until

SUPPORT = str(ROOT / "tests/python/support")


@pytest.fixture
def table():
    return Table()


def open_node(service, request_timeout=LIMIT, **settings):
    return tenure.Node(lock_service=service, request_timeout=request_timeout, **settings)


class Stuck(Polled):
    """Lock service that hangs on the ``(method, key)`` in ``hang_at`` until ``resume`` is set."""

    def __init__(self, table, node_id="n1"):
        super().__init__(table, node_id)
        self.hang_at = None
        self.grants_when_stuck = {}
        self.stuck = threading.Event()
        self.resume = threading.Event()

    def _maybe_hang(self, method, key):
        if self.hang_at == (method, key):
            if not self.stuck.is_set():
                self.grants_when_stuck = dict(self.table.grants)
            self.stuck.set()
            self.resume.wait(LIMIT)

    def try_acquire(self, key, ttl, timeout):
        token = super().try_acquire(key, ttl, timeout)
        self._maybe_hang("try_acquire", key)
        return token

    def renew(self, key, token, ttl, timeout):
        self._maybe_hang("renew", key)
        return super().renew(key, token, ttl, timeout)

    def release(self, key, token, timeout):
        self._maybe_hang("release", key)
        return super().release(key, token, timeout)


@pytest.fixture
def stuck(table):
    service = Stuck(table)
    yield service
    service.resume.set()


@pytest.mark.suite("integration")
def test_hung_renewal_affects_only_its_own_key(stuck):
    with open_node(stuck, gate_refresh_window=10.0) as node:
        events = []
        node.on_event(events.append)
        other = node.acquire("other", ttl=scaled(9.0))
        gate, healthy = node.gate("stuck"), node.gate("healthy")
        gate.hold("lease", ttl=scaled(2.0))
        healthy.hold("healthy", ttl=scaled(9.0))
        wait_until(lambda: gate.check() and healthy.check())
        healthy_epoch = healthy.require()
        stuck.hang_at = ("renew", b"lease")
        assert stuck.stuck.wait(LIMIT)
        before = stuck.grants_when_stuck
        _, lease_token, free_at = before[b"lease"]
        seen_open = [0.0]

        def closed():
            now = time.monotonic()
            try:
                epoch = gate.require()
            except tenure.DeniedError:
                return True
            if epoch == lease_token:
                seen_open.append(now)
            return epoch != lease_token

        wait_until(closed)
        # The gate must close before the service can grant the lease to another node.
        assert seen_open[-1] < free_at
        wait_until(lambda: lease_token in {e.token for e in events if e.kind == "lost"})
        wait_until(
            lambda: all(stuck.table.grants[k][2] > before[k][2] for k in (b"other", b"healthy")),
            "the other keys are renewed",
        )
        assert other.held
        assert healthy.require() == healthy_epoch
        stuck.resume.set()


@pytest.mark.suite("integration")
def test_gate_with_a_hung_renewal_closes_before_the_lease_is_regranted(table, stuck):
    with (
        open_node(stuck) as node,
        open_node(Fenced(table, "n2")) as other,
    ):
        gate = node.gate("writes")
        gate.hold("lease", ttl=1)
        wait_until(gate.check)
        stuck.hang_at = ("renew", b"lease")
        with other.lock("lease", ttl=60, timeout=LIMIT):
            assert not gate.check()
        stuck.resume.set()


def check_deadline(table, grant):
    """Checks that the holder counts on no more than the service has granted."""
    assert time.monotonic() + grant.remaining <= table.grants[b"k"][2]


def test_late_renewal_does_not_undo_a_later_one(table):
    class Delaying(Polled):
        def renew(self, key, token, ttl, timeout):
            if not delayed:
                delayed.append(lambda: Polled.renew(self, key, token, ttl, timeout))
                raise TimeoutError
            return super().renew(key, token, ttl, timeout)

    delayed = []
    with open_node(Delaying(table, "n1"), session_ttl=3600) as node:
        grant = node.acquire("k", ttl=3000, renew="manual")
        with pytest.raises(tenure.UnavailableError):
            grant.renew(ttl=600)
        assert grant.remaining <= 600
        assert grant.renew(ttl=3000) <= 600
        delayed[0]()
        check_deadline(table, grant)


@pytest.mark.parametrize(("renew", "expected"), [("auto", 900), ("manual", 300)])
def test_shorter_renewal_shortens_only_a_manual_grant(table, renew, expected):
    with open_node(Polled(table, "n1"), session_ttl=3600) as node:
        grant = node.acquire("k", ttl=900, renew=renew)
        assert expected / 2 < grant.renew(ttl=300) <= expected
        assert expected / 2 < node.holder("k").remaining <= expected
        check_deadline(table, grant)


@pytest.mark.parametrize("renew", ["auto", "manual"])
def test_session_ttl_bounds_a_grant(table, renew):
    with open_node(Polled(table, "n1"), session_ttl=300) as node:
        grant = node.acquire("k", ttl=3600, renew=renew)
        for _ in range(2):
            assert node.holder("k").remaining <= 300
            check_deadline(table, grant)
            assert grant.renew(ttl=3600) <= 300


@pytest.mark.suite("variants")
def test_manual_grant_outlasts_the_session_ttl_but_not_its_own(table):
    with open_node(Polled(table, "n1"), session_ttl=scaled(3)) as node:
        before = time.monotonic()
        grant = node.acquire("k", ttl=scaled(6), renew="manual")
        assert grant.lost.wait(LIMIT)
        assert time.monotonic() - before > scaled(5)


@pytest.mark.suite("variants")
def test_run_does_not_count_on_its_lock_beyond_the_session_ttl(stuck):
    stopped = threading.Event()

    def job(task):
        stuck.hang_at = ("renew", b"job")
        wait_until(lambda: task.stop_reason, timeout=2 * LIMIT)
        stopped.set()

    with open_node(stuck, session_ttl=scaled(3)) as node:
        orchestrator = node.orchestrator(lock_only=True)
        orchestrator.task("job")(job)
        orchestrator.schedule("job", "job", scope="singleton", lease=600)
        orchestrator.run_now("job")
        assert stopped.wait(LIMIT)
        stuck.resume.set()


def test_ttl_counts_from_when_the_request_was_sent(table):
    class Slow(Polled):
        def try_acquire(self, key, ttl, timeout):
            token = super().try_acquire(key, ttl, timeout)
            time.sleep(scaled(0.4))
            return token

    with open_node(Slow(table, "n1")) as node:
        grant = node.try_acquire("k", ttl=scaled(10.0), renew="manual")
        assert 0 < grant.remaining <= scaled(9.6)
        grant.release()


@pytest.mark.suite("integration")
def test_grant_that_arrives_after_the_timeout_is_released(table, stuck):
    stuck.hang_at = ("try_acquire", b"k")
    with open_node(stuck, request_timeout=scaled(3.0)) as node:
        with pytest.raises(tenure.UnavailableError, match="lock service timed out"):
            node.try_acquire("k", ttl=600)
        assert stuck.stuck.wait(LIMIT)
        assert table.live(b"k")
        stuck.hang_at = None
        stuck.resume.set()
        wait_until(lambda: not table.live(b"k"))
        node.acquire("k", timeout=LIMIT).release()


@pytest.mark.suite("integration")
def test_hung_release_times_out(stuck):
    with open_node(stuck, request_timeout=scaled(3.0)) as node:
        grant = node.acquire("k")
        stuck.hang_at = ("release", b"k")
        with pytest.raises(tenure.UnavailableError):
            grant.release()
        node.acquire("other").release()
        stuck.resume.set()


def failing_releases(base, table):
    """Returns a service whose releases fail until ``is_back`` is set."""

    class Failing(base):
        is_back, releases = False, 0

        def release(self, key, token, timeout):
            self.releases += 1
            if not self.is_back:
                raise ConnectionError("no route")
            return super().release(key, token, timeout)

    return Failing(table, "n1")


def test_failed_release_is_repeated_after_its_session_has_closed(table):
    service = failing_releases(Fenced, table)
    with open_node(service, service_poll=0.01) as node:
        with node.session("brief", ttl=3600) as session, pytest.raises(tenure.UnavailableError):
            session.acquire("k", ttl=3600).release()
        wait_until(lambda: service.releases > 3)
        service.is_back = True
        wait_until(lambda: not table.live(b"k"))


@pytest.mark.parametrize(("base", "releases"), [(Fenced, 2), (Plain, 1)])
def test_close_repeats_a_failed_release_only_if_it_has_a_token(table, base, releases):
    service = failing_releases(base, table)
    with open_node(service, service_poll=60, session_ttl=3600) as node:
        with pytest.raises(tenure.UnavailableError):
            node.acquire("k", ttl=3600).release()
        service.is_back = True
    wait_until(lambda: service.releases == releases and bool(table.live(b"k")) == (base is Plain))


def hang_in_release(node, stuck):
    stuck.hang_at = ("release", b"hung")
    node.acquire("hung", ttl=600)._release_later()


@pytest.mark.suite("integration")
def test_close_does_not_wait_for_a_hung_call(stuck):
    node = tenure.Node(lock_service=stuck, request_timeout=LIMIT)
    grant = node.acquire("k")
    hang_in_release(node, stuck)
    with pytest.raises(tenure.OperationTimeout):
        node.close(timeout=0.2)
    assert not grant.held
    stuck.resume.set()


def test_close_that_times_out_still_cleans_up(stuck):
    def listener(event):
        pass

    node = open_node(stuck)
    node.on_event(listener)
    subscribed = weakref.ref(listener)
    del listener
    grant = node.acquire("k", ttl=600)
    hang_in_release(node, stuck)
    with pytest.raises(tenure.OperationTimeout, match="closing the sessions"):
        node.close(timeout=0.2)
    assert grant.lost.wait(LIMIT)
    wait_until(lambda: subscribed() is None, "the node drops its listener")


@pytest.mark.parametrize(
    ("feature", "call"),
    [
        ("shared locks", lambda n: n.try_acquire("k", mode="shared")),
        ("semaphores", lambda n: n.try_acquire("k", mode="semaphore", limit=2)),
        ("lock_delay", lambda n: n.try_acquire("k", lock_delay=1)),
        ("metadata", lambda n: n.try_acquire("k", metadata=b"x")),
        ("acquire_all", lambda n: n.acquire_all(["k", "l"])),
        ("force_release", lambda n: n.force_release("k")),
        ("locks", lambda n: n.locks()),
    ],
)
def test_unsupported_feature_is_named_in_the_error(table, feature, call):
    with open_node(Fenced(table, "n1")) as node:
        with pytest.raises(tenure.errors.UnsupportedError, match=f"^{feature}: ") as caught:
            call(node)
        assert not caught.value.retriable
        assert node.holder("k") is None


def test_grant_is_lost_at_its_ttl_if_the_service_cannot_renew(table):
    with open_node(Plain(table, "n1")) as node:
        grant = node.try_acquire("long", ttl=600)
        with pytest.raises(tenure.errors.UnsupportedError, match=r"^renew: "):
            grant.renew()
        grant.release()
        assert node.acquire("short", ttl=0.5, timeout=LIMIT).lost.wait(LIMIT)
        assert node.status()["unsafe_options"] == [
            "lock_service: no fencing, tokens come from a process-local counter",
            "lock_service: no renewals, a grant expires after its TTL",
            "lock_service: holder queries may be stale",
        ]
        assert node.status()["last_token"] == 0


def test_gate_on_an_unfenced_service_requires_opt_in(table):
    with open_node(Plain(table, "n1")) as node:
        gate = node.gate()
        with pytest.raises(tenure.errors.UnsupportedError, match="service_unfenced_gates"):
            gate.hold("lease")
    with open_node(Plain(table, "n1"), service_unfenced_gates=True) as node:
        gate = node.gate()
        gate.hold("lease")
        wait_until(gate.check)
        assert "service_unfenced_gates=true" in node.status()["unsafe_options"]


@pytest.mark.parametrize(
    ("failure", "expected", "message"),
    [
        (ConnectionError("no route"), tenure.UnavailableError, "no route"),
        (TimeoutError("slow"), tenure.UnavailableError, "slow"),
        (KeyError("k"), tenure.errors.LockServiceError, "KeyError"),
        (SystemExit(3), tenure.errors.LockServiceError, "SystemExit"),
        (NotImplementedError(), tenure.errors.UnsupportedError, "try_acquire"),
        (tenure.errors.LimitError("too many"), tenure.errors.LimitError, "too many"),
    ],
)
def test_service_exception_reaches_the_caller(table, failure, expected, message):
    class Failing(Polled):
        def try_acquire(self, key, ttl, timeout):
            raise failure

    with (
        open_node(Failing(table, "n1")) as node,
        pytest.raises(expected, match=message),
    ):
        node.try_acquire("k")


@pytest.mark.parametrize("token", [True, -1, "7", 1 << 63, 0])
def test_invalid_token_is_rejected(table, token):
    class Wrong(Polled):
        def try_acquire(self, key, ttl, timeout):
            return token

    with open_node(Wrong(table, "n1")) as node:
        with pytest.raises(tenure.errors.LockServiceError):
            node.try_acquire("k")
        with pytest.raises(tenure.errors.LockServiceError):
            node.acquire("k", timeout=LIMIT)


def test_non_increasing_token_is_rejected(table):
    class Backwards(Polled):
        def try_acquire(self, key, ttl, timeout):
            return 100 - super().try_acquire(key, ttl, timeout)

        def release(self, key, token, timeout):
            return super().release(key, 100 - token, timeout)

    with open_node(Backwards(table, "n1")) as node:
        node.try_acquire("k").release()
        with pytest.raises(tenure.errors.LockServiceError, match="previous token was 99"):
            node.try_acquire("k")


def test_waiter_survives_transient_errors(table):
    class Flaky(Polled):
        def __init__(self, *args):
            super().__init__(*args)
            self.failures_left = 3

        def try_acquire(self, key, ttl, timeout):
            self.failures_left -= 1
            if self.failures_left >= 0:
                raise ConnectionError("not now")
            return super().try_acquire(key, ttl, timeout)

    service = Flaky(table, "n1")
    with open_node(service, service_poll=0.01) as node:
        node.acquire("k", timeout=LIMIT).release()
        service.failures_left = 1 << 60
        # Either error is valid: the engine may report the outage before the caller's timeout.
        with pytest.raises((tenure.UnavailableError, tenure.OperationTimeout)):
            node.acquire("k", timeout=0.2)


def test_node_id_comes_from_the_service(table, tmp_path):
    service = Fenced(table, "n1")
    with open_node(service) as node:
        assert node.node_id == "n1"
    with pytest.raises(tenure.InvalidArgumentError, match=r"^node_id: "):
        tenure.Node(lock_service=service, node_id="n2")
    with pytest.raises(tenure.InvalidArgumentError, match=r"^data_dir: "):
        tenure.Node(lock_service=service, data_dir=tmp_path)
    with pytest.raises(tenure.InvalidArgumentError, match=r"^node_id: "):
        tenure.Node(lock_service=Fenced(table, "not a name"))
    with pytest.raises(TypeError, match=r"has no node_id, try_acquire"):
        tenure.Node(lock_service=object())


def test_capability_without_its_method_is_rejected(table):
    class Claims(Plain):
        capabilities = tenure.plug.Capabilities(renew=True)

    with pytest.raises(TypeError, match="has no method renew"):
        tenure.Node(lock_service=Claims(table, "n1"))


def test_ttl_is_rounded_up_to_the_service_granularity(table):
    class Coarse(Polled):
        capabilities = tenure.plug.Capabilities(
            fencing=True, renew=True, ttl_granularity=1.0, ttl_min=2.0, ttl_max=60.0
        )

        def try_acquire(self, key, ttl, timeout):
            requested.append(ttl)
            return super().try_acquire(key, ttl, timeout)

    requested = []
    with open_node(Coarse(table, "n1")) as node:
        grant = node.acquire("k", ttl=0.5, renew="manual")
        assert requested[0] >= 2
        assert grant.remaining <= 0.5
        with pytest.raises(tenure.InvalidArgumentError, match=r"^ttl: "):
            node.try_acquire("l", ttl=61)


async def test_asyncio_api_works_with_a_lock_service(table):
    async with (
        aio.Node(lock_service=Fenced(table, "n1")) as node,
        aio.Node(lock_service=Fenced(table, "n2")) as other,
    ):
        async with node.lock("k") as grant:
            assert await other.try_acquire("k") is None
            assert (await other.holder("k")).token == grant.token
        async with other.lock("k", timeout=LIMIT) as later:
            assert later.token > grant.token


HANGING = """
import sys, threading, time
import tenure
from locktable import Table, Fenced

class Hangs(Fenced):
    def renew(self, key, token, ttl, timeout):
        responds.wait()
        return super().renew(key, token, ttl, timeout)
    def release(self, key, token, timeout):
        responds.wait()
        return super().release(key, token, timeout)

# After a stall, the node renews the grant before it returns it, so that renewal must not hang.
responds = threading.Event()
responds.set()
node = tenure.Node(lock_service=Hangs(Table(), "n1"), request_timeout=600)
grant = node.acquire("k", ttl=0.5)
responds.clear()
time.sleep(0.3)
print("exiting", flush=True)
"""


def test_interpreter_exits_with_a_call_in_progress(program, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", SUPPORT)
    result = program(textwrap.dedent(HANGING))
    assert result.returncode == 0, result.stderr
    assert result.stdout == "exiting\n"


LEFT_OPEN = """
import contextlib, threading, tenure
from locktable import Table, Fenced
table = Table()

class Noisy(Fenced):
    def release(self, key, token, timeout):
        released = super().release(key, token, timeout)
        print("released", released, flush=True)
        return released

node = tenure.Node(lock_service=Noisy(table, "n1"))
grant, is_inside = node.acquire("k", ttl=600), threading.Event()

def work():
    with contextlib.suppress(tenure.NotHolderError), grant:
        is_inside.set()
        grant.lost.wait()

threading.Thread(target=work, daemon=True).start()
is_inside.wait()
"""


def test_node_left_open_at_exit_releases_its_locks(program, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", SUPPORT)
    result = program(textwrap.dedent(LEFT_OPEN))
    assert result.returncode == 0, result.stderr
    assert result.stdout == "released True\n"


FORK = """
import os, sys
import tenure
from locktable import Table, Fenced
node = tenure.Node(lock_service=Fenced(Table(), "n1"))
grant = node.acquire("k")
child = os.fork()
if child == 0:
    try:
        node.try_acquire("l")
        os._exit(1)
    except tenure.ForkedError:
        del node, grant
        os._exit(0)
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
assert grant.held
node.close()
print("done")
"""


def test_forked_child_cannot_use_or_release_the_parents_locks(program, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", SUPPORT)
    result = program(textwrap.dedent(FORK))
    assert result.returncode == 0, result.stderr
    assert result.stdout == "done\n"


@pytest.fixture(
    params=[
        pytest.param(language, marks=pytest.mark.suite("integration")) for language in ("c", "c++")
    ],
)
def plugin(request, tmp_path_factory):
    """A copy for one test, because the services of an earlier test may not be freed yet."""
    return compiled(request.param, tmp_path_factory)


def test_native_service_error_reaches_the_caller(plugin):
    service = NativeService(plugin, "n1")
    with pytest.raises(tenure.errors.LimitError, match="the table is full"):
        service.try_acquire(b"fails", 5.0, 1.0)
    with pytest.raises(
        tenure.errors.LockServiceError, match=r"unknown status 12345|thrown by the service"
    ):
        service.try_acquire(b"wrong", 5.0, 1.0)
    assert service.status()["engine"] == "lock_service"
    assert service.status()["unsafe_options"] == []
    service.close()


def test_native_service_is_destroyed_exactly_once(plugin):
    before = plugin.plugin_live()
    service = NativeService(plugin, "n1")
    token = service.try_acquire(b"k", 60.0, 1.0)
    assert plugin.plugin_live() == before + 1
    assert service.release(b"k", token, 1.0)
    service.close()
    wait_until(lambda: plugin.plugin_live() == before)
    other = NativeService(plugin, "n2")
    assert other.try_acquire(b"k", 60.0, 1.0) > token
    other.close()
    with pytest.raises(tenure.InvalidArgumentError):
        NativeService(plugin, "not a name")
    wait_until(lambda: plugin.plugin_live() == before)


def test_four_method_lock_reports_its_unsafe_options(plugin):
    if not hasattr(plugin, "plugin_open_distributed"):
        pytest.skip("only the C++ header has the four-method adapter")
    service = NativeService(plugin, "n1", "plugin_open_distributed")
    assert [option.partition(",")[0] for option in service.status()["unsafe_options"]] == [
        "lock_service: no fencing",
        "lock_service: no renewals",
        "lock_service: holder queries may be stale",
    ]
    service.close()


def test_service_that_does_not_respond_is_not_reported_as_busy(stuck):
    stuck.hang_at = ("try_acquire", b"k")
    with open_node(stuck) as node:
        for _ in range(2):
            with pytest.raises(tenure.UnavailableError):
                node.lock("k").acquire(timeout=0.1)
        stuck.resume.set()
