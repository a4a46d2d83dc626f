"""Members whose marker files show that they have lost their data bootstrap no new cluster."""

from __future__ import annotations

import shutil
import time

import pytest

import tenure
from cluster import Cluster, Member, acquired, free_address, wait_for_members, wait_for_rejection
from shell import tenure_command
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")


def lose_data(cluster: Cluster, *indexes: int) -> None:
    """Kills members and removes their data directories, but not their marker files."""
    for i in indexes:
        cluster.kill(i)
        shutil.rmtree(cluster.root / cluster[i].name)


def wait_for_refusal(member: Member) -> None:
    def reason() -> str:
        with pytest.raises(tenure.OperationTimeout) as unready:
            member.wait_ready(timeout=0.01)
        return str(unready.value)

    wait_until(lambda: "has lost its data" in reason(), f"{member.name} refuses to bootstrap")


def only_member(tmp_path, **settings):
    address = free_address()
    settings = {"peers": f"a={address}", "request_timeout": LIMIT, **settings}
    return tenure.Node(node_id="a", listen=address, data_dir=tmp_path / "data", **settings)


def next_token(node):
    with node, node.lock("k", timeout=LIMIT) as grant:
        return grant.token


def assert_refused_after_loss(tmp_path, **settings):
    shutil.rmtree(tmp_path / "data")
    with pytest.raises(tenure.errors.DataLostError, match=r"\.data\.tenure.*first_token"):
        only_member(tmp_path, **settings).close()
    assert not (tmp_path / "data").exists(), "a restore needs an empty directory"


def test_only_member_needs_a_higher_first_token_after_each_loss(tmp_path):
    last = next_token(only_member(tmp_path))
    assert_refused_after_loss(tmp_path)
    stale = last
    for _ in range(2):
        token = next_token(only_member(tmp_path, first_token=last))
        assert token > last
        stale, last = last, next_token(only_member(tmp_path))
        assert_refused_after_loss(tmp_path, first_token=stale)
    (tmp_path / ".data.tenure").unlink()
    before_us = time.time_ns() // 1_000_000 * 1_000
    assert before_us < next_token(only_member(tmp_path)) < time.time_ns() // 1_000


@pytest.mark.parametrize("marker", [None, b"", b"damaged"])
def test_member_with_its_data_starts_and_writes_a_missing_or_damaged_marker(tmp_path, marker):
    first, path = next_token(only_member(tmp_path)), tmp_path / ".data.tenure"
    path.unlink()
    if marker is not None:
        path.write_bytes(marker)
    assert next_token(only_member(tmp_path)) > first
    assert path.read_bytes() == (tmp_path / "data/identity").read_bytes()
    assert_refused_after_loss(tmp_path)


@pytest.mark.parametrize("setting", ["peers", "seeds", "bootstrap_expect"])
def test_one_marker_stops_the_bootstrap(tmp_path, setting):
    cluster = Cluster(tmp_path, 2)
    if setting != "peers":
        cluster.settings.update(peers=None, seeds=cluster.addresses)
    if setting == "bootstrap_expect":
        cluster.settings.update(bootstrap_expect=2)
    with cluster:
        last = acquired(cluster[0], "k")
        lose_data(cluster, 0, 1)
        # The member that would bootstrap is on a new machine, which has no marker.
        first, other = sorted((0, 1), key=lambda i: cluster.addresses[i] * (setting == "seeds"))
        cluster.wipe(f"n{first}")
        cluster.restart(first, wait=False)
        # By the second start, the directory is no longer empty.
        for _ in range(2):
            wait_for_refusal(cluster.restart(other, wait=False))
            with pytest.raises(tenure.OperationTimeout):
                cluster[first].wait_ready(timeout=0.5)
            cluster.kill(other)
        cluster.kill(first)
        for i in (0, 1):
            cluster.restart(i, wait=False, first_token=last)
        assert acquired(cluster[0], "k") > last


def test_member_that_has_lost_its_data_joins_and_rewrites_its_marker(tmp_path):
    with Cluster(tmp_path) as cluster:
        last = acquired(cluster[0], "k")
        lose_data(cluster, 2)
        # It is for the living cluster, not the marker, to say that the member must be replaced.
        assert "another data directory" in wait_for_rejection(cluster.restart(2, wait=False))
        lose_data(cluster, 2)
        cluster[cluster.leader()].admin.remove_member("n2")
        cluster.restart(2, peers=None, seeds=cluster.addresses)
        wait_for_members(cluster[2], "n0", "n1", "n2")
        assert acquired(cluster[2], "other") > last
        marker, identity = tmp_path / ".n2.tenure", tmp_path / "n2/identity"
        wait_until(lambda: marker.read_bytes() == identity.read_bytes(), "the marker is rewritten")


@pytest.mark.suite("variants")
def test_restore_rewrites_the_marker(tmp_path):
    file, data = tmp_path / "snapshot", tmp_path / "n0"
    with Cluster(tmp_path, 1) as cluster:
        last = acquired(cluster[0], "k")
        saved = tenure_command("snapshot", "save", file, "--connect", cluster.addresses[0])
        assert saved.returncode == 0, saved.stderr
        lose_data(cluster, 0)
        restored = tenure_command("snapshot", "restore", file, "--node-id=n0", "--data-dir", data)
        assert restored.returncode == 0, restored.stderr
        assert (tmp_path / ".n0.tenure").read_bytes() == (data / "identity").read_bytes()
        assert acquired(cluster.restart(0), "other") > last
