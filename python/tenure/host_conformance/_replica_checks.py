"""The conformance checks for every host."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Sequence
from concurrent import futures
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tenure._runtime.threads import now
from tenure.errors import Error
from tenure.host_conformance._adapter import implements
from tenure.host_conformance._failures import Mistake
from tenure.host_conformance._history import History, Write
from tenure.host_conformance._scenario import GRACE_S, NO_LIMIT_S, SHORT_DELAY_S, happens, scenario
from tenure.host_conformance._testbed import Symptom, Testbed, has_problem, mistake_of, position_of

_QUEUED_WRITES = 8
_LONG_TAIL = 5
"""A number of writes that take up more offsets than the records of a promotion."""
_RECONNECT_S = 10.0
"""How long a replica may sleep before it tries its primary again."""
_OUTAGE_S = 11.0
"""Longer than the servers' sessions last by default."""
_SOCKET_CAPACITY = 8_000_000
"""More bytes than fit between two servers. Linux lets a send buffer grow to 4 MiB by default."""
_SNAPSHOT_SIZE = 1_000_000
_LINK_REPORT_S = 1.0
"""The default lag limit of ``sync`` mode, after which a silent replica counts as merely slow."""


@scenario(g1="abc")
def failover(bed: Testbed, history: History) -> None:
    """The primary crashes with writes that no replica has received, and later returns."""
    history.write()
    old = history.protect("g1", Mistake.WRONG_POSITION)
    bed.network.hold()
    bed.note("held back all replication traffic")
    # Wait for the result of each write: a faulty host may time out waiting for its replicas, and
    # then acknowledge the write anyway.
    tail: list[str] = []
    deadline, acknowledged = now() + GRACE_S, 0
    while acknowledged < 5 and (not tail or now() < deadline):
        tail.append(history.new_key())
        if history.try_write(old, tail[-1]):
            acknowledged += 1
        else:
            time.sleep(SHORT_DELAY_S)
    bed.note(f"{old} acknowledged {acknowledged} of {len(tail)} writes that no replica received")
    bed.kill(old)
    bed.network.discard()
    if bed.wait_failover(old):
        # Make the new primary's log longer than the old primary's. A host that compares only
        # offsets then cannot detect that the old primary's log has diverged.
        history.write(len(tail) + 5)
    bed.start(old)
    bed.wait_healthy("g1", Mistake.DIVERGED_LOG)

    def blame(lost: Sequence[Write]) -> Mistake:
        is_tail = all(write.key in tail for write in lost)
        return Mistake.NO_REPLICA_WAIT if is_tail else Mistake.WRONG_POSITION

    history.verify(blame)
    discarded = history.missing(tail)
    bed.switch_over(old)
    history.verify_absent(discarded, Mistake.DIVERGED_LOG)
    history.verify(Mistake.DIVERGED_LOG)


@scenario(g1="abc", mode="sync")
def retried_requests(bed: Testbed, history: History) -> None:
    """Clients repeat sets and deletes of a few keys that no replica receives, before a failover."""
    # The values of each key, first with and then without replication. `None` deletes it.
    plans: list[tuple[str | None, str | None]] = [("old", "new"), (None, "new")]
    if implements(bed.adapter, "delete"):
        plans.append(("old", None))
    keys = {history.new_key(): plan for plan in plans}

    def send(server: str, key: str, value: str | None) -> bool:
        if value is None:
            return bed.attempt(bed.adapter.delete, server, key)
        return bed.attempt(bed.adapter.write, server, key, value)

    def prepare() -> bool:
        primary = bed.wait_primary("g1")
        return all(send(primary, key, value) for key, (value, _) in keys.items() if value)

    bed.wait(prepare, "a write to be acknowledged")
    old = history.protect("g1", Mistake.WRONG_POSITION)
    # The retries must reach the primary that has the first attempts.
    bed.alter("g1", failure_timeout=NO_LIMIT_S)
    bed.network.hold()
    bed.note("held back all replication traffic")
    with ThreadPoolExecutor(len(keys)) as pool:
        replies = list(pool.map(lambda key: [send(old, key, keys[key][1]) for _ in range(2)], keys))
    bed.kill(old)
    bed.network.discard()
    bed.wait_failover(old)
    bed.start(old)
    bed.wait_healthy("g1", Mistake.DIVERGED_LOG)
    results = history.read(list(keys))
    for (key, (_, wanted)), (first, retry) in zip(keys.items(), replies, strict=True):
        server, value = results[key]
        if (first or retry) and value != wanted:
            request = "deletion" if wanted is None else "write"
            evidence = f"{old} acknowledged a {request} of {key}, but {server} returns {value!r}"
            mistake = Mistake.NO_REPLICA_WAIT if first else Mistake.UNCONFIRMED_RETRY
            raise bed.failure(mistake, evidence)


