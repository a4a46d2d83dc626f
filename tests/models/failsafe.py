"""Exhaustive model of failsafe (src/replication/group/promises.rs), with time and message delay.

One primary, one replica, and a second replica that may join. An election may end after any single
report, which covers `accept-loss` and unclean elections. Invariant: the old primary's gate is
closed once a successor serves. Each rule is then removed in turn, which must violate it.

Not modelled: clock drift, clones, removal of members, log positions, shards, changes of the TTL.
"""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from search import check

TTL = 2
RULES = [
    "all-members",
    "count-from-send",
    "wait-for-promise",
    "no-promise-after-report",
    "wait-after-restart",
    "register-before-promise",
    "handover-ends-support",
    "primary-acknowledges-joiner",
    "resume-only-while-serving",
]


class Replica(NamedTuple):
    """Timers count down to 0. A message carries what remains of the TTL since the request."""

    request: int | None = None
    reply: int | None = None
    support: int = 0
    """The primary's view of ``promise``."""
    promise: int = 0
    willing: bool = True
    reported: bool = False


class State(NamedTuple):
    replicas: tuple[Replica, ...] = (Replica(), Replica(willing=False))
    local_lease: int = TTL
    ledger_lease: int = TTL
    phase: str = "serving"
    handover: bool = False
    known: int = 1
    """Number of replicas whose promise the primary requires."""
    voters: int = 1
    """Number of replicas whose report can end an election."""
    restarts: int = 0


def is_open(state, without):
    if state.handover and without != "handover-ends-support":
        return False
    supporters = [state.replicas[index].support > 0 for index in range(state.known)]
    return state.local_lease > 0 or (any if without == "all-members" else all)(supporters)


def tick(state):
    def less(timer):
        return timer and timer - 1

    replicas = tuple(
        replica._replace(
            request=less(replica.request),
            reply=less(replica.reply),
            support=less(replica.support),
            promise=less(replica.promise),
        )
        for replica in state.replicas
    )
    return state._replace(
        replicas=replicas,
        local_lease=less(state.local_lease),
        ledger_lease=less(state.ledger_lease),
    )


def replica_steps(state, index, without):
    replica = state.replicas[index]

    def change(**fields):
        return state._replace(
            replicas=(
                *state.replicas[:index],
                replica._replace(**fields),
                *state.replicas[index + 1 :],
            )
        )

    if index < state.known:
        yield f"primary asks {index}", change(request=TTL)
    if replica.request is not None and replica.willing:
        yield f"{index} promises", change(request=None, reply=replica.request, promise=TTL)
    if replica.reply is not None:
        granted = TTL if without == "count-from-send" else replica.reply
        yield f"primary hears {index}", change(reply=None, support=max(replica.support, granted))
    if state.phase == "serving":
        yield f"{index} registers", change(willing=True)
    if (
        state.phase == "electing"
        and index < state.voters
        and (not replica.promise or without == "wait-for-promise")
    ):
        yield (
            f"{index} reports",
            change(reported=True, willing=without == "no-promise-after-report"),
        )
    if not state.restarts:
        restarted = change(
            promise=0 if without == "wait-after-restart" else TTL,
            willing=without == "register-before-promise",
        )
        yield f"{index} restarts", restarted._replace(restarts=1)


def steps(state, without):
    yield "time passes", tick(state)
    if not state.handover and (state.phase == "serving" or without == "resume-only-while-serving"):
        yield "primary renews or resumes", state._replace(local_lease=TTL, ledger_lease=TTL)
    if state.phase == "serving" and not state.ledger_lease:
        yield "election opens", state._replace(phase="electing")
    if state.phase == "electing" and any(replica.reported for replica in state.replicas):
        yield "successor serves", state._replace(phase="succeeded")
    yield "primary proposes a handover", state._replace(handover=True, local_lease=0)
    if state.handover and state.phase == "serving":
        yield "handover commits", state._replace(phase="succeeded")
    yield "primary learns of the joiner", state._replace(known=2)
    if state.phase == "serving" and (state.known == 2 or without == "primary-acknowledges-joiner"):
        yield "joiner may report", state._replace(voters=2)
    for index in range(2):
        yield from replica_steps(state, index, without)


def has_two_gates(state, without):
    return state.phase == "succeeded" and is_open(state, without)


def explore(without):
    is_violation = partial(has_two_gates, without=without)
    return check("failsafe", without, State(), partial(steps, without=without), is_violation)


def main():
    states = explore(None)
    assert any(is_open(state, None) and not state.ledger_lease for state in states), "no failsafe"
    assert any(state.phase == "succeeded" and not state.handover for state in states), "no failover"
    for rule in RULES:
        explore(rule)


if __name__ == "__main__":
    main()
