"""A process is paused with SIGSTOP for longer than its lease, and then resumed."""

from __future__ import annotations

import pytest

from cluster import Cluster
from jobs import Database
from waiting import scaled, wait_until

pytestmark = pytest.mark.suite("integration")

LEASE_S = scaled(8.0)


def test_resumed_runner_is_fenced(tmp_path):
    database = str(tmp_path / "writes.db")
    resource = Database(database)
    with Cluster(tmp_path, 3, request_timeout=scaled(20.0)) as cluster:
        for member in cluster:
            member.job(database)
        cluster[0].job_schedule("s", scope="singleton", lease=LEASE_S, lost_retries=5)
        run = cluster[0].job_run("s", key="once")
        frozen = wait_until(
            lambda: [i for i in range(3) if cluster[i].job_attempts()], "the run starts"
        )[0]
        first = cluster[frozen].job_attempts()[0]
        cluster.pause(frozen)

        # While the first runner is paused, the next attempt starts on another node with a higher
        # token.
        others = cluster.others(frozen)
        second_at = wait_until(
            lambda: [i for i in others if cluster[i].job_attempts()],
            "another node takes over the run",
        )[0]
        second = cluster[second_at].job_attempts()[0]
        assert (second["key"], second["run"], second["attempt"]) == (
            first["key"],
            run,
            first["attempt"] + 1,
        )
        assert second["token"] > first["token"]

        cluster.resume(frozen)
        zombie = wait_until(
            lambda: [t for t in cluster[frozen].job_attempts() if t.get("ended")],
            "the first attempt finishes",
        )[0]
        assert zombie["stop"] == "lost"
        assert (zombie["check"], zombie["write"], zombie["checkpoint"]) == (
            "ExpiredError",
            "FencedError",
            "FencedError",
        )
        # The stale attempt's result is ignored, and the second attempt completes the run.
        record = cluster[second_at].job_status(run)
        assert (record["state"], record["attempt"], record["token"]) == (
            "running",
            second["attempt"],
            second["token"],
        )
        assert cluster[second_at].job_counts()["stale_tokens"] >= 1
        cluster[second_at].job_finish()
        wait_until(
            lambda: cluster[second_at].job_status(run)["state"] == "succeeded",
            "the run has succeeded",
        )
        record = cluster[frozen].job_status(run)
        assert (record["attempt"], record["token"]) == (second["attempt"], second["token"])
        finished = cluster[second_at].job_attempts()[0]
        assert (finished["stop"], finished["check"], finished["write"], finished["checkpoint"]) == (
            None,
            "",
            "",
            "",
        )
        assert resource.tokens() == [first["token"], second["token"], second["token"]]
        assert [len(member.job_attempts()) for member in cluster] == [
            int(i in (frozen, second_at)) for i in range(3)
        ]


@pytest.mark.suite("slow")
def test_resumed_driver_dispatches_no_work(tmp_path):
    with Cluster(tmp_path, 3, request_timeout=scaled(20.0)) as cluster:
        for member in cluster:
            # A stopped process could hold the lock of a shared database file.
            member.job(str(tmp_path / f"{member.name}.db"))
            member.job_finish()
        cluster[0].job_schedule("s", scope="singleton", every=1, lease=LEASE_S, lost_retries=5)
        drivers = lambda among: [i for i in among if cluster[i].job_is_driver()]  # noqa: E731
        run_count = lambda among: sum(len(cluster[i].job_attempts()) for i in among)  # noqa: E731
        first = wait_until(lambda: drivers(range(3)), "a driver is elected")[0]
        wait_until(lambda: run_count(range(3)) >= 2, "ticks run")
        cluster.pause(first)
        others = cluster.others(first)
        second = wait_until(lambda: drivers(others), "another node becomes the driver")[0]
        before = run_count(others)
        wait_until(lambda: run_count(others) >= before + 2, "ticks continue")
        cluster.resume(first)
        wait_until(lambda: drivers(range(3)) == [second], "the successor is the only driver")
        before = run_count(range(3))
        wait_until(lambda: run_count(range(3)) >= before + 2, "ticks continue")
        assert drivers([first]) == []
        keys = [
            attempt["key"]
            for member in cluster
            for attempt in member.job_attempts()
            if attempt["attempt"] == 1
        ]
        assert len(keys) == len(set(keys)), "a tick was started twice"
