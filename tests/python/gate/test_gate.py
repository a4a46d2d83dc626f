"""The write gate: heartbeats, held leases, expiry, epochs, drains and modes."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import os
import signal
import textwrap
import threading
import time

import pytest

import tenure
import tenure.aio
from waiting import LIMIT, wait_until, wait_until_async


@pytest.fixture
def gate(node):
    with node.gate("writes") as gate:
        yield gate


def send_heartbeat(gate, epoch=1, ttl=60.0):
    return gate.heartbeat(epoch, ttl=ttl, nonce=gate.next_nonce())


def test_gate_is_closed_until_it_is_granted_a_lease(gate):
    assert (gate.name, gate.mode, gate.check()) == ("writes", "block-write", False)
    with pytest.raises(tenure.DeniedError) as denied, gate.write():
        pytest.fail("the block ran without a lease")
    assert denied.value.reason == "never_granted"
    with pytest.raises(tenure.DeniedError):
        gate.require()
    reply = send_heartbeat(gate, epoch=7)
    assert reply.epoch == 7
    assert 0 < reply.remaining <= 60
    assert gate.check()
    assert gate.require() == 7
    with gate.write() as permit:
        assert permit.epoch == 7
        assert permit.precommit() is tenure.Verdict.HELD
    renewed = gate.heartbeat(7, ttl=60.0, nonce=reply.next_nonce)
    assert renewed.epoch == 7


def test_renewal_does_not_undo_a_rejected_precommit(gate):
    def start_write():
        with contextlib.suppress(tenure.DeniedError):
            send_heartbeat(gate, ttl=0.2)
            return gate.enter()

    permit = wait_until(start_write)
    wait_until(lambda: not permit.precommit())
    send_heartbeat(gate)
    assert gate.check()
    assert not permit.precommit()
    assert not permit.finish()


def test_write_that_outlasts_its_lease_is_uncertain(node, gate):
    kinds = []
    node.on_event(lambda event: kinds.append(event.kind))

    def start_two_writes():
        # The lease may expire before it is accepted, or before both writes are admitted.
        with contextlib.suppress(tenure.DeniedError):
            send_heartbeat(gate, ttl=0.2)
            return gate.enter(), gate.write()

    late, write = wait_until(start_two_writes)
    with pytest.raises(tenure.UncertainError) as uncertain, write as permit:
        # Until the lease has ended, a late refresh can open the gate again.
        wait_until(lambda: "gate_overrun" in kinds)
        wait_until(lambda: not gate.check())
        wait_until(lambda: permit.precommit() is tenure.Verdict.UNCERTAIN)
    assert uncertain.value.token == 1
    assert late.finish() is tenure.Verdict.UNCERTAIN
    with pytest.raises(tenure.MisuseError):
        late.finish()
    with pytest.raises(tenure.DeniedError) as denied:
        gate.enter()
    assert denied.value.reason == "expired"


def test_only_the_held_verdict_is_truthy():
    assert tenure.Verdict.HELD
    assert not tenure.Verdict.UNCERTAIN
    assert len({tenure.Verdict.HELD, tenure.Verdict.UNCERTAIN}) == 2


def test_exception_in_a_write_block_takes_precedence_over_the_verdict(gate):
    send_heartbeat(gate)
    with pytest.raises(KeyError), gate.write():
        gate.observe(2, "n2")
        assert not gate.check()
        raise KeyError
    assert gate.status()["in_flight"] == 0


def test_heartbeat_ttl_counts_from_when_its_nonce_was_issued(gate):
    nonce = gate.next_nonce()
    time.sleep(0.15)  # Longer than the TTL below.
    for echoed, cause in [(None, "no nonce"), (12345, "unknown"), (nonce, "TTL has elapsed")]:
        with pytest.raises(tenure.DeniedError, match=f"{cause}.*next_nonce"):
            gate.heartbeat(1, ttl=0.1, nonce=echoed)
    with pytest.raises(tenure.DeniedError) as denied:
        gate.enter()
    assert denied.value.reason == "heartbeat_rejected"
    send_heartbeat(gate)
    assert gate.check()


def test_epochs_never_decrease(gate):
    send_heartbeat(gate, epoch=5)
    with pytest.raises(tenure.FencedError) as fenced:
        send_heartbeat(gate, epoch=4)
    assert fenced.value.token == 5
    gate.check_epoch(5)
    with pytest.raises(tenure.FencedError):
        gate.check_epoch(4)
    with gate.write() as permit:
        gate.observe(6, "n2")
        assert not gate.check()
        assert permit.finish() is tenure.Verdict.UNCERTAIN
    with pytest.raises(tenure.DeniedError) as denied:
        gate.enter()
    assert denied.value.reason == "superseded"
    with pytest.raises(tenure.FencedError):
        send_heartbeat(gate, epoch=5)
    with pytest.raises(tenure.InvalidArgumentError):
        send_heartbeat(gate, epoch=2**41)


def test_drain_waits_for_writes_in_flight(gate):
    send_heartbeat(gate)
    permit = gate.enter()
    with pytest.raises(tenure.OperationTimeout):
        gate.drain(timeout=0.1)
    with pytest.raises(tenure.DeniedError) as denied:
        gate.enter()
    assert denied.value.reason == "draining"
    finished = []

    def finish():
        finished.append((time.monotonic(), permit.finish()))

    thread = threading.Timer(0.1, finish)
    thread.start()
    gate.drain(timeout=LIMIT)
    drained = time.monotonic()
    thread.join()
    assert finished[0][1] is tenure.Verdict.HELD
    assert finished[0][0] <= drained
    assert not gate.check()


def test_drain_can_be_cancelled(gate):
    send_heartbeat(gate)
    permit = gate.enter()
    with pytest.raises(tenure.OperationTimeout):
        gate.drain(timeout=0)
    gate.cancel_drain()
    assert gate.check()
    permit.leave()
    with pytest.raises(tenure.MisuseError):
        gate.cancel_drain()


def test_grace_waits_for_earlier_writes_and_admits_new_ones(gate):
    send_heartbeat(gate)
    permit = gate.enter()
    with pytest.raises(tenure.OperationTimeout):
        gate.grace(timeout=0.05)
    assert gate.enter().finish() is tenure.Verdict.HELD
    finished = []

    def finish():
        finished.append(time.monotonic())
        permit.finish()

    thread = threading.Timer(0.1, finish)
    thread.start()
    gate.grace(timeout=LIMIT)
    waited = time.monotonic()
    thread.join()
    assert finished[0] <= waited
    gate.mode = "log-only"
    with pytest.raises(tenure.errors.UnsafeError, match="block-write"):
        gate.grace()


def test_held_lease_opens_the_gate_and_resign_hands_it_over(node):
    events = []
    node.on_event(events.append)
    gate = node.gate("primary")
    gate.hold("master")
    wait_until(gate.check)
    assert gate.require() == node.holder("master").token
    other = node.session("n2")
    waiter = threading.Thread(target=lambda: grants.append(other.acquire("master", timeout=LIMIT)))
    grants: list[tenure.Grant] = []
    waiter.start()
    wait_until(lambda: node.holder("master").waiters == 1)
    epoch = gate.require()
    gate.resign(timeout=LIMIT)
    waiter.join(LIMIT)
    assert grants[0].token > epoch
    assert not gate.check()
    wait_until(lambda: [e for e in events if e.kind == "gate_drained"])
    kinds = [e.kind for e in events if e.gate == "primary"]
    assert kinds[0] == "gate_granted"
    with pytest.raises(tenure.MisuseError):
        gate.resign()
    grants[0].release()
    gate.close()


def test_lost_lease_closes_the_gate(node):
    with node.gate("primary") as gate:
        gate.hold("master")
        wait_until(gate.check)
        first = gate.require()
        assert node.force_release("master", delay=0.3)
        wait_until(lambda: gate.status()["losses"] == 1)
        wait_until(gate.check)
        assert gate.require() > first, "the gate campaigns again"


def test_mode_can_change_at_run_time(gate):
    gate.mode = "log-only"
    with gate.write():
        assert gate.mode == "log-only"
    gate.mode = "disabled"
    with gate.write():
        assert gate.mode == "disabled"
    gate.mode = "block-write"
    with pytest.raises(tenure.DeniedError):
        gate.enter()
    with pytest.raises(tenure.InvalidArgumentError, match="mode"):
        gate.mode = "blok"
    assert gate.mode == "block-write"


def test_write_classes(gate):
    with gate.write("replication"):
        pass
    with pytest.raises(tenure.DeniedError):
        gate.write("deferrable")
    with pytest.raises(tenure.InvalidArgumentError, match="write_class"):
        gate.write("admin")


def test_reset_closes_the_gate_and_keeps_the_highest_epoch(gate):
    send_heartbeat(gate, epoch=3)
    gate.reset()
    assert not gate.check()
    with pytest.raises(tenure.FencedError):
        send_heartbeat(gate, epoch=2)
    send_heartbeat(gate, epoch=4)


def test_close_is_permanent(node):
    gate = node.gate("g")
    with pytest.raises(tenure.errors.ExistsError):
        node.gate("g")
    send_heartbeat(gate)
    gate.close()
    gate.close()
    assert not gate.check()
    with pytest.raises(tenure.ClosedError):
        gate.enter()
    with node.gate("g") as reopened:
        assert not reopened.check()


def test_closing_the_node_closes_its_gates():
    node = tenure.Node(gate_refresh_window=10.0)
    gate = node.gate()
    send_heartbeat(gate)
    permit = gate.enter()
    node.close()
    assert not gate.check()
    assert permit.finish() is tenure.Verdict.UNCERTAIN


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"mode": "blok"}, tenure.InvalidArgumentError),
        ({"refresh_window": 0}, tenure.InvalidArgumentError),
        ({"refresh_window": float("nan")}, tenure.InvalidArgumentError),
        ({"refresh_windwo": 1}, tenure.errors.UnknownOptionError),
        ({"session_ttl": 1}, tenure.errors.UnknownOptionError),
        ({"name": ""}, tenure.InvalidArgumentError),
        ({"name": "\udc80"}, tenure.InvalidArgumentError),
    ],
)
def test_bad_options(node, options, error):
    with pytest.raises(error):
        node.gate(**options)
    assert node.status()["gates"] == []


@pytest.mark.parametrize(
    ("ttl", "error"),
    [
        (0, tenure.InvalidArgumentError),
        (-1, tenure.InvalidArgumentError),
        (float("nan"), tenure.InvalidArgumentError),
        ("1", TypeError),
    ],
)
def test_bad_heartbeats(gate, ttl, error):
    with pytest.raises(error):
        gate.heartbeat(1, ttl=ttl, nonce=gate.next_nonce())
    with pytest.raises(OverflowError):
        gate.heartbeat(-1, ttl=5, nonce=gate.next_nonce())
    assert not gate.check()


def test_permits_are_counted_on_every_thread(gate):
    send_heartbeat(gate, ttl=60)
    permits = []

    def enter():
        permits.extend(gate.enter() for _ in range(50))

    threads = [threading.Thread(target=enter) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert gate.status()["in_flight"] == 400
    assert all(p.finish() is tenure.Verdict.HELD for p in permits), "finished on another thread"
    assert gate.status()["in_flight"] == 0
    gate.enter()
    assert gate.status()["in_flight"] == 0, "a garbage-collected permit is released"


async def test_asyncio_gate():
    async with (
        tenure.aio.Node(node_id="n1", gate_refresh_window=10.0) as node,
        await node.gate("w") as gate,
    ):
        assert not gate.check()
        await gate.heartbeat(2, ttl=60.0, nonce=gate.next_nonce())
        with gate.write() as permit:
            await asyncio.sleep(0)
            assert permit.epoch == 2
        permit = gate.enter()
        grace = asyncio.create_task(gate.grace(timeout=LIMIT))
        await asyncio.sleep(0.02)
        assert not grace.done()
        assert gate.check()
        permit.leave()
        await grace
        permit = gate.enter()
        drain = asyncio.create_task(gate.drain(timeout=LIMIT))
        await asyncio.sleep(0.02)
        assert not drain.done()
        permit.leave()
        await drain
        assert gate.status()["epoch"] == 2


async def test_asyncio_lease_handover():
    async with (
        tenure.aio.Node(node_id="n1", gate_refresh_window=10.0) as node,
        await node.gate("w") as gate,
    ):
        await gate.hold("primary")
        await wait_until_async(gate.check)
        with pytest.raises(tenure.NotFoundError):
            await gate.resign_to("n3")
        assert gate.check()
        sessions = [await node.session(name) for name in ("n2", "n3")]
        waiting = []
        for position, session in enumerate(sessions, 1):
            waiting.append(asyncio.create_task(session.acquire("primary", timeout=LIMIT)))
            await wait_until_async(lambda n=position: node._sync.holder("primary").waiters == n)
        epoch = gate.status()["epoch"]
        await gate.resign_to("n3", timeout=LIMIT)
        grant = await waiting[1]
        assert grant.token > epoch
        assert not waiting[0].done()
        assert not gate.check()
        await grant.release()
        await (await waiting[0]).release()


@pytest.mark.parametrize(
    ("on_expiry", "in_flight", "aborted"),
    [
        ("abort", True, True),
        ("abort", False, False),
        ("abort-always", False, True),
        ("none", True, False),
    ],
)
def test_on_expiry_controls_whether_the_process_aborts(program, on_expiry, in_flight, aborted):
    result = program(
        textwrap.dedent(f"""
        import faulthandler, time, tenure
        # Dumping the stacks of running threads can itself crash, which would mask the SIGABRT.
        faulthandler.disable()
        with tenure.Node() as node:
            gate = node.gate("writes", on_expiry={on_expiry!r}, refresh_window=10)
            # Retry if the lease expires before it is accepted or before the write is admitted.
            while True:
                try:
                    gate.heartbeat(1, ttl=0.2, nonce=gate.next_nonce())
                    permit = gate.enter() if {in_flight} else None
                    break
                except tenure.DeniedError:
                    pass
            while gate.status()["remaining_ms"] or gate.status()["losses"] == 0:
                time.sleep(0.01)
            if {aborted}:
                time.sleep(60)
    """)
    )
    assert result.returncode == (-signal.SIGABRT if aborted else 0), result.stderr


def test_gate_closes_when_the_host_stops_pinging_the_watchdog(node):
    gate = node.gate("writes", watchdog_timeout_ms=200)

    def renewed():
        # On a busy machine the watchdog may time out between the ping and the heartbeat.
        gate.ping_watchdog()
        with contextlib.suppress(tenure.DeniedError):
            return send_heartbeat(gate)

    wait_until(renewed)
    wait_until(lambda: not gate.check())
    with pytest.raises(tenure.DeniedError) as denied:
        gate.enter()
    assert denied.value.reason == "watchdog_expired"
    with pytest.raises(tenure.DeniedError, match="watchdog"):
        send_heartbeat(gate)
    wait_until(renewed)


@pytest.mark.suite("integration")
def test_restored_vm_needs_a_higher_epoch(tmp_path):
    generation = tmp_path / "vmgenid"
    generation.write_bytes(b"one")
    with (
        tenure.Node(vmgenid_path=generation, gate_refresh_window=10.0) as node,
        node.gate("writes") as gate,
    ):
        gate.heartbeat(4, ttl=60.0, nonce=gate.next_nonce())
        # Overwrite in place: a truncated file would count as another generation.
        with generation.open("r+b") as file:
            file.write(b"two")
        wait_until(lambda: not gate.check())
        assert gate.status()["reason"] == "restored"
        assert node.status()["clock"]["restores"] == 1
        with pytest.raises(tenure.DeniedError, match="retired this epoch"):
            send_heartbeat(gate, epoch=4)
        gate.heartbeat(5, ttl=60.0, nonce=gate.next_nonce())


def test_status_says_whether_clones_are_detected(tmp_path):
    generation = tmp_path / "vmgenid"
    with tenure.Node(vmgenid_path=generation) as node:
        assert node.status()["clock"]["detects_clones"] is False
        generation.write_bytes(b"one")
        wait_until(lambda: node.status()["clock"]["detects_clones"])
        generation.unlink()
        wait_until(lambda: not node.status()["clock"]["detects_clones"])
        assert node.status()["clock"]["restores"] == 0


class Device:
    """A FIFO that stands for a watchdog device. Without its reader, it cannot be opened."""

    def __init__(self, path):
        os.mkfifo(path)
        self.path, self.fed, self.reader = str(path), bytearray(), None

    def attach(self):
        self.reader = os.open(self.path, os.O_RDONLY | os.O_NONBLOCK)

    def detach(self):
        if self.reader is not None:
            os.close(self.reader)
        self.reader = None

    def is_armed(self):
        """Returns whether any process has the device open."""
        try:
            while data := os.read(self.reader, 65536):
                self.fed.extend(data)
        except BlockingIOError:
            return True
        return False

    def gate(self, node, name="writes"):
        return node.gate(name, watchdog_device=self.path, refresh_window=10.0)


@pytest.fixture
def device(tmp_path):
    device = Device(tmp_path / "watchdog")
    device.attach()
    yield device
    device.detach()


@pytest.mark.suite("integration")
def test_watchdog_device_is_armed_before_the_first_write_and_disarmed_despite_a_fork(node, device):
    with device.gate(node) as gate:
        assert not device.is_armed()
        gate.heartbeat(1, ttl=60.0, nonce=gate.next_nonce())
        assert device.is_armed()
        wait_until(lambda: device.is_armed() and len(device.fed) >= 2)
        assert set(device.fed) == {0}
        child = os.fork()
        if child == 0:
            time.sleep(2 * LIMIT)
            os._exit(0)
        try:
            gate.drain()
            wait_until(lambda: not device.is_armed())
            assert device.fed.endswith(b"V")
        finally:
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)


def test_gates_share_a_watchdog_device_until_the_last_has_drained(node, device):
    with device.gate(node, "a") as first, device.gate(node, "b") as second:
        for gate in (first, second):
            gate.heartbeat(1, ttl=60.0, nonce=gate.next_nonce())
        first.drain()
        assert device.is_armed()
        assert b"V" not in device.fed
        second.drain()
        wait_until(lambda: not device.is_armed())
        assert device.fed.endswith(b"V")


def test_gate_admits_no_write_without_its_watchdog_device(node, device, tmp_path):
    with pytest.raises(tenure.Error, match=r"missing as gate\.watchdog_device"):
        node.gate("writes", watchdog_device=str(tmp_path / "missing"))
    device.detach()
    with device.gate(node) as gate:
        with pytest.raises(tenure.Error, match=r"watchdog as gate\.watchdog_device"):
            gate.heartbeat(1, ttl=60.0, nonce=gate.next_nonce())
        assert not gate.check()
        device.attach()
        gate.heartbeat(1, ttl=60.0, nonce=gate.next_nonce())
        assert gate.check()
        device.detach()
        wait_until(lambda: not gate.check())


def test_gate_without_its_watchdog_device_leaves_the_lease_to_another(node, device):
    device.detach()
    with device.gate(node) as unprotected, node.gate("other") as other:
        unprotected.hold("primary")
        wait_until(lambda: node.status()["last_token"])
        other.hold("primary")
        assert other.wait(timeout=LIMIT)
        assert unprotected.status()["grants"] == 0


def test_polling_a_closed_gate_logs_no_warning(caplog):
    caplog.set_level(logging.INFO, "tenure")
    with tenure.Node(node_id="n1") as node, node.gate("polled") as gate:
        send_heartbeat(gate)
        gate.drain()
        with pytest.raises(tenure.DeniedError):
            gate.enter()
        (record,) = wait_until(
            lambda: [r for r in caplog.records if "permits denied (draining)" in r.getMessage()]
        )
    assert record.levelno == logging.INFO


def test_step_down_events_arrive_in_order(node):
    kinds = []
    node.on_event(lambda event: kinds.append(event.kind))
    with node.gate("writes") as gate:
        epochs = itertools.count(1)

        def expires_with_a_warning():
            kinds.clear()
            try:
                send_heartbeat(gate, next(epochs), ttl=0.5)
            except tenure.DeniedError:
                return False
            wait_until(lambda: "gate_drained" in kinds)
            # The warning is skipped if the background thread stalls for the last fifth of the TTL.
            if kinds == ["gate_granted", "gate_lost", "gate_drained"]:
                return False
            assert kinds == ["gate_granted", "gate_at_risk", "gate_lost", "gate_drained"]
            return True

        wait_until(expires_with_a_warning)
        kinds.clear()
        send_heartbeat(gate, next(epochs))
        gate.drain()
        wait_until(lambda: "gate_drained" in kinds)
        assert kinds == ["gate_granted", "gate_stepping_down", "gate_drained"]
