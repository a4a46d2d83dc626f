"""A client that requests large responses and never reads them."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import rawwire as wire

from cluster import LONG_TTL, PATIENT, Cluster, connected

pytestmark = pytest.mark.suite("integration")

LOCKS, QUERIES = 2_000, 100


def peak_memory_mb(pid: int) -> int:
    status = Path(f"/proc/{pid}/status").read_text()
    return int(re.search(r"VmHWM:\s+(\d+)", status)[1]) >> 10


# The locks are discarded with the cluster, because releasing each of them would be slow.
def test_unread_responses_are_not_built(tmp_path: Path) -> None:
    """All responses together would take 200 MB."""
    with Cluster(tmp_path, 1, **PATIENT) as cluster, connected(cluster, **PATIENT) as client:
        held = [
            client.acquire_all(
                [f"lock-{number}" for number in range(start, start + 200)],
                ttl=LONG_TTL,
                metadata=b"m" * 1_000,
            )
            for start in range(0, LOCKS, 200)
        ]
        before = peak_memory_mb(cluster[0].process.pid)
        query = wire.chunked_locks_request("lock-", LOCKS)
        with wire.RawConnection(cluster[0].address, "hostile") as raw:
            for _ in range(QUERIES):
                raw.send(query)
            # Connections are served in turn, so each read would let one hostile query run.
            for _ in range(QUERIES):
                assert client.holder("lock-0") is not None
            assert peak_memory_mb(cluster[0].process.pid) - before < 64
    # Dropping the grants is harmless only now that their client is closed.
    del held
