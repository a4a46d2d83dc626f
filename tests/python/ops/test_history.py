"""The history: what happened to a group, why, and who ran which command."""

from __future__ import annotations

import contextlib
import json
import subprocess
import time
import urllib.parse
import urllib.request

import pytest
from failsafe_group import local_state, settle
from model_group import ModelGroup, poll

import tenure
from certs import TlsCluster
from cluster import free_address
from paths import ROOT
from shell import values
from waiting import LIMIT, scaled, wait_until


def history(group):
    return values(group.command("group", "history", group.name, "--json", "--limit", 1000))


def last(events, kind):
    return [event for event in events if event["kind"] == kind][-1]


def wait_for_event(group, kind):
    def is_recorded():
        return kind in {row["kind"] for row in group.operator.admin.execute("SHOW EVENTS").dicts()}

    poll(is_recorded, f"the history has an event {kind}")


def timeline(group):
    def read():
        return json.loads(group.operator.ops("/status?cluster").body)["group_histories"]

    return poll(read, "the status has the history")[group.name]["timeline"]


def wait_for_log(member, text):
    wait_until(lambda: text in member.log.read_text(), f"{member.name} logs {text!r}")


@pytest.mark.suite("integration")
def test_commands_are_stored_and_logged_with_their_caller(tmp_path):
    with TlsCluster(tmp_path, 1, request_timeout=LIMIT) as cluster:

        def connect(name):
            settings = {"node_id": name, "request_timeout": LIMIT, "session_ttl": LIMIT}
            return tenure.connect(cluster.addresses, **settings, **cluster.ca.client(name))

        def commands(client):
            rows = reversed(client.admin.execute("SHOW EVENTS").dicts())
            rows = [row for row in rows if row["kind"] == "command"]
            return [(row["caller"], row["text"].partition(" ran: ")[2]) for row in rows]

        with connect("alice") as alice, connect("web") as web:
            alice.admin.set_acl("alice * read lock revoke admin\nweb job read lock")
            token = alice.admin.join_token_create("n9")
            alice.force_release("job")
            with pytest.raises(tenure.Error, match="n7 is not a member"):
                alice.admin.remove_member("n7")
            with pytest.raises(tenure.Error, match="revoke"):
                web.force_release("job")
            cluster[0].force_release("other")
            expected = [
                ("alice", "acl set (+ alice * read lock revoke admin; + web job read lock)"),
                ("alice", "member join-token n9"),
                ("alice", "locks release job"),
                ("alice", "member remove n7"),
                ("n0", "locks release other"),
            ]
            # A command that is retried may be listed twice.
            assert list(dict.fromkeys(commands(alice))) == expected
            assert set(commands(web)) == {("alice", "locks release job")}
        for _, command in expected:
            wait_for_log(cluster[0], f"ran: {command}")
        wait_for_log(cluster[0], "failed: member remove n7: ")
        assert token not in cluster[0].log.read_text()


@pytest.mark.suite("slow")
def test_every_kind_of_command_names_its_caller(tmp_path):
    with (
        TlsCluster(tmp_path, 3) as cluster,
        ModelGroup(tmp_path, name="orders", cluster=cluster) as group,
    ):
        group.form("async", lease_ttl=8, switchover_timeout=LIMIT)
        commands = [
            "group pause orders",
            "group resume orders",
            "group switchover orders --to b",
            "server evacuate c",
            "server restore c",
            "group failover orders --force",
            "group drop orders --force",
            "shard define 4",
            "shard balance off",
            "schedule pause nightly",
            "schedule resume nightly",
            "gossip rotate-key",
            "acl remove",
            "member transfer-leadership n1",
            "member remove n2 --force",
        ]
        group.command("snapshot", "save", tmp_path / "backup")
        group.command("group", "alter", "orders", "--unclean-election")
        schedule = json.dumps(
            {"cron": "0 3 * * *", "scope": "singleton", "tasks": [{"kind": "compact"}]}
        )
        group.command("exec", f"CREATE SCHEDULE nightly AS '{schedule}'")
        for command in commands:
            group.command(*command.split())
        commands += ["snapshot save", "group alter orders (unclean_election=true)"]
        commands += ["catalog commit (schedule define nightly)"]
        events = values(group.command("events", "--json", "--limit", 1000))
        assert set(commands) <= {e["reason"] for e in events if e.get("caller") == "admin"}
        assert history(group)[-1]["kind"] == "group_dropped"


