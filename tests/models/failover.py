"""Exhaustive model of the rules in docs/reference/elections.md, with three replicas.

Invariant: a promised write is in the log of every later primary. Each rule is then removed in turn,
which must violate it. ``acks`` is ``all`` for ``sync`` mode, and ``quorum`` for ``async`` mode with
``require_majority``.

Not modelled: time, the floor, abandoned promotions, clean shutdowns and changes of membership.
"""

from __future__ import annotations

from typing import NamedTuple

from search import check

REPLICAS = 3
MIN_IN_SYNC = 2
EPOCHS = 3
ALL = frozenset(range(REPLICAS))
RULES = [
    ("all", "enough-reports"),
    ("all", "furthest-wins"),
    ("all", "restart-is-unproven"),
    ("all", "restart-voids-report"),
    ("all", "minimum-in-sync"),
    ("all", "join-when-caught-up"),
    ("all", "switchover-catches-up"),
    ("quorum", "enough-reports"),
    ("quorum", "furthest-wins"),
    ("quorum", "detach-before-report"),
    ("quorum", "restart-is-unproven"),
    ("quorum", "incumbent-is-proven"),
    ("all", "winner-is-proven"),
]


Record = tuple[int, int]
"""An epoch and a write. Write 0 is the record with which a primary starts its epoch."""


class State(NamedTuple):
    writes: int
    """Number of writes that may still occur; likewise ``restarts`` and ``rollbacks``."""
    restarts: int
    rollbacks: int = 1
    logs: tuple[tuple[Record, ...], ...] = (((1, 0),),) * REPLICAS
    source: tuple[int, ...] = (1,) * REPLICAS
    """The epoch from whose primary each replica accepts records; 0 if it is detached."""
    epoch: int = 1
    primary: int = 0
    lease: bool = True
    in_sync: frozenset[int] = ALL
    proven: frozenset[int] = ALL
    reports: tuple[tuple[int, int] | None, ...] = (None,) * REPLICAS
    promised: frozenset[Record] = frozenset()


def put(values, index, value):
    return (*values[:index], value, *values[index + 1 :])


def position(log, without):
    return (0 if without == "compare-epoch-first" or not log else log[-1][0], len(log))


def promote(state, winner):
    epoch = state.epoch + 1
    return state._replace(
        logs=put(state.logs, winner, state.logs[winner] + ((epoch, 0),)),
        epoch=epoch,
        source=put(state.source, winner, epoch),
        primary=winner,
        lease=True,
        in_sync=state.in_sync | {winner},
        proven=state.proven | {winner},
        reports=(None,) * REPLICAS,
    )


def may_elect(state, acks, without):
    reported = {index for index in ALL if state.reports[index] is not None}
    proven = reported if without == "restart-is-unproven" else reported & state.proven
    if without == "enough-reports":
        return bool(reported)
    if acks == "all":
        return bool(proven & state.in_sync) or state.in_sync <= reported
    incumbent = state.primary in (reported if without == "incumbent-is-proven" else proven)
    return incumbent or len(proven) > REPLICAS // 2 or reported == ALL


def primary_steps(state, acks):
    primary, log = state.primary, state.logs[state.primary]
    streams = state.source[primary] == state.epoch  # the primary's process still serves its log
    if state.lease:
        yield "lease expires", state._replace(lease=False)
        if state.writes:
            logs = put(state.logs, primary, (*log, (state.epoch, state.writes)))
            yield "write", state._replace(logs=logs, writes=state.writes - 1)
    for record in log if streams else ():
        have = {index for index in ALL if record in state.logs[index]}
        if acks == "all":
            confirmed = state.lease and state.in_sync <= have
        else:  # counted by the host, as by WAIT or semi-sync: also after the lease has expired
            confirmed = len(have) > REPLICAS // 2
        if confirmed and record[0] == state.epoch and record[1]:
            yield "acknowledge", state._replace(promised=state.promised | {record})


def replication_steps(state, acks, without):
    log = state.logs[state.primary]
    streams = state.source[state.primary] == state.epoch
    for index in ALL - {state.primary}:
        mine = state.logs[index]
        if state.lease and state.source[index] != state.epoch:
            kept = tuple(a for a, b in zip(mine, log, strict=False) if a == b)
            yield (
                f"{index} follows",
                state._replace(
                    logs=put(state.logs, index, kept), source=put(state.source, index, state.epoch)
                ),
            )
        if streams and state.source[index] == state.epoch and len(mine) < len(log):
            yield (
                f"{index} replicates",
                state._replace(logs=put(state.logs, index, log[: len(mine) + 1])),
            )
        if (
            state.lease
            and state.source[index] == state.epoch
            and (mine == log or without == "join-when-caught-up")
        ):
            yield (
                f"{index} is in sync",
                state._replace(in_sync=state.in_sync | {index}, proven=state.proven | {index}),
            )
        if (
            state.lease
            and acks == "all"
            and (len(state.in_sync) > MIN_IN_SYNC or without == "minimum-in-sync")
        ):
            yield f"{index} lags", state._replace(in_sync=state.in_sync - {index})
        if (
            state.lease
            and state.epoch < EPOCHS
            and (mine == log or without == "switchover-catches-up")
        ):
            writes = {record for record in log if record[1]}  # all of them, replicated or not
            if not writes <= set(mine):
                yield (
                    f"switchover to {index}",
                    promote(state._replace(promised=frozenset(writes)), index),
                )
            yield f"switchover to {index}", promote(state, index)


def election_steps(state, acks, without):
    for index in ALL:
        if not state.lease and state.reports[index] is None:
            source = (
                state.source if without == "detach-before-report" else put(state.source, index, 0)
            )
            reports = put(state.reports, index, position(state.logs[index], without))
            yield f"{index} reports", state._replace(source=source, reports=reports)
        if state.restarts:
            reports = (
                state.reports
                if without == "restart-voids-report"
                else put(state.reports, index, None)
            )
            restarted = state._replace(
                source=put(state.source, index, 0),
                proven=state.proven - {index},
                reports=reports,
                lease=state.lease and index != state.primary,
                restarts=state.restarts - 1,
            )
            yield f"{index} restarts", restarted
            for length in range(len(state.logs[index]) if state.rollbacks else 0):
                logs = put(state.logs, index, state.logs[index][:length])
                yield (
                    f"{index} restarts with an old disk",
                    restarted._replace(logs=logs, rollbacks=0),
                )
    if not state.lease and state.epoch < EPOCHS and may_elect(state, acks, without):
        reported = [index for index in ALL if state.reports[index] is not None]
        best = max(state.reports[index] for index in reported)
        for index in reported:
            has_all = (
                acks == "all"
                and index in state.in_sync
                and (index in state.proven or without == "winner-is-proven")
            )
            if state.reports[index] == best or has_all or without == "furthest-wins":
                yield f"{index} is elected", promote(state, index)


def has_lost_a_write(state):
    return state.lease and not state.promised <= set(state.logs[state.primary])


def explore(start, acks, without):
    def steps(state):
        yield from primary_steps(state, acks)
        yield from replication_steps(state, acks, without)
        yield from election_steps(state, acks, without)

    check(f"failover, acks={acks},", without, start, steps, has_lost_a_write)


def main():
    complete = [("all", None), ("quorum", None)]
    for acks, without in complete + RULES:
        explore(State(writes=1, restarts=2), acks, without)
    for acks, without in [*complete, ("quorum", "compare-epoch-first")]:
        explore(State(writes=3, restarts=0), acks, without)


if __name__ == "__main__":
    main()