@scenario(g1="abc", mode="async")
def broken_link(bed: Testbed, history: History) -> None:
    """The primary refuses the connections of its replicas, which must report that."""
    history.write()
    with bed.without_failover("g1"):
        primary = bed.wait_healthy("g1")["primary"]
        replica = bed.other_than(primary)

        def diagnose() -> Symptom | None:
            # A connection may have been in progress when the listener closed.
            bed.network.discard()
            # The control is that the replica keeps its session, and the primary its lease.
            if bed.status("g1")["primary"] != primary or not bed.replica(replica)["alive"]:
                return None
            return Mistake.UNREPORTED_LINK, f"{replica} keeps its session, but reports nothing"

        with bed.network.proxies[primary].refusing():
            bed.note(f"closed the connections to {primary}, and refused new ones")
            bed.wait(lambda: bed.replica(replica)["link_down"], "a broken link", diagnose)
        bed.wait_healthy("g1")


def _reports_link_promptly(bed: Testbed, primary: str) -> bool:
    """Breaks the connections to the primary. Returns whether a replica reports that at once."""
    replica = bed.other_than(primary)

    def is_down() -> bool:
        # A connection may have been in progress when the listener closed.
        bed.network.discard()
        return bool(bed.replica(replica)["link_down"])

    def diagnose() -> Symptom | None:
        evidence = f"{replica} keeps its session, but reports nothing while position() is idle"
        return (Mistake.LATE_LINK, evidence) if bed.replica(replica)["alive"] else None

    bed.wait(lambda: not bed.replica(replica)["link_down"], "the link to be up")
    with bed.network.proxies[primary].refusing():
        bed.note(f"closed the connections to {primary}, and refused new ones")
        broken = now()
        bed.wait(is_down, "a broken link", diagnose)
        return now() - broken < _LINK_REPORT_S


@scenario(g1="abc", once=True)
def prompt_link(bed: Testbed, history: History) -> None:
    """Like ``broken_link``, but ``position`` is hardly called, and the report must come at once."""
    history.write()
    with bed.without_failover("g1"):
        bed.wait_replicated("g1")
        # From here on, the calls of `position` are minutes apart in `async` mode.
        bed.alter("g1", lag_limit=NO_LIMIT_S, failure_timeout=NO_LIMIT_S)
        primary = bed.wait_healthy("g1")["primary"]
        time.sleep(GRACE_S)
        # A slow machine can delay one report, but hardly every report. A timer can be punctual by
        # luck, but only in the first round: each later one starts just after the timer has fired.
        _reports_link_promptly(bed, primary)
        if not any(_reports_link_promptly(bed, primary) for _ in range(5)):
            evidence = f"five reports in a row took more than {_LINK_REPORT_S:g} s"
            raise bed.failure(Mistake.LATE_LINK, evidence)


@scenario(g1="ab", mode="sync", applies=lambda adapter: implements(adapter, "rewind"))
def quick_resync(bed: Testbed, history: History) -> None:
    """A replica loads a copy without a write that it has confirmed, and the primary crashes."""
    # A call of `position` between the write and the load reveals the older copy by luck.
    for _ in range(4):
        bed.wait_replicated("g1")
        old = bed.wait_healthy("g1")["primary"]
        name = bed.other_than(old)
        history.write(1)
        bed.network.hold()
        if not bed.attempt(bed.adapter.rewind, name):
            raise bed.inconclusive(bed.last_error)
        bed.note(f"{name} loaded an older copy")
        bed.kill(old)
        bed.network.discard()
        bed.wait(lambda: bed.status("g1")["primary"] != old, "an election")  # noqa: B023
        happens(lambda: bed.status("g1")["primary"], GRACE_S)
        bed.start(old)
        bed.wait_healthy("g1")
        history.verify(Mistake.UNANNOUNCED_RESYNC)


