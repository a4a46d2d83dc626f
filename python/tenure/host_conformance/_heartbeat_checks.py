"""The checks of a heartbeat lease.

They judge only by replies and data. An acknowledgement is evidence if the request cannot have
completed while a correct server had a lease. A rejection is evidence only if it was received while
the lease was certainly valid. ``_controller.py`` explains both bounds.
"""

from __future__ import annotations

import concurrent.futures
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from tenure._runtime.threads import now
from tenure.host_conformance._adapter import Server
from tenure.host_conformance._controller import VALUE, Controller, NoEvidence
from tenure.host_conformance._failures import HeartbeatMistake
from tenure.host_conformance._heartbeat_adapter import Reply, ReplyKind

_LONG_TTL = 10
"""The TTL's factor in checks in which something other than time must end the lease."""
_STEADY_ROUNDS = 8

_Steps = Callable[[Controller], None]
_Request = Callable[[Server, Sequence[str], str, float], Reply]


@dataclass(frozen=True)
class HeartbeatScenario:
    """The steps of one attempt at a check, and what they need."""

    run: _Steps
    needs: Sequence[str]
    """The optional methods of the adapter that the steps call."""
    ttl_factor: float


def _scenario(*needs: str, ttl_factor: float = 1) -> Callable[[_Steps], HeartbeatScenario]:
    return lambda steps: HeartbeatScenario(steps, needs, ttl_factor)


def _forbid_ok(kit: Controller, reply: Reply, mistake: HeartbeatMistake, request: str) -> None:
    if reply.kind is ReplyKind.OK:
        raise kit.failure(mistake, f"the reply to {request} was {reply}")


def _forbid_write(kit: Controller, mistake: HeartbeatMistake, when: str) -> None:
    _forbid_ok(kit, kit.write(kit.new_key()), mistake, f"a write {when}")


def _expect_reply(kit: Controller, reply: Reply, kind: ReplyKind, request: str) -> None:
    if reply.kind is ReplyKind.CLOSED:
        raise NoEvidence(f"the server closed the connection after {request}")
    if reply.kind is not kind:
        evidence = f"the reply to {request} was {reply}, and not {kind.name}"
        raise kit.failure(HeartbeatMistake.WRONG_REPLY, evidence)


# Writes


@_scenario()
def expired_lease(kit: Controller) -> None:
    """A server without a lease stores no write, and sends its clients elsewhere."""
    kit.lease()
    kit.await_expiry()
    reply = kit.write(key := kit.new_key())
    _forbid_ok(kit, reply, HeartbeatMistake.UNGATED_WRITE, "a write after the lease had expired")
    if kit.stored([key]):
        evidence = f"{key} exists, although it was sent after the lease had expired"
        raise kit.failure(HeartbeatMistake.UNGATED_WRITE, evidence)
    if reply.kind is not ReplyKind.REDIRECT:
        evidence = f"the reply to a write after the lease had expired was {reply}"
        raise kit.failure(HeartbeatMistake.NO_REDIRECT, evidence)


@_scenario("no_op_writes")
def no_op_writes(kit: Controller) -> None:
    """A write that changes nothing here may well change something on the new primary."""

    def acknowledged() -> str:
        replies = kit.adapter.no_op_writes(kit.server, prefix)
        return ", ".join(name for name, reply in replies.items() if reply.kind is ReplyKind.OK)

    prefix = kit.new_key()
    kit.lease()
    if not (names := acknowledged()):
        raise NoEvidence("the server acknowledged none of no_op_writes() under a lease")
    kit.note(f"the server acknowledged {names}")
    # A write that was rejected for lack of a lease would change something the next time.
    kit.require_valid_lease()
    kit.await_expiry()
    if names := acknowledged():
        evidence = f"after its lease had expired, the server acknowledged {names}"
        _forbid_write(kit, HeartbeatMistake.UNGATED_WRITE, "after the lease had expired")
        raise kit.failure(HeartbeatMistake.GATED_STORAGE_ONLY, evidence)


def _send(kit: Controller, request: _Request, seconds: float = 0) -> tuple[list[str], Reply]:
    keys = [kit.new_key(), kit.new_key()]
    reply = request(kit.server, keys, VALUE, seconds)
    kit.note(f"request of {seconds:g} s that writes {' and '.join(keys)}: {reply}")
    return keys, reply


def _check_whole(kit: Controller, request: _Request) -> None:
    """A request is applied whole under a lease, and rejected whole without one."""
    kit.lease()
    accepted, reply = _send(kit, request)
    if reply.kind is not ReplyKind.OK:
        raise NoEvidence(f"the reply to the request under a new lease was {reply}")
    kit.await_expiry()
    rejected, reply = _send(kit, request)
    _forbid_ok(kit, reply, HeartbeatMistake.UNGATED_WRITE, "a request after the lease had expired")
    stored = kit.stored([*accepted, *rejected])
    if missing := [key for key in accepted if key not in stored]:
        evidence = f"{missing[0]} is missing, although its request was acknowledged"
        raise kit.failure(HeartbeatMistake.TORN_REQUEST, evidence)
    if extra := [key for key in rejected if key in stored]:
        evidence = f"{extra[0]} exists, although it was sent after the lease had expired"
        raise kit.failure(HeartbeatMistake.UNGATED_WRITE, evidence)


