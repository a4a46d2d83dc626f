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
    connected,
    free_address,
    paused,
    wait_for_lease_expiry,
    wait_for_members,
    wait_for_rejection,
)
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")


def test_sole_voter_cannot_transfer_leadership_or_be_removed(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        member = cluster[0]
        for call in (member.admin.transfer_leader, lambda: member.admin.remove_member(member.name)):
            with pytest.raises(tenure.MisuseError, match="voter"):
                call()


def test_leadership_transfer(tmp_path):
    with Cluster(tmp_path, **PATIENT) as cluster:
        held = cluster[0].try_acquire("k", ttl=600)
        for _ in range(3):
            old = cluster.leader()
            to = (old + 1) % 3

            def try_transfer(by: Member = cluster[(old + 2) % 3], to: int = to) -> bool:
                by.admin.transfer_leader(f"n{to}")
                return cluster[to].view()["role"] == "leader"

            # Another member may win the election if this one is slow.
            wait_until(try_transfer, f"n{to} is the leader")
        assert cluster[2].holder("k")["token"] == held
        with pytest.raises(tenure.NotFoundError, match="nobody"):
            cluster[0].admin.transfer_leader("nobody")


def test_removed_member_is_rejected_and_can_be_replaced(tmp_path):
    with Cluster(tmp_path, **PATIENT) as cluster:
        removed = cluster.others(cluster.leader())[0]
        held = cluster[removed].try_acquire("k", ttl=600)
        others = cluster.others(removed)
        cluster[others[0]].admin.remove_member(f"n{removed}")
        wait_for_members(cluster[others[1]], *(f"n{i}" for i in others))
        with pytest.raises(tenure.NotFoundError):
            cluster[others[0]].admin.remove_member(f"n{removed}")
        # A removed member cannot rejoin with its old directory, and the error gives the reason.
        cluster.kill(removed)
        restarted = cluster.restart(removed, wait=False)
        assert "removed" in wait_for_rejection(restarted)
        if restarted.opened.exception(LIMIT) is None:
            with pytest.raises(tenure.errors.PoisonedError, match="removed"):
                restarted.wait_ready(timeout=LIMIT)
        restarted.kill()
        # The replacement starts with an empty directory.
        seeds = [cluster.addresses[i] for i in others]
        new = cluster.start_member("n3", free_address(), peers=None, seeds=seeds)
        cluster.members[removed] = new
        new.wait_ready(timeout=LIMIT)
        wait_until(
            lambda: all(m["voter"] for m in new.admin.members()), "the new member is a voter"
        )
        wait_for_members(cluster[others[0]], *(f"n{i}" for i in others), "n3")
        assert new.holder("k")["token"] == held
        assert acquired(new, "other") > held


def test_member_that_is_down_is_logged_once_and_blocks_other_removals(tmp_path):
    with Cluster(tmp_path, timing={}, **PATIENT) as cluster, connected(cluster) as client:
        down, healthy = cluster.others(cluster.leader())
        cluster.kill(down)
        for admin in (client.admin, cluster[healthy].admin):
            with pytest.raises(tenure.errors.UnsafeError, match=f"n{down} is not healthy"):
                admin.remove_member(f"n{healthy}")
        client.acquire("k", timeout=LIMIT).release()
        leader = cluster[cluster.leader()]

        def logged(message: str) -> int:
            lines = leader.log.read_text().splitlines()
            return sum(message in line and f"n{down}" in line for line in lines)

        wait_until(lambda: logged("member is unreachable"), "the leader logs the failure")
        assert logged("member is unreachable") == logged("member is reachable again") + 1
        cluster.restart(down)
        wait_until(
            lambda: logged("member is unreachable") == logged("member is reachable again"),
            "the leader logs the return",
        )


def test_forced_removal_ignores_a_member_that_is_down(tmp_path):
    with Cluster(tmp_path, 4, **PATIENT) as cluster:
        leader = cluster.leader()
        down, removed, kept = cluster.others(leader)
        cluster.kill(down)
        cluster[kept].admin.remove_member(f"n{removed}", force=True)
        wait_for_members(cluster[kept], *(f"n{i}" for i in (leader, down, kept)))


def test_nodes_started_concurrently_with_the_same_seeds_form_one_cluster(tmp_path):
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
            "all four members are voters",
        )
        token = acquired(cluster[3], "k", ttl=600)
        assert all(member.holder("k")["token"] == token for member in cluster)
        # Joining is idempotent, so a member can restart with the same seeds.
        cluster.kill(3)
        cluster.restart(3)
        wait_for_members(cluster[3], "n0", "n1", "n2", "n3")
        assert cluster[3].holder("k")["token"] == token