@pytest.mark.suite("slow")
def test_blocked_election_is_explained_and_its_record_never_changes(tmp_path):
    with ModelGroup(tmp_path, name="orders") as group:
        group.form("async", lease_ttl=scaled(2.0))
        group.switch("c", lag=3600)
        group.wait_in_sync("ab")
        primary, before_ms = group.status()["primary"], time.time() * 1000
        group.kill("ab")
        wait_for_event(group, "election_blocked")
        group.command("group", "accept-loss", "orders", "c", "--force", "--timeout", LIMIT)
        events = history(group)
        kinds = ("lease_lost", "election_blocked", "command", "failover")
        # On a slow machine, the successor's lease may lapse too.
        until_failover = events[: events.index(last(events, "failover")) + 1]
        lost, blocked, command, failover = story = [last(until_failover, kind) for kind in kinds]
        times = [before_ms, *(event["at_ms"] for event in story), time.time() * 1000]
        assert times == sorted(times)
        assert lost["reason"] == f"the process of {primary} exited"
        assert blocked["positions"].keys() == set("abc")
        assert command["positions"]["c"] != command["positions"][primary]
        assert (failover["successor"], failover["max_loss_ms"]) == ("c", None)
        assert any("c left the in-sync set" in event["text"] for event in events)
        assert "tenure/" not in group.command("events")
        for event in story:
            wait_for_log(group.cluster[0], event["text"])
        end_ms = failover["at_ms"]
        gap = poll(lambda: [s for s in timeline(group) if s["to_ms"] == end_ms], "the gap")[0]
        assert gap["primary"] is None
        assert gap["from_ms"] <= lost["at_ms"]
        assert blocked["reason"] in gap["reason"]

        group.command("snapshot", "save", tmp_path / "backup")
        group.cluster.kill(0)
        group.cluster.restart(0)
        assert history(group)[: len(events)] == events
        assert group.cluster[0].log.read_text().count(failover["text"]) == 1
        group.replace_cluster(tmp_path / "backup")
        restored = history(group)
        assert restored[: len(events)] == events
        assert times[-1] < last(restored, "recovered")["at_ms"] < time.time() * 1000
        with pytest.raises(AssertionError, match="did you mean"):
            group.command("group", "history", "ordres")


@pytest.mark.suite("slow")
def test_replacement_of_a_primary_with_a_failed_disk_is_a_failover(tmp_path):
    with ModelGroup(tmp_path) as group:
        group.form("sync", lease_ttl=8)
        group.switch("a", disk="error")
        group.wait_for_writes(on="bc")
        assert "a could not serve" in group.promotions()[-1]["text"]
        assert last(history(group), "primary_failing")["holder"] == "a"
        poll(lambda: "group_failover" in group.alerts(), "the failover raises an alert")
        assert "latest failovers: " in group.command("group", "status", group.name)


@contextlib.contextmanager
def prometheus(root, targets, token_file):
    """Runs Prometheus with the shipped rules, and yields a function that queries it."""
    job = {
        "job_name": "tenure",
        "authorization": {"credentials_file": str(token_file)},
        "static_configs": [{"targets": targets}],
    }
    config = {
        "global": {"scrape_interval": f"{scaled(3):.0f}s", "evaluation_interval": "1s"},
        "rule_files": [str(ROOT / "deploy/alerts.yml")],
        "scrape_configs": [job],
    }
    (root / "prometheus.yml").write_text(json.dumps(config))
    address = free_address()
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def query(expression):
        body = urllib.parse.urlencode({"query": expression}).encode()
        try:
            with opener.open(f"http://{address}/api/v1/query", body, LIMIT) as response:
                return json.load(response)["data"]["result"]
        except OSError:
            return []

    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"]
    command = ["prometheus", *options, f"--web.listen-address={address}"]
    with subprocess.Popen(command, cwd=root) as process:
        try:
            yield query
        finally:
            process.kill()


class ScrapedCluster(TlsCluster):
    def start_member(self, name, address, **settings):
        return super().start_member(name, address, **{"ops_listen": free_address(), **settings})


@pytest.mark.suite("slow")
@pytest.mark.timeout(20 * LIMIT)
def test_prometheus_that_scrapes_only_the_members_fires_the_alerts(tmp_path):
    token_file = tmp_path / "token"
    token_file.touch(0o600)
    token_file.write_text("0123456789abcdef" * 4)
    with (
        ScrapedCluster(tmp_path, 3, ops_read_token_file=str(token_file)) as cluster,
        ModelGroup(tmp_path, name="orders", cluster=cluster, failsafe=True) as group,
        prometheus(tmp_path, [m.settings["ops_listen"] for m in cluster], token_file) as query,
    ):

        def wait_for_alert(name, labels='subject="orders"', state="firing"):
            selector = f'ALERTS{{alertname="Tenure{name}", alertstate=~"{state}", {labels}}}'
            poll(lambda: query(selector), selector)

        group["c"].settings.update(cluster.ca.client("c", days=13))
        group.form("async")
        for _ in range(3):
            primary = settle(group).primary
            group.kill(primary)
            group.wait_for_writes(on=set("abc") - {primary})
            wait_for_alert("GroupFailover")
            wait_for_alert("GroupBoundedLoss")
            group.start(primary)
        wait_for_alert("GroupFlapping")

        primary = settle(group).primary
        for member in range(3):
            cluster.pause(member)
        poll(lambda: local_state(group, primary) == "in_use", "failsafe is in use")
        for member in range(3):
            cluster.resume(member)
        wait_for_alert("GroupFailsafeUsed")
        poll(lambda: len(query("tenure_group_lossy_failovers_total >= 3")) == 3, "the counters")

        primary = settle(group).primary
        group.operator.groups.pause("orders")
        group.switch(primary, disk="error")
        wait_for_alert("GroupPrimaryFailing", state="pending|firing")
        wait_for_alert("GroupPrimaryFailing")
        wait_for_alert("CertificateExpires", 'node="c"')
        # This rule allows for an hour of maintenance; deploy/alerts_test.yml covers the rest.
        wait_for_alert("GroupPaused", state="pending")
