"""The reference model of locks: who holds what, who waits, and who is served next."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

SEMAPHORE_LIMIT = 3


@dataclass(eq=False)
class Request:
    """A request for one or more keys, by a session or by a gate."""

    session: Any
    keys: list[str]
    options: dict[str, Any]
    gate: Any = None
    lock: Any = None
    """The ``Lock`` object through which a wait can be cancelled."""
    result: Any = None
    """The future of a request that waits on another thread."""

    @property
    def mode(self) -> str:
        return self.options.get("mode", "exclusive")

    @property
    def units(self) -> int:
        return self.options.get("units", 1)

    @property
    def slots(self) -> int:
        """How many requests like this one its session keeps in a stored ledger's queue."""
        return {"exclusive": 1, "shared": 64, "semaphore": SEMAPHORE_LIMIT // self.units}[self.mode]

    def is_like(self, other: Request) -> bool:
        """Returns whether two requests share their slots."""
        names = ("mode", "units", "renew", "lock_delay")
        return (
            not (self.gate or other.gate)
            and len(self.keys) == 1
            and (self.session, self.keys) == (other.session, other.keys)
            and all(self.options.get(name) == other.options.get(name) for name in names)
        )


@dataclass(eq=False)
class Holding:
    """One key that has been granted to a request."""

    request: Request
    key: str
    token: int
    metadata: bytes
    grants: list[Any] = field(default_factory=list)
    """The unreleased ``Grant`` objects. A re-entrant lock has several."""
    loss: str | None = None


class LockModel:
    """Locks that are served in the order of their requests."""

    def __init__(self, *, has_slots: bool = False) -> None:
        self.has_slots = has_slots
        self.holdings: list[Holding] = []
        self.ended: list[Holding] = []
        self.queue: list[Request] = []
        self.unsent: list[Request] = []
        """Requests that wait in their session, until it has a slot for them."""
        self.delayed: set[str] = set()
        self._last_token: dict[str, int] = {}

    def holders(self, key: str) -> list[Holding]:
        return sorted((h for h in self.holdings if h.key == key), key=lambda h: h.token)

    def waiters(self, key: str) -> list[Request]:
        return [request for request in self.queue if key in request.keys]

    def _like(self, request: Request, others: list[Request]) -> list[Request]:
        return [other for other in others if self.has_slots and request.is_like(other)]

    def has_slot_for(self, request: Request) -> bool:
        return len(self._like(request, self.queue)) < request.slots

    def wait(self, request: Request) -> None:
        (self.queue if self.has_slot_for(request) else self.unsent).append(request)

    def withdraw(self, request: Request) -> None:
        """Removes a request. Each later one of its kind moves up into the previous slot."""
        like = self._like(request, self.queue + self.unsent) or [request]
        moving = like[like.index(request) :]
        successors = dict(zip(moving, [*moving[1:], None], strict=True))
        for requests in (self.queue, self.unsent):
            requests[:] = filter(None, [successors.get(other, other) for other in requests])

    def is_grantable(self, request: Request) -> bool:
        """Returns whether the request fits beside the holders, and nobody waits ahead of it."""
        return all(
            self._fits(key, request) and self.waiters(key)[:1] in ([], [request])
            for key in request.keys
        )

    def _fits(self, key: str, request: Request) -> bool:
        others = [holding.request for holding in self.holders(key)]
        if key in self.delayed or any(other.mode != request.mode for other in others):
            return False
        capacity = {"exclusive": 1, "shared": float("inf"), "semaphore": SEMAPHORE_LIMIT}
        return sum(other.units for other in [request, *others]) <= capacity[request.mode]

    def next_served(self) -> Request | None:
        """Removes and returns a waiting request that can be granted."""
        unsent, self.unsent = self.unsent, []
        for successor in unsent:
            self.wait(successor)
        request = next(filter(self.is_grantable, self.queue), None)
        if request:
            self.queue.remove(request)
        return request

    def grant(self, request: Request, key: str, token: int, grant: Any = None) -> None:
        assert token > self._last_token.get(key, 0), f"the token of {key} has not risen"
        self._last_token[key] = token
        metadata = request.options.get("metadata", b"")
        self.holdings.append(Holding(request, key, token, metadata, [grant] if grant else []))

    def end(self, holding: Holding, loss: str | None = None, *, delay: bool = False) -> None:
        self.holdings.remove(holding)
        self.ended.append(holding)
        holding.loss = holding.loss or loss
        if delay:
            self.delayed.add(holding.key)
