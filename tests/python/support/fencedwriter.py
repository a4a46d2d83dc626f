"""A client that writes to a fenced resource while its cluster is lost and rebuilt."""

from __future__ import annotations

import contextlib
import threading
from pathlib import Path

import tenure
from waiting import LIMIT, scaled, wait_until


class Writer:
    """Writes a fenced table, under a new fencing token each time, until it is closed."""

    def __init__(self, addresses: list[str], table: Path) -> None:
        if not table.exists():
            tenure.EpochFence.create(table)
        self.client = tenure.connect(
            addresses, session_ttl=scaled(4.0), request_timeout=scaled(5.0)
        )
        self.fence = tenure.EpochFence(table)
        self.tokens: list[int] = []
        self.fenced = 0
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        while not self._stopped.wait(0.005):
            try:
                grant = self.client.try_acquire("table")
                if grant is None:
                    continue
                with grant, self.fence.enter(grant.token):
                    self.tokens.append(grant.token)
            except tenure.FencedError:
                self.fenced += 1
            except tenure.Error:
                # There is no quorum, or the lock was lost along with it.
                continue

    def wait_for_progress(self) -> None:
        """Waits until more writes have succeeded."""
        enough = len(self.tokens) + 20
        wait_until(lambda: len(self.tokens) >= enough, "the table is written")

    def close(self) -> None:
        self._stopped.set()
        self._thread.join(LIMIT)
        self.fence.close()
        # Without a cluster, closing the session times out.
        with contextlib.suppress(tenure.OperationTimeout):
            self.client.close()
