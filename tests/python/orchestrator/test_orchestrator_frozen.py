"""A process is paused with SIGSTOP for longer than its lease, and then resumed."""

from __future__ import annotations

import pytest

from cluster import Cluster
from jobs import Database
from waiting import scaled, wait_until

pytestmark = pytest.mark.suite("integration")

LEASE_S = scaled(8.0)


def test_a_runner_that_was_frozen_is_refused_everything_when_it_goes_on(tmp_path):
    database = str(tmp_path / "writes.db")
    resource = Database(database)
    with Cluster(tmp_path, 3, request_timeout=scaled(20.0)) as cluster:
        for member in cluster:
            member.job(database)
        cluster[0].job_schedule("s", scope="singleton", lease=LEASE_S, lost_retries=5)
        run = cluster[0].job_run("s", key="once")
        frozen = wait_until(lambda: [i for i in range(3) if cluster[i].job_told()], "it runs")[0]
        first = cluster[frozen].job_told()[0]
        cluster.stop(frozen)

        # While the first runner is paused, the next attempt starts on another node with a higher
        # token.
        others = cluster.others(frozen)
        second_at = wait_until(
            lambda: [i for i in others if cluster[i].job_told()], "it is taken over"
        )[0]
        second = cluster[second_at].job_told()[0]
        assert (second["key"], second["run"], second["attempt"]) == (
            first["key"],
            run,
            first["attempt"] + 1,
        )
        assert second["token"] > first["token"]

        cluster.cont(frozen)
        zombie = wait_until(
            lambda: [t for t in cluster[frozen].job_told() if t.get("ended")],
            "the first one has ended",
        )[0]
        assert zombie["stop"] == "lost"
        assert (zombie["check"], zombie["write"], zombie["checkpoint"]) == (
            "ExpiredError",
            "FencedError",
            "FencedError",
        )
        # The end of the first attempt has no effect. The second attempt goes on and completes
        # the run.
        line = cluster[second_at].job_line(run)
        assert (line["state"], line["attempt"], line["token"]) == (
            "running",
            second["attempt"],
            second["token"],
        )
        assert cluster[second_at].job_counts()["stale_tokens"] >= 1
        cluster[second_at].job_go()
        wait_until(
            lambda: cluster[second_at].job_line(run)["state"] == "succeeded",
            "the run has succeeded",
        )
        line = cluster[frozen].job_line(run)
        assert (line["attempt"], line["token"]) == (second["attempt"], second["token"])
        ended = cluster[second_at].job_told()[0]
        assert (ended["stop"], ended["check"], ended["write"], ended["checkpoint"]) == (
            None,
            "",
            "",
            "",
        )
        assert resource.tokens() == [first["token"], second["token"], second["token"]]
        assert [len(member.job_told()) for member in cluster] == [
            int(i in (frozen, second_at)) for i in range(3)
        ]


@pytest.mark.suite("slow")
def test_who_gave_out_work_and_was_frozen_gives_out_none_when_it_goes_on(tmp_path):
    with Cluster(tmp_path, 3, request_timeout=scaled(20.0)) as cluster:
        for member in cluster:
            # A stopped process could hold the lock of a shared database file.
            member.job(str(tmp_path / f"{member.name}.db"))
            member.job_go()
        cluster[0].job_schedule("s", scope="singleton", every=1, lease=LEASE_S, lost_retries=5)
        drives = lambda among: [i for i in among if cluster[i].job_drives()]  # noqa: E731
        ran = lambda among: sum(len(cluster[i].job_told()) for i in among)  # noqa: E731
        first = wait_until(lambda: drives(range(3)), "somebody gives out work")[0]
        wait_until(lambda: ran(range(3)) >= 2, "ticks run")
        cluster.stop(first)
        others = cluster.others(first)
        second = wait_until(lambda: drives(others), "another one gives out work")[0]
        before = ran(others)
        wait_until(lambda: ran(others) >= before + 2, "ticks go on")
        cluster.cont(first)
        wait_until(
            lambda: drives(range(3)) == [second], "one gives out work, and it is the other one"
        )
        before = ran(range(3))
        wait_until(lambda: ran(range(3)) >= before + 2, "ticks go on")
        assert drives([first]) == []
        keys = [
            told["key"] for member in cluster for told in member.job_told() if told["attempt"] == 1
        ]
        assert len(keys) == len(set(keys)), "a tick was started twice"
