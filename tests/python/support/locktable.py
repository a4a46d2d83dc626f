"""Python lock services on a shared in-memory table, with and without the optional methods."""

from __future__ import annotations

import itertools
import threading
import time

import tenure


class Table:
    """Table of locks that several services share."""

    def __init__(self):
        self.changed = threading.Condition()
        self.grants = {}
        self.tokens = itertools.count(1)

    def live(self, key):
        """Returns the grant as (node, token, expiry), unless it has expired."""
        grant = self.grants.get(key)
        return grant if grant and grant[2] > time.monotonic() else None

    def take(self, key, node, ttl):
        if self.live(key):
            return None
        token = next(self.tokens)
        self.grants[key] = (node, token, time.monotonic() + ttl)
        return token


class Plain:
    """Minimal lock service, without fencing tokens.

    As in ThemisDB's interface, a release does not identify the grant.
    """

    def __init__(self, table: Table, node_id: str):
        self.table, self.node_id = table, node_id

    def try_acquire(self, key, ttl, timeout):
        with self.table.changed:
            return None if self.table.take(key, self.node_id, ttl) is None else 0

    def release(self, key, token, timeout):
        with self.table.changed:
            grant = self.table.live(key)
            if not grant or grant[0] != self.node_id:
                return False
            del self.table.grants[key]
            self.table.changed.notify_all()
            return True

    def holder(self, key, timeout):
        with self.table.changed:
            grant = self.table.live(key)
            return grant and grant[0]


class Fenced:
    """Lock service with tokens, renewals and waits."""

    capabilities = tenure.plug.Capabilities(
        fencing=True, renew=True, wait=True, linearizable_reads=True
    )

    def __init__(self, table: Table, node_id: str):
        self.table, self.node_id = table, node_id

    def try_acquire(self, key, ttl, timeout):
        with self.table.changed:
            return self.table.take(key, self.node_id, ttl)

    def acquire(self, key, ttl, wait):
        deadline = time.monotonic() + wait
        with self.table.changed:
            while (token := self.table.take(key, self.node_id, ttl)) is None:
                grant = self.table.live(key)
                remaining = min(deadline, grant[2] if grant else deadline) - time.monotonic()
                if time.monotonic() >= deadline:
                    return None
                self.table.changed.wait(max(remaining, 0.001))
            return token

    def release(self, key, token, timeout):
        with self.table.changed:
            grant = self.table.live(key)
            if not grant or grant[1] != token:
                return False
            del self.table.grants[key]
            self.table.changed.notify_all()
            return True

    def renew(self, key, token, ttl, timeout):
        with self.table.changed:
            grant = self.table.live(key)
            if not grant or grant[1] != token:
                return False
            self.table.grants[key] = (grant[0], token, time.monotonic() + ttl)
            return True

    def holder(self, key, timeout):
        with self.table.changed:
            grant = self.table.live(key)
            return grant and tenure.plug.LockHolder(
                grant[0], grant[1], max(0.0, grant[2] - time.monotonic())
            )


class Polled(Fenced):
    """Lock service with tokens and renewals but without waits."""

    capabilities = tenure.plug.Capabilities(fencing=True, renew=True, linearizable_reads=True)


_shared = Table()


def factory(node_id: str) -> Fenced:
    """Returns a service for ``python -m tenure.conformance``."""
    return Fenced(_shared, node_id)


class DoubleGranting(Fenced):
    """Defective lock service that grants locks that are already held."""

    def try_acquire(self, key, ttl, timeout):
        with self.table.changed:
            self.table.grants.pop(key, None)
        return super().try_acquire(key, ttl, timeout)

    acquire = Fenced.acquire


def broken(node_id: str) -> DoubleGranting:
    """Returns a defective service that ``python -m tenure.conformance`` must reject."""
    return DoubleGranting(_shared, node_id)
