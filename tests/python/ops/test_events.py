"""``tenure events``: the cluster's event history."""

from __future__ import annotations

import json

import pytest

import tenure
from cluster import Cluster
from programs import Program, python
from shell import COMMAND, LONG_TIMEOUTS, STATUS_TIMEOUT, tenure_command, values
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")

HOLDER = f"""
import sys, tenure
client = tenure.connect(
    sys.argv[1], node_id="worker-4", session_ttl={scaled(3.0)}, request_timeout={LIMIT}
)
grant = client.acquire("backup/upload", ttl=600)
print(grant.token)
sys.stdin.read()
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), 1, request_timeout=LIMIT) as cluster:
        yield cluster


@pytest.fixture
def at(cluster):
    return ["--connect", cluster[0].address, *LONG_TIMEOUTS]


def test_killed_holder_produces_one_event_with_the_reason(cluster, at):
    follower = Program([*COMMAND, "events", "--follow", "--json", *at])
    holder = Program(python(HOLDER, cluster[0].address))
    try:
        token = int(holder.line())
        holder.kill()
        while (row := json.loads(follower.line())).get("name") != "backup/upload":
            pass
    finally:
        follower.kill()
        holder.kill()
    assert (row["kind"], row["holder"], row["token"]) == ("lock_lost", "worker-4", token)
    assert row["reason"] == "session_expired"
    result = tenure_command("events", *STATUS_TIMEOUT, *at)
    assert result.returncode == 0, result.stderr
    (line,) = [line for line in result.stdout.splitlines() if "backup/upload" in line]
    assert f"worker-4 lost the lock backup/upload, token {token}: its session expired" in line

    def on_status_page():
        events = json.loads(cluster[0].ops("/status?cluster")["body"])["events"]
        return any("backup" in text for *_, text in events or ())

    wait_until(on_status_page, "the status page lists the event")


def test_forced_releases_and_elections_are_reported_but_normal_releases_are_not(cluster, at):
    with tenure.connect(
        cluster[0].address, node_id="x", request_timeout=LIMIT, session_ttl=LIMIT
    ) as client:
        client.acquire("plain", ttl=600).release()
        kept = client.acquire("taken", ttl=600)
        assert client.force_release("taken")

        def events_with_loss():
            rows = values(tenure_command("events", "--json", *STATUS_TIMEOUT, *at).stdout)
            return rows if any(row.get("name") == "taken" for row in rows) else None

        rows = wait_until(events_with_loss, "the loss is reported")
    command, taken = [row for row in rows if row.get("name") == "taken"]
    assert (command["caller"], command["reason"]) == ("x", "locks release taken")
    assert "no certificate" in command["text"]
    assert (taken["reason"], taken["holder"], taken["token"]) == ("forced", "x", kept.token)
    assert not [row for row in rows if row.get("name") == "plain"]
    (elected,) = [row for row in rows if "is the leader in term" in row["text"]]
    assert elected["text"].startswith("n0 is the leader")
    numbers = [row["number"] for row in rows if "number" in row]
    assert numbers == sorted(numbers)


def test_restarted_follower_adds_no_election(tmp_path):
    with Cluster(tmp_path, 3, request_timeout=LIMIT) as cluster:
        follower = cluster.others(cluster.leader())[0]
        cluster.kill(follower)
        cluster.restart(follower)
        cluster[follower].wait_ready(timeout=LIMIT)
        report = json.loads(cluster[follower].ops("/status")["body"])
    # On a slow machine, the restarted member may really have won an election.
    leaders = {text.split()[0] for _, _, text in report["events"] if "is the leader" in text}
    assert leaders <= {f"n{follower}"}
