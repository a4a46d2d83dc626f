"""Recovery from permanent quorum loss, as described in docs/operations/backup.md."""

from __future__ import annotations

import itertools
import re
import shutil

import pytest

import tenure
from cluster import (
    Cluster,
    Member,
    acquired,
    assert_same_decisions,
    wait_for_members,
    wait_for_rejection,
)
from fencedwriter import Writer
from shell import tenure_command, values
from waiting import scaled, scaled_ms, wait_until

pytestmark = pytest.mark.suite("integration")

TOKEN_GAP = 1 << 32
"""Number of tokens that a recovery skips."""


def wait_for_seeds_hint(waiting: Member) -> None:
    """Waits until a member started with ``peers`` reports that it needs ``seeds``."""

    def reason() -> str:
        with pytest.raises(tenure.OperationTimeout) as unready:
            waiting.wait_ready(timeout=0.01)
        return str(unready.value)

    wait_until(lambda: "set `seeds` instead" in reason(), "the error suggests seeds")


def test_recovery_from_quorum_loss_keeps_tokens_increasing(tmp_path):
    with Cluster(tmp_path / "cluster", session_ttl=scaled(4.0)) as cluster:
        writer = Writer(cluster.addresses, tmp_path / "table")
        try:
            writer.wait_for_progress()
            survivor = str(cluster.root / "n0")
            running = tenure_command("recover", "--inspect", "--data-dir", survivor)
            assert (running.returncode, "in use by another process" in running.stderr) == (1, True)
            cluster.kill(1)
            cluster.kill(0)
            early = tenure_command("recover", "--data-dir", survivor)
            assert (early.returncode, "member n2 is reachable" in early.stderr) == (1, True)
            cluster.kill(2)
            # One disk is lost. The other is set aside, to be started again after the recovery.
            cluster.wipe("n1")
            (tmp_path / "kept").mkdir()
            shutil.move(cluster.root / "n2", tmp_path / "kept")

            inspected = tenure_command("recover", "--inspect", "--json", TENURE_DATA_DIR=survivor)
            before = values(inspected.stdout)[0]
            assert (before["node"], sorted(before["members"])) == ("n0", ["n0", "n1", "n2"])
            recovered = tenure_command("recover", "--data-dir", survivor)
            assert recovered.returncode == 0, recovered.stderr
            # The survivor knows only short sessions, but a lost one may have the default TTL.
            assert int(re.search(r"waiting (\d+) s", recovered.stderr)[1]) > 10
            again = tenure_command("recover", "--data-dir", survivor)
            assert (again.returncode, "needs no recovery" in again.stderr) == (1, True)

            # The table and the client need no intervention.
            cluster.restart(0)
            writer.wait_for_progress()
            tokens = writer.tokens[:]
            steps = [b - a for a, b in itertools.pairwise(tokens)]
            assert min(steps) > 0, "tokens must increase"
            assert sum(step > TOKEN_GAP // 2 for step in steps) == 1
            assert (tokens[-1] > before["last_token"] + TOKEN_GAP, writer.fenced) == (True, 0)

            at = [
                "--connect",
                cluster.addresses[0],
                "--set",
                f"request_timeout_ms={scaled_ms(30_000)}",
            ]
            with writer.client.shards() as shards:
                wait_until(
                    lambda: any(entry["code"] == "frozen" for entry in shards.explain()),
                    "the shards are reported as frozen",
                )
                assert tenure_command("group", "confirm", *at).returncode == 0
                wait_until(lambda: not shards.explain(), "nothing is blocked")

            for path in (tmp_path / "kept").iterdir():
                shutil.move(path, cluster.root)
            old = cluster.restart(2, wait=False)
            assert "empty directory" in wait_for_rejection(old)
            old.kill()
            cluster.wipe("n2")
            wait_for_seeds_hint(cluster.restart(2, wait=False))
            cluster.kill(2)
            cluster.restart(2, peers=None, seeds=[cluster.addresses[0]])
            wait_for_members(cluster[0], "n0", "n2")
            assert acquired(cluster[2], "other") > tokens[-1]
            writer.wait_for_progress()
            assert_same_decisions(cluster[0], cluster[2])
        finally:
            writer.close()


def test_new_cluster_starts_above_first_token(tmp_path):
    ahead_of_the_clock = 1 << 60
    with Cluster(tmp_path, 1, first_token=ahead_of_the_clock) as cluster:
        token = acquired(cluster[0], "k")
        assert token > ahead_of_the_clock + TOKEN_GAP
        cluster.kill(0)
        cluster.restart(0)
        assert token < acquired(cluster[0], "other") < ahead_of_the_clock + 2 * TOKEN_GAP
