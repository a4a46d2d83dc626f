"""Consistency of reads across the members of a cluster."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest

import tenure
from cluster import (
    FAIL_FAST,
    LONG_TTL,
    Cluster,
    acquired,
    paused,
    read_holder,
    transfer_leadership,
)
from waiting import LIMIT

pytestmark = pytest.mark.suite("integration")


def test_reads_are_linearizable_on_every_member(tmp_path: Path) -> None:
    with Cluster(tmp_path, **FAIL_FAST) as cluster:

        def assert_visible(key: str, token: int) -> None:
            for member in cluster:
                assert (read_holder(member, key) or {}).get("token") == token, (key, member.name)

        for turn in range(6):
            key = f"k{turn}"
            token = acquired(cluster[turn % 3], key, ttl=LONG_TTL)
            assert_visible(key, token)
            if turn == 2:
                transfer_leadership(cluster)
                assert_visible(key, token)

        # A deposed leader has missed a grant. It resumes while the other members are paused, so
        # it cannot confirm its state and must fail the read.
        leader = cluster.leader()
        deposed, others = cluster[leader], [cluster[i] for i in cluster.others(leader)]
        with contextlib.ExitStack() as isolation:
            with paused(deposed):
                token = acquired(others[0], "missed", ttl=LONG_TTL)
                read = deposed.start("holder", "missed")
                isolation.enter_context(paused(*others))
            with pytest.raises(tenure.UnavailableError):
                read.result(LIMIT)
        assert_visible("missed", token)