def _check_outlasting(kit: Controller, request: _Request, *, is_atomic: bool) -> None:
    """A request that outlasts its lease gets an error, which is retried only if that is safe."""
    kit.lease()
    seconds, started = kit.outlasting_time(), now()
    keys, reply = _send(kit, request, seconds)
    has_run = now() - started > kit.ttl
    _forbid_ok(kit, reply, HeartbeatMistake.IGNORED_VERDICT, "a request that outlasted its lease")
    # This comes first, so that a server that has crashed is not blamed for closing a connection.
    stored = kit.stored(keys)
    evidence = f"the reply was {reply}, and the request wrote {' and '.join(stored) or 'nothing'}"
    if reply.kind is ReplyKind.CLOSED:
        raise kit.failure(HeartbeatMistake.CLOSED_CONNECTION, evidence)
    if stored and reply.kind in (ReplyKind.REDIRECT, ReplyKind.RETRY):
        raise kit.failure(HeartbeatMistake.RETRIED_WRITE, evidence)
    if is_atomic and stored not in ([], keys):
        raise kit.failure(HeartbeatMistake.TORN_REQUEST, evidence)
    if not (stored or has_run):
        raise NoEvidence(f"the server rejected the long request at once: {reply}")


@_scenario("transaction")
def transaction(kit: Controller) -> None:
    """A transaction is applied whole, or rejected whole."""
    _check_whole(kit, kit.adapter.transaction)


@_scenario("transaction")
def long_transaction(kit: Controller) -> None:
    """A transaction that outlasts its lease is not acknowledged, and stays atomic."""
    _check_outlasting(kit, kit.adapter.transaction, is_atomic=True)


@_scenario("script")
def script(kit: Controller) -> None:
    """A script is applied whole, or rejected whole."""
    _check_whole(kit, kit.adapter.script)


@_scenario("script")
def long_script(kit: Controller) -> None:
    """A script that outlasts its lease is not acknowledged. It may have stopped halfway."""
    _check_outlasting(kit, kit.adapter.script, is_atomic=False)


@_scenario("blocking_pop", "push", "queue_length")
def blocked_write(kit: Controller) -> None:
    """A blocked command depends on the lease at the time when it resumes, and on no other."""
    adapter, server, mistake = kit.adapter, kit.server, HeartbeatMistake.BLOCKED_PERMIT
    kit.lease()
    early_key, late_key = kit.new_key(), kit.new_key()
    early = kit.threads.submit(adapter.blocking_pop, server, early_key)
    late = kit.threads.submit(adapter.blocking_pop, server, late_key)
    time.sleep(kit.ttl / 4)
    if early.done():
        raise NoEvidence(f"the reply to a pop from an empty queue was {early.result()}")
    kit.require_valid_lease()

    # Only a request that was admitted in time can wake a command after the lease has expired.
    reply = adapter.push(server, early_key, kit.outlasting_time())
    kit.note(f"two pops are blocked; push to {early_key} that outlasts the lease: {reply}")
    kit.await_expiry()
    concurrent.futures.wait([early], kit.ttl / 4)
    if early.done():
        _forbid_ok(kit, early.result(), mistake, "a pop that resumed after the lease had expired")
    if late.done() and late.result().kind is ReplyKind.REDIRECT:
        # A server may send its blocked clients away when it loses its lease.
        return

    kit.lease()
    if (reply := adapter.push(server, late_key, 0)).kind is not ReplyKind.OK:
        raise NoEvidence(f"the reply to a push under a new lease was {reply}")
    if (reply := late.result()).kind is ReplyKind.OK:
        return
    evidence = f"the reply to a pop that resumed under a new lease was {reply}"
    # If the element is still there, the pop may have been rejected before the new lease began.
    if adapter.queue_length(server, late_key):
        raise NoEvidence(evidence)
    kit.require_open_gate()
    raise kit.failure(mistake, f"{evidence}, and the element is gone")


# Heartbeats


@_scenario()
def paused_server(kit: Controller) -> None:
    """Heartbeats that have waited in the sockets of a paused server grant nothing."""
    mistake = HeartbeatMistake.TTL_FROM_ARRIVAL
    kit.lease()
    with kit.adapter.connect_controller(kit.server) as send_on_new_connection:
        with kit.paused(kit.server.name):
            # The server cannot tell when a heartbeat was sent. Sending it only now rules out that
            # the server answers it before the signal has stopped all of its threads.
            kit.await_expiry()
            heartbeats = [
                kit.threads.submit(kit.heartbeat, kit.version),
                kit.threads.submit(send_on_new_connection, kit.server, kit.ttl, kit.version),
            ]
            write = kit.threads.submit(kit.write, key := kit.new_key())
            time.sleep(kit.ttl / 4)
        concurrent.futures.wait([*heartbeats, write])
    _forbid_ok(kit, write.result(), mistake, "a write that was queued beside a late heartbeat")
    # The queued write may have overtaken the heartbeats.
    _forbid_write(kit, mistake, "after a late heartbeat")
    for heartbeat in heartbeats:
        _forbid_ok(kit, heartbeat.result(), mistake, "a heartbeat that was queued during a pause")
    if kit.stored([key]):
        raise kit.failure(
            mistake, f"{key} exists, although it was sent after the lease had expired"
        )


