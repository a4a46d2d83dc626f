"""Acknowledged grants survive crashes and restarts of the members."""

from __future__ import annotations

import itertools
from pathlib import Path

import pytest

import tenure
from cluster import (
    LONG_TTL,
    PATIENT,
    Cluster,
    acquired,
    connected,
)
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")


def test_grants_survive_a_full_restart_and_a_damaged_log_is_rejected(tmp_path: Path) -> None:
    with Cluster(tmp_path, **PATIENT) as cluster, connected(cluster) as client:
        grants = {f"k{i}": client.acquire(f"k{i}", ttl=LONG_TTL, timeout=LIMIT) for i in range(20)}
        tokens = {key: grant.token for key, grant in grants.items()}
        tokens["of-member"] = acquired(cluster[1], "of-member", ttl=LONG_TTL)
        cluster.restart_all()
        for member in cluster:
            assert {key: member.holder(key)["token"] for key in tokens} == tokens

        # The middle of the log must have been synced, so make every member write these entries.
        for i in range(10):
            tokens[f"later{i}"] = acquired(cluster[0], f"later{i}", ttl=LONG_TTL)
            cluster.converged()
        victim = cluster.others(cluster.leader())[0]
        cluster.kill(victim)
        log = max(
            (tmp_path / f"n{victim}").glob("wal-*"),
            key=lambda path: len(path.read_bytes().rstrip(b"\0")),
        )
        content = bytearray(log.read_bytes())
        content[len(content.rstrip(b"\0")) // 2] ^= 0x10
        log.write_bytes(content)
        damaged = cluster.restart(victim, wait=False)
        assert isinstance(damaged.opened.exception(), tenure.errors.DataCorruptError)
        damaged.shutdown()

        first, second = (cluster[i] for i in cluster.others(victim))
        assert acquired(first, "next") > max(tokens.values())
        assert {key: second.holder(key)["token"] for key in tokens} == tokens
        for grant in grants.values():
            grant.release()


def test_quickly_restarted_leader_grants_nothing_twice(tmp_path: Path) -> None:
    """A leader that restarts within the election timeout first recovers its earlier grants."""
    timing = {"election_min": scaled(2.0), "election_max": scaled(3.0)}
    with Cluster(tmp_path, **PATIENT, **timing) as cluster:
        leader = cluster.leader()
        tokens = {f"k{i}": acquired(cluster[leader], f"k{i}", ttl=LONG_TTL) for i in range(10)}
        cluster.kill(leader)
        restarted = cluster.restart(leader, wait=False)
        # Check the very first response. Each attempt uses a new key, because one that timed out
        # may have been granted.
        keys = map("new{}".format, itertools.count())
        (first,) = wait_until(lambda: [restarted.try_acquire(next(keys), ttl=LONG_TTL)])
        assert first is not None
        assert first > max(tokens.values())
        for key, token in tokens.items():
            assert restarted.holder(key)["token"] == token, key
            assert restarted.try_acquire(key) is None