@scenario(
    g1="abc",
    once=True,
    applies=lambda a: implements(a, "long_request") and implements(a, "invalid_request"),
)
def invalid_requests(bed: Testbed, history: History) -> None:
    """Clients send only invalid requests beside a long one. The primary must count as healthy."""
    history.write()
    with bed.without_failover("g1"), ThreadPoolExecutor(1) as pool:
        bed.alter("g1", failure_timeout=2 * GRACE_S)
        primary = bed.wait_healthy("g1")["primary"]
        long = pool.submit(bed.adapter.long_request, bed.servers[primary], 5 * GRACE_S)
        bed.note(f"sent {primary} a long request")
        while not futures.wait([long], SHORT_DELAY_S).done:
            bed.attempt(bed.adapter.invalid_request, primary)
            if "do not finish" in str(fault := bed.status("g1")["primary_fault"]):
                raise bed.failure(Mistake.DROPPED_PERMIT, f"{primary} has the fault {fault}")
        if error := long.exception():
            raise bed.inconclusive(f"the long request failed: {error!r}")


@scenario(g1="abc", once=True, applies=lambda adapter: implements(adapter, "hung_disk"))
def hung_disk(bed: Testbed, history: History) -> None:
    """The primary's disk hangs while clients keep writing. Tenure must see a fault."""
    history.write()
    history.protect("g1", Mistake.WRONG_POSITION)
    with bed.without_failover("g1"), ThreadPoolExecutor(_QUEUED_WRITES) as pool:
        bed.alter("g1", failure_timeout=2 * GRACE_S)
        primary = bed.wait_healthy("g1")["primary"]
        writes: list[futures.Future[bool]] = []

        def has_fault() -> bool:
            if sum(not write.done() for write in writes) < _QUEUED_WRITES:
                writes.append(pool.submit(history.try_write, primary, history.new_key()))
            status = bed.status("g1")
            return bool(status["primary_fault"] or status["primary"] != primary)

        def diagnose() -> Symptom | None:
            # The control is that the primary keeps its lease.
            failed = sum(write.done() and not write.result() for write in writes)
            evidence = f"{primary} has failed {failed} writes, but shows no fault"
            return (Mistake.HIDDEN_HANG, evidence) if failed else None

        with bed.adapter.hung_disk(bed.servers[primary]):
            bed.note(f"made the disk of {primary} hang")
            bed.wait(has_fault, f"a fault of {primary}", diagnose)


def _crash_with_tail(bed: Testbed, history: History, length: int) -> tuple[str, list[str]]:
    """Crashes the primary with ``length`` writes that no replica has. Returns it and their keys."""
    bed.wait_replicated("g1")
    old = bed.wait_primary("g1")
    tail = [history.new_key() for _ in range(length)]
    bed.network.hold()
    with ThreadPoolExecutor(length) as pool:
        for key in tail:
            # One at a time, so that each is a record of its own. In `sync` mode, none returns.
            futures.wait([pool.submit(history.try_write, old, key)], SHORT_DELAY_S)
        bed.note(f"sent {old} writes that no replica received: {length}")
        bed.kill(old)
    bed.network.discard()
    return old, tail


def _diverge(
    bed: Testbed, history: History, length: int, blame: Mistake, successor: str | None = None
) -> tuple[str, list[str]]:
    """Makes the primary rejoin with ``length`` extra writes. Returns it and the discarded keys."""
    old, tail = _crash_with_tail(bed, history, length)
    if bed.wait_failover(old):
        if successor and successor != old:
            bed.switch_over(successor)
        history.write(length + _LONG_TAIL)
    bed.start(old)
    bed.wait_healthy("g1", blame)
    return old, history.missing(tail)