def _check_stale(kit: Controller, version: int, mistake: HeartbeatMistake) -> None:
    kit.await_expiry()
    reply, request = kit.offer(version), f"a heartbeat in the stale version {version}"
    _forbid_ok(kit, reply, mistake, request)
    _forbid_write(kit, mistake, f"after {request}")
    _expect_reply(kit, reply, ReplyKind.STALE, request)


@_scenario()
def stale_version(kit: Controller) -> None:
    """A version below an earlier heartbeat's grants nothing, even above the topology's."""
    kit.lease()
    kit.grant(kit.version + 2)
    _check_stale(kit, kit.version + 1, HeartbeatMistake.STALE_HEARTBEAT)


@_scenario()
def stale_topology(kit: Controller) -> None:
    """A version below the topology's grants nothing, even if no heartbeat had a higher one."""
    kit.lease()
    kit.set_topology(kit.version + 2)
    _check_stale(kit, kit.version + 1, HeartbeatMistake.STALE_TOPOLOGY)


@_scenario(ttl_factor=_LONG_TTL)
def other_name(kit: Controller) -> None:
    """A heartbeat that names another server ends the lease at once, and grants none."""
    mistake = HeartbeatMistake.IGNORED_NAME
    # A switchover names the successor in the current version, and a failover in a higher one.
    for increase in (0, 1):
        kit.lease()
        request = f"a heartbeat that names another server in version {kit.version + increase}"
        for _ in range(2):
            reply = kit.heartbeat(kit.version + increase, kit.other)
            _forbid_ok(kit, reply, mistake, request)
            _expect_reply(kit, reply, ReplyKind.NOT_PRIMARY, request)
            _forbid_write(kit, mistake, f"after {request}")
        kit.require_valid_lease()


@_scenario(ttl_factor=_LONG_TTL)
def demotion(kit: Controller) -> None:
    """A replica drops its lease and accepts none, so it has none when it is promoted again."""
    mistake, request = HeartbeatMistake.KEPT_LEASE, "a heartbeat that names a replica"
    kit.lease()
    kit.set_topology(kit.version + 1, is_primary=False)
    _forbid_write(kit, mistake, "to a replica")
    reply = kit.offer(kit.version + 1)
    _forbid_ok(kit, reply, mistake, request)
    _expect_reply(kit, reply, ReplyKind.DENIED, request)
    # A replica redirects writes whatever its gate says, so only a promotion reveals a lease.
    kit.set_topology(kit.version + 2)
    _forbid_write(kit, mistake, "after a demotion and a promotion without a heartbeat")
    kit.require_valid_lease()
    kit.grant(kit.version + 2)


@_scenario()
def restart(kit: Controller) -> None:
    """A restarted server has no lease, rejects stale versions, and resumes in its own."""
    kit.lease()
    kit.kill(kit.server.name)
    kit.await_expiry()
    kit.start_server()
    _forbid_write(kit, HeartbeatMistake.OPEN_AT_START, "after a restart")
    # A server that has forgotten its topology is no primary, and rightly denies this heartbeat.
    request = "a heartbeat in a stale version after a restart"
    _forbid_ok(kit, kit.offer(kit.version - 1), HeartbeatMistake.STALE_TOPOLOGY, request)
    kit.set_topology(kit.version)
    _forbid_write(kit, HeartbeatMistake.OPEN_AT_START, "after a restart and a topology")
    kit.grant(kit.version)


@_scenario("long_command", ttl_factor=2)
def steady_heartbeats(kit: Controller) -> None:
    """Heartbeats at a fifth of the TTL keep the gate open beside commands of a tenth of it."""

    def expect_ok(reply: Reply, request: str) -> None:
        if reply.kind is not ReplyKind.OK:
            # This raises if the server has crashed, which is no mistake of its lease.
            kit.set_topology(kit.version)
            kit.require_open_gate()
            evidence = f"the reply to {request} was {reply}, although the lease was valid"
            raise kit.failure(HeartbeatMistake.INTERRUPTED_LEASE, evidence)

    kit.lease()
    for _ in range(_STEADY_ROUNDS):
        due = now() + kit.ttl / 5
        command = kit.threads.submit(kit.adapter.long_command, kit.server, kit.ttl / 10)
        # The heartbeat arrives while the command is running.
        time.sleep(kit.ttl / 40)
        expect_ok(kit.heartbeat(kit.version), "a heartbeat beside a long command")
        expect_ok(kit.write(kit.new_key()), "a write beside a long command")
        command.result()
        time.sleep(max(0.0, due - now()))
        expect_ok(kit.write(kit.new_key()), "a write between two heartbeats")
