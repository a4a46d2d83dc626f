"""The writes of a conformance check, and their validation.

Every key is written once, so validation only has to read the acknowledged keys back. Validation
does not depend on timing, so a slow machine cannot make a correct host fail. The rules are:

- In ``sync`` mode, every acknowledged write must exist.
- In ``async`` mode, a *protected* write must exist. Any other write may be missing if the ledger
  has recorded a failover since the last validation.

A write is protected once it has survived a promotion. The promotion raises the group's floor to the
new primary's position, and no replica behind the floor is elected. Every later primary therefore
has the write.
"""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass

from tenure.errors import Error
from tenure.host_conformance._failures import Mistake
from tenure.host_conformance._testbed import Symptom, Testbed, position_of

_LOAD_INTERVAL_S = 0.02
_EXAMPLES = 3


@dataclass
class Write:
    """An acknowledged write."""

    key: str
    shard: int
    server: str
    is_protected: bool = False


Blame = Mistake | Callable[[Sequence[Write]], Mistake]
"""The likely cause of a loss, or a function that infers it from the lost writes."""


def value_of(key: str) -> str:
    """Returns the only value that is ever written to a key."""
    return f"value-of-{key}"


class History:
    """The acknowledged writes, except those that an ``async`` group has lost in a failover."""

    def __init__(self, bed: Testbed) -> None:
        self.writes: dict[str, Write] = {}
        self._bed = bed
        self._numbers = itertools.count()
        self._failovers = 0

    def _shard(self, key: str) -> int:
        return self._bed.adapter.shard(key) if self._bed.adapter.shards else 0

    def new_key(self, shards: Container[int] | None = None) -> str:
        """Returns an unused key, in one of ``shards`` if they are given."""
        for _ in range(100 * max(self._bed.adapter.shards, 1)):
            key = f"key{next(self._numbers)}"
            if shards is None or self._shard(key) in shards:
                return key
        raise self._bed.inconclusive(f"Adapter.shard maps no key to {shards}; check Adapter.shards")

    def _groups(self, keys: Iterable[str]) -> dict[str, str]:
        bed = self._bed
        if len(bed.groups) == 1:
            return dict.fromkeys(keys, next(iter(bed.groups)))
        rows = bed.wait(bed.shards.ranges, "the shard ranges")
        return {
            key: str(next(r["group"] for r in rows if r["first"] <= self._shard(key) <= r["last"]))
            for key in keys
        }

    def _group(self, key: str) -> str:
        return self._groups([key])[key]

    def try_write(self, server: str, key: str) -> bool:
        """Sends one write to a server. Returns whether it was acknowledged."""
        if not self._bed.attempt(self._bed.adapter.write, server, key, value_of(key)):
            return False
        self.writes[key] = Write(key, self._shard(key), server)
        return True

    def _try_primary(self, key: str) -> bool:
        bed = self._bed
        with contextlib.suppress(Error):
            if bed.adapter.shards:
                return self.try_write(bed.shards.locate(self._shard(key)).node, key)
            primary = bed.client.groups.status(self._group(key))["primary"]
            return primary is not None and self.try_write(primary, key)
        return False

    def write(self, count: int = 10, shards: Container[int] | None = None) -> None:
        """Writes new keys, until ``count`` of them are acknowledged."""
        for _ in range(count):
            self._write(self.new_key(shards))

    def _write(self, key: str) -> None:
        bed = self._bed
        ends: list[tuple[int, int]] = []

        def diagnose() -> Symptom | None:
            nonlocal key
            # A host may append nothing for a retry, and its replicas then cannot advance.
            key = self.new_key([self._shard(key)])
            ends.append(min(map(position_of, bed.status(self._group(key))["replicas"])))
            if bed.mode == "async" or len(ends) == 1 or ends[-1] <= ends[-2]:
                return None
            return Mistake.NO_CONFIRMATIONS, f"all replicas keep advancing, but {bed.last_error}"

        bed.wait(lambda: self._try_primary(key), "a write to be acknowledged", diagnose)

    def delete(self, key: str) -> None:
        """Deletes a key, and stops verifying it."""
        bed = self._bed
        bed.wait(
            lambda: bed.attempt(bed.adapter.delete, bed.wait_primary(self._group(key)), key),
            "a deletion to be acknowledged",
        )
        del self.writes[key]

    @contextlib.contextmanager
    def load(self, shards: Container[int] | None = None) -> Iterator[None]:
        """Writes new keys in the background."""
        stop = threading.Event()

        def write() -> None:
            while not stop.wait(_LOAD_INTERVAL_S):
                self._try_primary(self.new_key(shards))

        thread = threading.Thread(target=write, name="tenure-load", daemon=True)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    def _primaries(self) -> dict[str, tuple[str | None, int | None]]:
        rows = map(self._bed.status, self._bed.groups)
        return {row["name"]: (row["primary"], row["epoch"]) for row in rows}

    def read(self, keys: Sequence[str]) -> dict[str, tuple[str, str | None]]:
        """Reads keys from their primaries. Returns the server and the value for each key."""
        bed = self._bed
        results: dict[str, tuple[str, str | None]] = {}
        before: dict[str, tuple[str | None, int | None]] = {}

        def attempt() -> bool:
            nonlocal before
            # A deposed primary may be resynchronizing, and its results are then unreliable. Start
            # over if any group's primary or epoch has changed.
            if (current := self._primaries()) != before:
                before = current
                results.clear()
            for key, group in self._groups(keys).items():
                if (name := before[group][0]) is None:
                    return False
                try:
                    if key not in results:
                        results[key] = name, bed.adapter.read(bed.servers[name], key)
                except Exception as error:
                    bed.last_error = f"cannot read {key} on {name}: {error!r}"
                    return False
            return self._primaries() == before

        bed.wait(attempt, "the primary to serve reads")
        for _, value in results.values():
            if not isinstance(value, str | None):
                raise bed.inconclusive(f"Adapter.read must return a str or None, not {value!r}")
        return results

    def missing(self, keys: Sequence[str]) -> list[str]:
        """Returns those of the keys that do not exist on their primaries."""
        return [key for key, (_, value) in self.read(keys).items() if value is None]

    def verify_absent(self, keys: Sequence[str], blame: Mistake) -> None:
        """Raises ``HostFailure`` if a key that was discarded or deleted exists again."""
        for key, (server, value) in self.read(keys).items():
            if value is not None:
                raise self._bed.failure(blame, f"{key} was gone, but has reappeared on {server}")

    def verify(self, blame: Blame) -> None:
        """Reads the writes back, and raises ``HostFailure`` if one that must exist is missing.

        Do not call this method inside a :meth:`load` block.
        """
        bed = self._bed
        earlier, self._failovers = self._failovers, bed.failovers()
        results = self.read(list(self.writes))
        lost = [write for key, write in self.writes.items() if results[key][1] != value_of(key)]
        if lost and bed.mode == "async" and bed.failovers() > earlier:
            for write in lost:
                if not write.is_protected and results[write.key][1] is None:
                    del self.writes[write.key]
            lost = [write for write in lost if write.key in self.writes]
        if not lost:
            bed.note(f"verified {len(self.writes)} writes")
            return
        lines = [f"{len(lost)} of {len(self.writes)} acknowledged writes are lost, for example:"]
        for write in lost[:_EXAMPLES]:
            server, value = results[write.key]
            shard = f" (shard {write.shard})" if bed.adapter.shards else ""
            found = "is missing" if value is None else f"has the wrong value {value!r}"
            lines.append(
                f"  {write.key}{shard}, acknowledged by {write.server}, {found} on {server}"
            )
        raise bed.failure(blame if isinstance(blame, Mistake) else blame(lost), "\n".join(lines))

    def protect(self, group: str, blame: Blame) -> str:
        """Protects a group's writes with a switchover. Returns the new primary."""
        bed = self._bed
        bed.switch_over(bed.other_than(bed.wait_healthy(group)["primary"]))
        self.verify(blame)
        for key, owner in self._groups(self.writes).items():
            self.writes[key].is_protected |= owner == group
        return str(bed.wait_healthy(group, Mistake.KEPT_ROLE)["primary"])