def _promote_without(
    bed: Testbed, history: History, name: str, discarded: Sequence[str], blame: Mistake
) -> None:
    """Promotes a server that has rejoined, and verifies that it has only the group's writes."""
    bed.switch_over(name)
    history.verify_absent(discarded, blame)
    history.verify(blame)


@scenario(g1="abc", once=True)
def short_divergence(bed: Testbed, history: History) -> None:
    """Old primaries rejoin with 3, 2 and 1 extra writes, which overlap a promotion's records."""
    history.write()
    # The longest tail is the control: a host that fails it detects no divergence at all.
    blames = {3: Mistake.DIVERGED_LOG, 2: Mistake.SPLIT_PROMOTION, 1: Mistake.SPLIT_PROMOTION}
    # The switchovers come last. A process that has been the primary before may remember its
    # replication ID, which would reveal the divergence by luck.
    rounds = [(*_diverge(bed, history, length, blame), blame) for length, blame in blames.items()]
    for old, discarded, blame in rounds:
        bed.switch_over(old)
        history.verify_absent(discarded, blame)
    history.verify(Mistake.DIVERGED_LOG)


@scenario(g1="abc", once=True)
def repeated_resync(bed: Testbed, history: History) -> None:
    """A server diverges twice, and rejoins the same primary, which may reuse its snapshot."""
    history.write()
    source = bed.other_than(bed.wait_primary("g1"))
    for blame in (Mistake.DIVERGED_LOG, Mistake.REJECTED_SNAPSHOT):
        old, discarded = _diverge(bed, history, _LONG_TAIL, blame, source)
        _promote_without(bed, history, old, discarded, Mistake.DIVERGED_LOG)


@scenario(g1="abc", once=True)
def late_write(bed: Testbed, history: History) -> None:
    """The primary is paused in the middle of writes, which continue after it has been replaced."""
    # The control: the host does discard writes that were in its log before the role changed.
    old, discarded = _diverge(bed, history, _LONG_TAIL, Mistake.DIVERGED_LOG)
    _promote_without(bed, history, old, discarded, Mistake.DIVERGED_LOG)
    old = bed.wait_healthy("g1")["primary"]
    stop = threading.Event()

    def write_until_stopped() -> str:
        while history.try_write(old, key := history.new_key()) and not stop.is_set():
            pass
        return key

    with ThreadPoolExecutor(_QUEUED_WRITES) as pool:
        writers = [pool.submit(write_until_stopped) for _ in range(_QUEUED_WRITES)]
        try:
            time.sleep(SHORT_DELAY_S)
            with bed.paused(old):
                stop.set()
                bed.wait_failover(old)
        finally:
            stop.set()
    bed.wait_healthy("g1", Mistake.LATE_WRITE)
    discarded = history.missing([writer.result() for writer in writers])
    _promote_without(bed, history, old, discarded, Mistake.LATE_WRITE)


@scenario(g1="abc")
def paused_primary(bed: Testbed, history: History) -> None:
    """The primary is paused until it has been replaced, and resumes with writes waiting for it."""
    history.write()
    old = history.protect("g1", Mistake.WRONG_POSITION)
    keys = [history.new_key() for _ in range(_QUEUED_WRITES)]
    with ThreadPoolExecutor(len(keys)) as pool, bed.paused(old):
        is_replaced = bed.wait_failover(old)
        epoch = bed.status("g1")["epoch"]
        # Tenure detaches the server soon after it resumes. Queue the writes in its sockets first,
        # so that they reach a host that still considers itself the primary.
        writes = {key: pool.submit(history.try_write, old, key) for key in keys}
        time.sleep(SHORT_DELAY_S)
    acknowledged = [key for key, write in writes.items() if write.result()]
    bed.note(f"{old} acknowledged {len(acknowledged)} of {len(keys)} writes sent during the pause")
    lost = history.missing(acknowledged)
    status = bed.status("g1")
    # After another election, `old` may have acknowledged the writes under a new lease.
    if lost and is_replaced and status["epoch"] == epoch and status["primary"] not in (None, old):
        evidence = f"{old} acknowledged {lost[0]} after {status['primary']} had become the primary"
        raise bed.failure(Mistake.UNGATED_WRITE, evidence)
    _rejoin(bed, history, old, Mistake.WRONG_POSITION)