def test_join_token_admits_one_node_once(tmp_path):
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
        for node in [joiner(name, join_token=join_token) for name, join_token in invalid.items()]:
            assert "token" in wait_for_rejection(node), node.name
        assert cluster[0].status()["cluster"]["net"]["rejected"]["join_token"] >= len(invalid)
        admitted = joiner("n3", join_token=token)
        admitted.wait_ready(timeout=LIMIT)
        wait_for_members(admitted, "n0", "n3")
        # A token cannot be used twice.
        cluster[0].admin.remove_member("n3")
        admitted.kill()
        cluster.wipe("n3")
        assert "token" in wait_for_rejection(joiner("n3", join_token=token))
    # The members have exited, so no file disappears during the scan.
    for path in cluster.root.rglob("*"):
        assert not path.is_file() or token.encode() not in path.read_bytes(), path


def test_wiped_member_is_rejected(tmp_path):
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
def test_member_restored_from_an_old_backup_is_rejected_after_a_leader_change(tmp_path, taken):
    def copy(source: Path, target: Path, name: str) -> None:
        shutil.copytree(source / name, target / name)

    # The killed process's session outlasts the restarts.
    with Cluster(tmp_path / "now", **PATIENT) as cluster:
        backup = tmp_path / "backup"
        backup.mkdir()
        leader = cluster.leader()
        behind = cluster.others(leader)[0]
        if taken == "before its last start":
            cluster.kill(behind)
            copy(cluster.root, backup, f"n{behind}")
            cluster.restart(behind)
        else:
            cluster.pause(behind)
            copy(cluster.root, backup, f"n{behind}")
            cluster.resume(behind)
        session = cluster[leader]
        token = acquired(session, "k", ttl=600)
        for _ in range(100):
            session.release(acquired(session, "often"))
        cluster.converged()
        if taken == "since its last start":
            # The ledger records how far the member has acknowledged the log, for later leaders.
            wait_until(
                lambda: session.view()["persisted_log_ends"].get(f"n{behind}", 0) > 100,
                "the progress is persisted",
            )
        cluster.kill(behind)
        # The leader restarts too, so that only the ledger can know of the member's progress.
        cluster.kill(leader)
        cluster.restart(leader, wait=False)
        cluster.wipe(f"n{behind}")
        copy(backup, cluster.root, f"n{behind}")
        old = cluster.restart(behind, wait=False)
        reason = wait_for_rejection(old)
        assert (
            "data directory was rolled back" in reason or "its data directory is a copy" in reason
        )
        holder = wait_until(lambda: cluster[leader].holder("k"), "the other members serve reads")
        assert holder["token"] == token


def test_lock_granted_after_its_request_timed_out_is_released(tmp_path):
    # The request is cancelled after the next session renewal.
    with Cluster(tmp_path, request_timeout=scaled(1.5), session_ttl=scaled(10.0)) as cluster:
        leader = cluster.leader()
        others = cluster.others(leader)
        with paused(*(cluster[i] for i in others)), pytest.raises(tenure.UnavailableError):
            cluster[leader].try_acquire("k")
        # The interrupted request may be granted now, although its caller has given up.
        assert acquired(cluster[others[0]], "k")


@pytest.mark.suite("slow")
def test_two_clusters_with_the_same_id_reject_each_other(tmp_path):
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
                    "the connection is rejected",
                )
            for member in (two[0], stray):
                assert_unavailable(member)
            stray.kill()
            two.restart(1)
            assert acquired(two[1], "after")
