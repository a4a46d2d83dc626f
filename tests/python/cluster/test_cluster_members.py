"""Cluster membership: joins, removals, leadership transfers and rejected nodes."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import tenure
from cluster import (
    FAIL_FAST,
    LONG_TTL,
    PATIENT,
    Cluster,
    Member,
    acquired,
    assert_unavailable,
    free_address,
    paused,
    wait_for_lease_expiry,
    wait_for_members,
    wait_for_rejection,
)
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")


def test_a_cluster_of_one_has_nobody_to_lead_instead(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        member = cluster[0]
        for call in (member.admin.transfer_leader, lambda: member.admin.remove_member(member.name)):
            with pytest.raises(tenure.MisuseError, match="voter"):
                call()


def test_the_leadership_is_handed_over(tmp_path):
    with Cluster(tmp_path, **PATIENT) as cluster:
        held = cluster[0].try_acquire("k", ttl=600)
        for _ in range(3):
            old = cluster.leader()
            to = (old + 1) % 3

            def led(by: Member = cluster[(old + 2) % 3], to: int = to) -> bool:
                by.admin.transfer_leader(f"n{to}")
                return cluster[to].view()["role"] == "leader"

            # Another member may win the election if this one is slow.
            wait_until(led, f"n{to} leads")
        assert cluster[2].holder("k")["token"] == held
        with pytest.raises(tenure.InvalidArgumentError, match="nobody"):
            cluster[0].admin.transfer_leader("nobody")


# Scenario F31 of docs/evidence.md.
def test_a_removed_member_is_told_so_and_replaced(tmp_path):
    with Cluster(tmp_path, **PATIENT) as cluster:
        gone = cluster.others(cluster.leader())[0]
        held = cluster[gone].try_acquire("k", ttl=600)
        rest = cluster.others(gone)
        cluster[rest[0]].admin.remove_member(f"n{gone}")
        wait_for_members(cluster[rest[1]], *(f"n{i}" for i in rest))
        with pytest.raises(tenure.InvalidArgumentError):
            cluster[rest[0]].admin.remove_member(f"n{gone}")
        # A removed member cannot take part with its old directory, and is told why.
        cluster.kill(gone)
        back = cluster.restart(gone, wait=False)
        assert "removed" in wait_for_rejection(back)
        if back.opened.exception(LIMIT) is None:
            with pytest.raises(tenure.errors.PoisonedError, match="removed"):
                back.wait_ready(timeout=LIMIT)
        back.kill()
        # The replacement has an empty directory. It may even have the same name.
        seeds = [cluster.addresses[i] for i in rest]
        new = cluster.start_member("n3", free_address(), peers=None, seeds=seeds)
        cluster.members[gone] = new
        new.wait_ready(timeout=LIMIT)
        wait_until(lambda: all(m["voter"] for m in new.admin.members()), "it votes")
        wait_for_members(cluster[rest[0]], *(f"n{i}" for i in rest), "n3")
        assert new.holder("k")["token"] == held
        assert acquired(new, "other") > held


def test_nodes_that_start_at_once_with_the_same_seeds_are_one_cluster(tmp_path):
    # The killed process's session outlasts its restart.
    with Cluster(tmp_path, 0, **PATIENT) as cluster:
        addresses = [free_address() for _ in range(4)]
        # Three nodes know each other. The fourth knows one of them.
        for i, address in enumerate(addresses):
            seeds = addresses[:3] if i < 3 else addresses[1:2]
            cluster.members.append(cluster.start_member(f"n{i}", address, peers=None, seeds=seeds))
        for member in cluster:
            member.wait_ready(timeout=LIMIT)
        wait_until(
            lambda: all(sum(m["voter"] for m in member.admin.members()) == 4 for member in cluster),
            "all four vote",
        )
        token = acquired(cluster[3], "k")
        assert all(member.holder("k")["token"] == token for member in cluster)
        # Joining is idempotent, so a member can restart with the same seeds.
        cluster.kill(3)
        cluster.restart(3)
        wait_for_members(cluster[3], "n0", "n1", "n2", "n3")
        assert cluster[3].holder("k")["token"] == token


# Invariant I-34 of docs/testing.md.
def test_a_join_token_lets_one_node_in_once(tmp_path):
    with Cluster(tmp_path, 1, join_tokens="required", **PATIENT) as cluster:

        def joiner(name: str, **settings: object) -> Member:
            member = cluster.start_member(
                name,
                free_address(),
                peers=None,
                join_tokens=None,
                seeds=cluster.addresses,
                **settings,
            )
            cluster.members.append(member)
            return member

        token = cluster[0].admin.join_token_create("n3", ttl=LONG_TTL)
        assert len(token) == 64
        expired = cluster[0].admin.join_token_create("n5", ttl=1)
        wait_for_lease_expiry(cluster[0], 1.1)
        invalid = {"n1": None, "n2": "0" * 64, "n4": token, "n5": expired}
        for node in [joiner(name, join_token=given) for name, given in invalid.items()]:
            assert "token" in wait_for_rejection(node), node.name
        let_in = joiner("n3", join_token=token)
        let_in.wait_ready(timeout=LIMIT)
        wait_for_members(let_in, "n0", "n3")
        # A token cannot be used twice.
        cluster[0].admin.remove_member("n3")
        let_in.kill()
        cluster.wipe("n3")
        assert "token" in wait_for_rejection(joiner("n3", join_token=token))
    # The members have ended, so no file disappears meanwhile.
    for path in cluster.where.rglob("*"):
        assert not path.is_file() or token.encode() not in path.read_bytes(), path


# Scenario F29 of docs/evidence.md.
def test_a_wiped_member_is_refused_by_the_others(tmp_path):
    with Cluster(tmp_path, **PATIENT) as cluster:
        token = acquired(cluster[0], "k", ttl=600)
        cluster.kill(2)
        cluster.wipe("n2")
        wiped = cluster.restart(2, wait=False)
        assert "another data directory" in wait_for_rejection(wiped)
        if wiped.opened.exception(LIMIT) is None:
            assert wiped.view()["role"] == "none"
        assert cluster[1].holder("k")["token"] == token


@pytest.mark.suite("slow")
@pytest.mark.parametrize("taken", ["before its last start", "since its last start"])
def test_an_old_backup_is_refused_whoever_leads(tmp_path, taken):
    def copy(source: Path, target: Path, name: str) -> None:
        # The backup includes the marker file, so the node cannot detect the restore by itself.
        shutil.copytree(source / name, target / name)
        shutil.copy(source / f".{name}.tenure", target)

    # The killed process's session outlasts the restarts.
    with Cluster(tmp_path / "now", **PATIENT) as cluster:
        backup = tmp_path / "backup"
        backup.mkdir()
        leader = cluster.leader()
        behind = cluster.others(leader)[0]
        if taken == "before its last start":
            cluster.kill(behind)
            copy(cluster.where, backup, f"n{behind}")
            cluster.restart(behind)
        else:
            cluster.stop(behind)
            copy(cluster.where, backup, f"n{behind}")
            cluster.cont(behind)
        session = cluster[leader]
        token = acquired(session, "k", ttl=600)
        for _ in range(100):
            session.release(acquired(session, "often"))
        cluster.converged()
        if taken == "since its last start":
            # The ledger records how far the member has acknowledged the log, for later leaders.
            wait_until(
                lambda: session.view()["persisted_log_ends"].get(f"n{behind}", 0) > 100,
                "that is noted",
            )
        cluster.kill(behind)
        # The leader restarts too, so that only the ledger can know of the member's progress.
        cluster.kill(leader)
        cluster.restart(leader, wait=False)
        cluster.wipe(f"n{behind}")
        copy(backup, cluster.where, f"n{behind}")
        old = cluster.restart(behind, wait=False)
        why = wait_for_rejection(old)
        assert "older than the cluster has recorded" in why or "its data directory is a copy" in why
        assert wait_until(lambda: cluster[leader].holder("k"), "the others go on")["token"] == token


def test_a_lock_that_was_granted_without_an_answer_is_given_back(tmp_path):
    # The request is cancelled after the next session renewal.
    with Cluster(tmp_path, request_timeout=scaled(1.5), session_ttl=scaled(10.0)) as cluster:
        leader = cluster.leader()
        others = cluster.others(leader)
        with paused(*(cluster[i] for i in others)), pytest.raises(tenure.UnavailableError):
            cluster[leader].try_acquire("k")
        # The interrupted request may be granted now, although its caller has given up.
        assert acquired(cluster[others[0]], "k")


# Scenario F30 of docs/evidence.md.
@pytest.mark.suite("slow")
def test_two_clusters_of_one_name_refuse_each_other(tmp_path):
    with Cluster(tmp_path / "one", 2, **FAIL_FAST) as one:
        assert acquired(one[0], "k")
        one.kill(0)
        one.kill(1)
        two = Cluster(tmp_path / "two", 2, peers=one.settings["peers"], **FAIL_FAST)
        two.addresses = one.addresses
        with two:
            assert acquired(two[0], "k")
            two.kill(1)
            # A member of the first cluster starts at the address of a member of the second one.
            stray = one.restart(1, wait=False)
            for member in (two[0], stray):
                wait_until(
                    lambda member=member: (
                        member.view()["net"]["rejected"].get("Incarnation", 0) > 0
                    ),
                    "it refuses",
                )
            for member in (two[0], stray):
                assert_unavailable(member)
            stray.kill()
            two.restart(1)
            assert acquired(two[1], "after")