@scenario(g1="abc")
def lagging_switchover(bed: Testbed, history: History) -> None:
    """The group switches over three times under load, each time to a replica that lags."""
    for _ in bed.servers:
        successor = bed.other_than(bed.wait_healthy("g1", Mistake.KEPT_ROLE)["primary"])
        with history.load():
            history.write(3)
            bed.network.hold()
            bed.note("held back all replication traffic")
            if bed.mode == "async":
                history.write(3)
            with contextlib.suppress(Error):
                bed.request_switchover(successor)
            # Both delays are below the mode's lag limit, so that the successor stays in sync.
            time.sleep(GRACE_S if bed.mode == "async" else SHORT_DELAY_S)
            bed.network.release()
            bed.note("released the traffic")
            bed.switch_over(successor)
            history.write(3)
        history.verify(Mistake.WRONG_POSITION)


def _rejoin(bed: Testbed, history: History, name: str, blame: Mistake) -> None:
    """Verifies the writes, then promotes the restarted server ``name`` and verifies them again."""
    bed.wait_healthy("g1")
    history.verify(blame)
    history.write(3)
    bed.switch_over(name)
    history.verify(Mistake.WRONG_POSITION)


def _lose_disk(bed: Testbed, history: History, name: str, backup: Path | None) -> None:
    history.write()
    history.protect("g1", Mistake.WRONG_POSITION)
    bed.switch_over(name)
    bed.wait_healthy("g1")
    # Crash the other servers only in `sync` mode. An `async` group buffers its writes, so it may
    # lose them if all its servers crash.
    others = [other for other in bed.servers if other != name and bed.mode == "sync"]
    bed.kill(name, *others)
    bed.replace_disk(name, backup)
    bed.start(name)
    bed.wait_registered(name)
    if others:
        history.try_write(name, history.new_key())
        bed.start(*others)
    _rejoin(bed, history, name, Mistake.WRONG_POSITION)


@scenario(g1="abc")
def old_disk(bed: Testbed, history: History) -> None:
    """The primary crashes and restarts with an old disk.

    In ``sync`` mode, the other servers crash too, and restart only after the former primary.
    """
    history.write()
    name = bed.other_than(bed.wait_primary("g1"))
    backup = bed.back_up(name)
    bed.wait_healthy("g1")
    _lose_disk(bed, history, name, backup)


@scenario(g1="abc")
def empty_disk(bed: Testbed, history: History) -> None:
    """Like ``old_disk``, but the primary restarts with an empty disk."""
    _lose_disk(bed, history, bed.wait_primary("g1"), None)


@scenario(g1="abc")
def detached_start(bed: Testbed, history: History) -> None:
    """The primary restarts with an old disk, while its replicas are still trying to follow it.

    The disk is from the current epoch, so that no comparison of epochs protects the replicas.
    """
    history.write()
    name = history.protect("g1", Mistake.WRONG_POSITION)
    # With this setting, a loss on all replicas blocks the election, and so remains visible.
    bed.alter("g1", persistence="fsync")
    bed.wait_replicated("g1")
    backup = bed.back_up(name)
    bed.switch_over(name)
    history.write()
    held = bed.wait_replicated("g1")
    bed.cut_off(*bed.servers)
    bed.kill(name)
    bed.replace_disk(name, backup)
    # A server may refuse to start without the cluster.
    with bed.may_exit(name):
        bed.start(name)
        happens(lambda: bed.is_listening(name) or bed.has_exited(name), bed.patience)
        time.sleep(GRACE_S)
        if history.try_write(name, history.new_key()):
            raise bed.failure(Mistake.NOT_DETACHED, f"{name} acknowledged a write without a lease")
        # Tenure now detaches the server explicitly, but still cannot tell its replicas.
        bed.cut_off(*(other for other in bed.servers if other != name))
    time.sleep(_RECONNECT_S)
    bed.reconnect()
    bed.wait_registered(*bed.servers)

    def has_intact_replica() -> bool:
        replicas = bed.status("g1")["replicas"]
        furthest = max(map(position_of, replicas))
        if furthest < held and all(replica["data"] != "unreported" for replica in replicas):
            evidence = f"the replicas of {name} discarded their data to match its old disk"
            raise bed.failure(Mistake.SERVES_WHILE_DETACHED, evidence)
        # Only an election makes the replicas report their current positions. Wait for a position
        # in a higher epoch, which shows that an election has taken place.
        return furthest[0] > held[0]

    bed.wait(has_intact_replica, "a new primary")
    _rejoin(bed, history, name, Mistake.SERVES_WHILE_DETACHED)


def _verify_position(
    bed: Testbed, name: str, before: tuple[int, int], blame: Mistake, when: str
) -> None:
    """Fails if a server's position advances beyond ``before`` in the next moments."""
    if happens(lambda: position_of(bed.replica(name)) > before, GRACE_S):
        change = "from {}:{} to {}:{}".format(*before, *position_of(bed.replica(name)))
        raise bed.failure(blame, f"the position of {name} advanced {change} {when}")


@scenario(g1="ab", once=True)
def detached_replica(bed: Testbed, history: History) -> None:
    """A replica detaches while records are on their way to it. The records then arrive."""
    history.write()
    with bed.without_failover("g1"):
        end = bed.wait_replicated("g1")
        # The replica must stay in sync, so that the status shows when it has reported. From here
        # on, routine reports are minutes apart.
        bed.alter("g1", lag_limit=NO_LIMIT_S)
        primary = bed.wait_healthy("g1")["primary"]
        name = bed.other_than(primary)
        bed.network.hold()
        bed.note("held back all replication traffic")
        with history.load():
            happens(lambda: position_of(bed.replica(primary)) > end, bed.patience)
            time.sleep(SHORT_DELAY_S)
            bed.kill(primary)

        def has_detached() -> bool:
            status = bed.status("g1")
            return status["state"] == "blocked" and not has_problem(status, "missing_reports")

        bed.wait(has_detached, f"{name} to detach")
        before = position_of(bed.replica(name))
        bed.network.release()
        bed.note("released the traffic")
        _verify_position(bed, name, before, Mistake.RECEIVES_WHILE_DETACHED, "after it detached")
        bed.start(primary)
    _rejoin(bed, history, name, Mistake.WRONG_POSITION)


@scenario(g1="ab")
def restarts(bed: Testbed, history: History) -> None:
    """A replica that receives nothing restarts and detaches. Its position must not advance."""
    history.write()
    primary = history.protect("g1", Mistake.WRONG_POSITION)
    name = bed.other_than(primary)
    # The first restart also shows whether an idle replica gets back in sync.
    bed.restart(name)
    bed.wait_healthy("g1")
    history.write(1)
    bed.wait_replicated("g1")
    with bed.without_failover("g1"):
        bed.switch_over(primary)
        bed.network.hold()
        bed.note("held back all replication traffic")
        # Only the report of a new process is certain to include all that the replica has received.
        before = position_of(bed.restart(name))
        bed.restart(name)
        _verify_position(bed, name, before, Mistake.LOCAL_WRITE, "in a restart")
        bed.kill(primary)
        bed.wait(lambda: bed.status("g1")["state"] == "blocked", "an election")
        _verify_position(bed, name, before, Mistake.LOCAL_WRITE, "when it detached")


@scenario(g1="abc", once=True)
def paused_replica(bed: Testbed, history: History) -> None:
    """The primary must follow, and later detach, while its socket to a paused replica is full."""
    history.write()
    for is_switchover in (True, False):
        successor = bed.other_than(bed.wait_healthy("g1")["primary"])
        with bed.paused(bed.other_than(successor)):
            bed.fill("g1", _SOCKET_CAPACITY)
            if is_switchover:
                bed.switch_over(successor)
            else:
                bed.depose("g1")
            bed.wait_healthy("g1", Mistake.KEPT_ROLE)
    bed.wait_healthy("g1")
    history.verify(Mistake.WRONG_POSITION)


def _stall_resync(bed: Testbed, history: History) -> tuple[str, int]:
    """Holds back most of a resynchronization. Returns the replica, and the epoch of the data."""
    history.write()
    size = bed.fill("g1", _SNAPSHOT_SIZE)
    filled = bed.wait_healthy("g1")["epoch"]
    # A position in a later epoch covers all of the data.
    name = bed.other_than(history.protect("g1", Mistake.WRONG_POSITION))
    bed.kill(name)
    bed.replace_disk(name, None)
    # Compression can at most halve the values.
    limit = bed.network.received + size // 4
    bed.network.hold(after=limit)
    bed.start(name)
    bed.wait_registered(name)
    happens(lambda: bed.network.received > limit, _RECONNECT_S)
    return name, filled


@scenario(g1="abc", once=True)
def stalled_resync(bed: Testbed, history: History) -> None:
    """The primary freezes in the middle of a resynchronization. Its replica must follow another."""
    name, _ = _stall_resync(bed, history)
    with bed.paused(old := bed.wait_primary("g1")):
        bed.network.strand()
        if bed.wait_failover(old):
            bed.wait_healthy("g1", Mistake.KEPT_ROLE)
    bed.network.release()
    _rejoin(bed, history, name, Mistake.WRONG_POSITION)


@scenario(g1="abc", once=True)
def partial_resync(bed: Testbed, history: History) -> None:
    """A replica with an empty disk receives only the beginning of the data for a while."""
    name, filled = _stall_resync(bed, history)
    if happens(lambda: position_of(bed.replica(name))[0] > filled, GRACE_S):
        evidence = f"{name} reports the current epoch after receiving a quarter of the data"
        raise bed.failure(Mistake.EARLY_POSITION, evidence)
    bed.network.release()
    _rejoin(bed, history, name, Mistake.WRONG_POSITION)


@scenario(g1="ab", once=True, applies=lambda adapter: implements(adapter, "delete_all"))
def delete_all(bed: Testbed, history: History) -> None:
    """A client deletes everything that it can. The epoch must remain, even after a restart."""
    history.write()

    def has_lost_epoch() -> bool:
        return any(
            (replica["data"] == "known" and position_of(replica)[0] == 0)
            or Mistake.NO_EPOCH_RECORD in map(mistake_of, replica["errors"])
            for replica in bed.status("g1")["replicas"]
        )

    # A primary that loses its epoch steps down. A successor would repair it between two polls.
    with bed.without_failover("g1"):
        primary = bed.wait_healthy("g1")["primary"]
        bed.wait(lambda: bed.attempt(bed.adapter.delete_all, primary), "the deletion")
        bed.note("deleted all keys")
        if not happens(has_lost_epoch, GRACE_S):
            # The host may have cached the epoch.
            bed.network.hold()
            bed.restart(bed.other_than(primary))
            if not has_lost_epoch():
                return
        raise bed.failure(Mistake.DELETABLE_EPOCH, "a server lost its epoch along with the keys")


@scenario(g1="abc", applies=lambda adapter: adapter.has_disk)
def failed_disk(bed: Testbed, history: History) -> None:
    """The primary's disk fails. The primary must reject writes, and be replaced."""
    history.write()
    old = history.protect("g1", Mistake.WRONG_POSITION)
    bed.alter("g1", failure_timeout=2 * GRACE_S)
    epoch = bed.status("g1")["epoch"]
    rejected = 0

    def is_replaced() -> bool:
        nonlocal rejected
        if implements(bed.adapter, "delete"):
            # This may succeed without the disk, and must then not count as a successful write.
            bed.attempt(bed.adapter.delete, old, history.new_key())
        if not history.try_write(old, key := history.new_key()):
            rejected += 1
        elif history.missing([key]) and bed.status("g1")["epoch"] == epoch:
            evidence = f"{old} acknowledged {key} after its disk had failed, but does not have it"
            raise bed.failure(Mistake.IGNORED_STORAGE_FAILURE, evidence)
        return bed.status("g1")["primary"] not in (None, old)

    def diagnose() -> Symptom | None:
        status = bed.status("g1")
        if not rejected or status["primary"] != old or status["primary_fault"]:
            return None
        evidence = f"{old} has failed {rejected} writes, but renews its lease and reports no fault"
        return Mistake.UNREPORTED_STORAGE_FAILURE, evidence

    with bed.failed_disk(old):
        bed.wait(
            lambda: is_replaced() or rejected,
            "a write to fail (see Adapter.failed_disk and Adapter.has_disk)",
        )
        bed.wait(is_replaced, f"{old} to be replaced", diagnose)
    _rejoin(bed, history, old, Mistake.IGNORED_STORAGE_FAILURE)


def _hands_over(bed: Testbed, history: History) -> bool:
    """Shuts down a primary whose replicas lag. Returns whether a successor has its last write."""
    old = bed.wait_healthy("g1")["primary"]
    if bed.mode == "async":
        bed.network.hold()
    key = history.new_key()
    is_written = history.try_write(old, key)
    with bed.shutting_down(old):
        time.sleep(SHORT_DELAY_S)
        # The replicas must reconnect to get the write.
        bed.network.discard()

    def outcome() -> str | None:
        status = bed.status("g1")
        is_settled = status["primary"] not in (None, old) or status["state"] == "blocked"
        return status["state"] if is_settled else None

    has_successor = bed.wait(outcome, f"a successor of {old}") != "blocked"
    bed.start(old)
    bed.wait_healthy("g1")
    return has_successor and not (is_written and history.missing([key]))


@scenario(g1="abc", once=True, applies=lambda adapter: implements(adapter, "shut_down"))
def clean_shutdown(bed: Testbed, history: History) -> None:
    """The primary shuts down with a write that no replica has. It must hand that write over."""
    history.write()
    # A slow machine can make one handover time out, but hardly every handover.
    if not any(_hands_over(bed, history) for _ in range(3)):
        evidence = "three primaries in a row exited before a replica had their last write"
        raise bed.failure(Mistake.NO_HANDOVER, evidence)
    history.verify(Mistake.WRONG_POSITION)


def _survives_outage(bed: Testbed, history: History) -> bool:
    """Writes during an outage. Returns whether the group has the same epoch afterwards."""
    if bed.wait_healthy("g1")["failsafe"] == "off":
        raise bed.failure(Mistake.NEEDS_CLUSTER, "a server has no failsafe_listen")
    bed.wait(lambda: bed.status("g1")["failsafe"] == "armed", "failsafe to be armed")
    before = bed.wait_healthy("g1")
    primary = before["primary"]

    def write() -> bool:
        return history.try_write(primary, history.new_key())

    def require_write(blame: Mistake, when: str) -> None:
        def diagnose() -> Symptom | None:
            # The control is that the cluster, which the kit still reaches, answers at once.
            asked = now()
            bed.status("g1")
            return (blame, bed.last_error) if now() - asked < SHORT_DELAY_S else None

        bed.wait(write, f"a write {when}", diagnose)

    bed.cut_off(*bed.servers)
    end = now() + _OUTAGE_S
    while now() < end:
        time.sleep(SHORT_DELAY_S)
        require_write(Mistake.NEEDS_CLUSTER, "during the outage")
    # Without this replica's promises, the gate closes.
    with ThreadPoolExecutor(1) as pool, bed.paused(bed.other_than(primary)):
        time.sleep(GRACE_S + SHORT_DELAY_S)
        # A server may hold the write back until its gate reopens.
        futures.wait([pool.submit(write)], SHORT_DELAY_S)
    require_write(Mistake.SELF_DEMOTION, "after the gate had closed")
    bed.reconnect()
    return bool(bed.wait_healthy("g1")["epoch"] == before["epoch"])


@scenario(g1="abc")
def outage(bed: Testbed, history: History) -> None:
    """No server reaches the Tenure cluster. The same primary must keep serving, on promises."""
    history.write()
    # A slow machine can cause an election at the end of an outage, but hardly of every outage.
    if not any(_survives_outage(bed, history) for _ in range(3)):
        raise bed.failure(Mistake.NEEDS_CLUSTER, "each of three outages ended in an election")
    history.protect("g1", Mistake.WRONG_POSITION)
