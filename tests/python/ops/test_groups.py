"""Replica groups in ``tenure group``, the status, the SQL tables, the metrics and the events."""

from __future__ import annotations

import concurrent.futures
import contextlib
import json
import re
import signal

import pytest

import tenure
from cluster import Cluster
from dictdb import wait_registered
from shell import LONG_TIMEOUTS, start, tenure_command, values
from tenure.replica import EMPTY, HostReport, Position
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")

LEASE_TTL = scaled(10.0)
PATIENT = ["--lease-ttl", LEASE_TTL]
LOCK = "tenure/group/orders"
ABOUT_PAST_FAILOVERS = {"group_failover", "group_flapping", "group_bounded_loss"}


class Server:
    """A server whose log is only a position. It replicates whenever it is asked for it."""

    modes = ("async",)

    def __init__(self, group, name, end, *, is_paused=False):
        self.group, self.name, self.end = group, name, end
        self.upstream, self.is_paused, self.failing = None, is_paused, set()
        self.report = {}
        self.node = tenure.connect(
            group.address,
            node_id=name,
            gate_refresh_window=10.0,
            session_ttl=scaled(10.0),
            request_timeout=LIMIT,
        )
        self.node.wait_ready(timeout=LIMIT)
        self.replica = self.node.replica("orders", self, address=f"{name}:1")
        self.replica.start()

    def position(self, _group):
        if "position" in self.failing:
            raise OSError("the disk is broken")
        upstream = self.group.servers.get(self.upstream)
        if upstream is not None and not self.is_paused:
            self.end = upstream.end
        return HostReport(self.end, **self.report) if self.report else self.end

    def follow(self, _group, primary, _epoch):
        self.upstream = primary and primary.node

    def promote(self, _group, epoch):
        if "promote" in self.failing:
            raise OSError("the disk is read-only")
        self.upstream, self.end = None, Position(epoch, 0 if self.end is EMPTY else self.end.offset)

    def write(self, records):
        wait_until(self.replica.check, f"the gate of {self.name} is open")
        with self.replica.write() as permit:
            self.end = Position(permit.epoch, self.end.offset + records)
            permit.finish_at(self.end.offset)


class Group:
    """The servers of the group ``orders``, and an operator's client."""

    def __init__(self, address, client):
        self.address, self.client, self.servers = address, client, {}

    def start(self, name, end=EMPTY, **options):
        self.servers[name] = Server(self, name, end, **options)
        wait_registered(self.client, name)

    def stop(self, name):
        """Stops a server without waiting for a switchover, and returns its position."""
        server = self.servers.pop(name)
        # A primary has no time to secure its last writes.
        with contextlib.suppress(tenure.OperationTimeout):
            server.replica.close(timeout=0)
        server.node.close(timeout=LIMIT)
        return server.end

    def run(self, *arguments):
        return tenure_command("--connect", self.address, *LONG_TIMEOUTS, *arguments)

    def ok(self, *arguments):
        result = self.run(*arguments)
        assert result.returncode == 0, result
        return result.stdout

    def create(self, names="abc", *settings):
        for name in names:
            self.start(name)
        self.ok("group", "create", "orders", "--replicas", ",".join(names), *PATIENT, *settings)
        self.wait_healthy()

    def rows(self, table):
        return self.client.admin.execute(f"SHOW {table}").dicts()

    def status(self):
        def complete():
            # If the member responds late, the status has no groups, and none of their alerts.
            status = json.loads(self.client.ops("/status?cluster").body)
            return status if status["ledger_known"] else None

        return wait_until(complete, "the status includes the ledger")

    def wait_healthy(self):
        def is_healthy():
            (group,) = self.rows("GROUPS")
            return group["problems"] is None and group["floor_epoch"] == group["epoch"]

        wait_until(is_healthy, "the group is healthy")

    def wait_for_alerts(self, *ids):
        def found():
            alerts = [a for a in self.status()["alerts"] if a["id"].startswith(("group", "call"))]
            alerts = [alert for alert in alerts if alert["id"] not in ABOUT_PAST_FAILOVERS]
            return [alerts] if tuple(alert["id"] for alert in alerts) == ids else None

        return wait_until(found, f"the alerts are {ids}")[0]

    def wait_for_failovers(self, count):
        def found():
            events = [row for row in self.rows("EVENTS") if row["kind"] == "failover"]
            return events if len(events) == count else None

        return wait_until(found, f"failover {count} is recorded")[0]


@pytest.fixture
def group(tmp_path):
    with (
        Cluster(tmp_path, 1) as cluster,
        tenure.connect(cluster.addresses[0], request_timeout=LIMIT, session_ttl=LIMIT) as client,
    ):
        group = Group(cluster.addresses[0], client)
        try:
            yield group
        finally:
            for name in list(group.servers):
                group.stop(name)


def test_switchover_waits_until_the_successor_has_applied_its_log(group):
    group.create("ab")
    primary, successor = group.servers.values()
    successor.report = {"applied": 0}
    primary.write(30)
    (alert,) = group.wait_for_alerts("group_replica_degraded")
    assert "b needs longer than switchover_timeout_ms" in alert["text"]
    assert "APPLY_LAG" in group.ok("group", "status", "orders")
    assert group.status()["groups"][0]["replicas"][1]["apply_lag_ms"] > 0

    result = group.run("group", "switchover", "orders", "--timeout", 0.5)
    assert result.returncode == 1
    assert "timed out waiting for group orders, whose primary keeps serving" in result.stderr
    with pytest.raises(tenure.OperationTimeout, match="to apply the log"):
        primary.replica.resign(timeout=0)
    primary.write(1)
    successor.report = {"applied": 31}
    group.ok("group", "alter", "orders", "--switchover-timeout", LIMIT)
    assert "b is the primary" in group.ok("group", "switchover", "orders", "--timeout", LIMIT)


def test_server_that_refuses_clients_raises_an_alert(group):
    group.create("ab")
    group.servers["a"].report = {"refuses_clients": True}
    (alert,) = group.wait_for_alerts("group_refusing_clients")
    assert "a refuses new clients" in alert["text"]
    group.servers["a"].report = {}
    group.wait_healthy()


@pytest.mark.suite("variants")
def test_position_and_lag_are_shown_everywhere(group):
    assert group.ok("group", "status").startswith("no groups; create one with `tenure group create")
    group.create()
    group.servers["c"].is_paused = True
    group.servers["a"].write(30)
    epoch = group.servers["a"].end.epoch
    (alert,) = group.wait_for_alerts("group_under_replicated")
    assert "c is not in sync" in alert["text"]
    wait_until(lambda: group.rows("GROUPS")[0]["floor_offset"] == 30, "the floor has risen")

    summary, _, *lines = group.ok("group", "status", "orders").splitlines()
    assert summary == (
        f"group orders: async, primary a, epoch {epoch}, 2 of 3 in sync, a failover may lose "
        f"{5 + LEASE_TTL:g} s, floor {epoch}:30"
    )
    assert lines[0].split() == ["a", "a:1", "primary", f"{epoch}:30", "0.0", "s", "0"]
    *columns, lag, _, lag_offset = lines[2].split()
    assert (columns, lag_offset) == (["c", "c:1", "out", "of", "sync", f"{epoch}:0"], "30")
    assert float(lag) > 0
    assert "c is not in sync" in group.ok("status", "--timeout", LIMIT)

    a, b, c = group.rows("REPLICAS")
    assert (a["is_primary"], b["is_primary"], b["log_offset"], b["lag_ms"]) == (True, False, 30, 0)
    assert (c["in_sync"], c["log_epoch"], c["log_offset"], c["lag_offset"]) == (False, epoch, 0, 30)
    status = group.status()
    assert status["shards"] is None
    assert status["groups"][0]["replicas"][2]["position"] == {"epoch": epoch, "offset": 0}
    samples = {
        'tenure_replica_lag_offset{group="orders",node="c"} 30.0',
        'tenure_replica_in_sync{group="orders",node="c"} 0.0',
        'tenure_group_mode{group="orders",mode="async"} 1.0',
    }
    wait_until(lambda: samples <= set(group.client.ops("/metrics").body.splitlines()))

    rejected = group.run("group", "switchover", "orders", "--to", "c")
    assert (rejected.returncode, "not in sync" in rejected.stderr) == (1, True)
    rolled = group.run("server", "roll", "true", "{node}")
    assert "cannot roll a: c is not confirmed to be in sync" in rolled.stderr
    group.servers["c"].is_paused = False
    group.wait_for_alerts()


def test_group_appears_under_one_name(group):
    group.create("ab")
    with group.client.acquire("user-lock"):

        def counts():
            return [group.status()["counts"][name] for name in ("locks", "waiting")]

        wait_until(lambda: counts() == [1, 0], "only the user's lock is counted")
        assert "user-lock" in group.ok("locks", "list", "--limit", 1)
        views = [json.dumps([group.status(), *map(group.rows, ("LOCKS", "WAITERS", "GATES"))])]
        views += [server.node.ops("/status").body for server in group.servers.values()]
        views += [group.ok(noun, "list") for noun in ("locks", "gate")]
    assert re.findall(r"g/orders|tenure/\w+", " ".join(views)) == []
    assert LOCK in group.ok("locks", "list", "tenure/")
    assert "g/orders" in group.ok("gate", "list", "--all")
    wait_until(lambda: LOCK in group.client.ops("/status/locks?prefix=tenure/").body)

    def replica_view():
        status = json.loads(group.servers["b"].node.ops("/status").body)
        return status["health"]["level"], [g["primary"] for g in status["groups"] or []]

    wait_until(lambda: replica_view() == ("ok", ["a"]), "a replica shows its group as healthy")


@pytest.mark.suite("variants")
def test_probes_tell_the_primary_from_a_connected_replica(group):
    def codes(probe):
        return [server.node.ops(f"/health/{probe}").status for server in group.servers.values()]

    group.create("ab", "--failure-timeout", 4 * LIMIT)
    wait_until(lambda: codes("primary/orders") == [200, 503])
    wait_until(lambda: codes("replica/orders?lag=0.5") == [503, 200])
    assert codes("primary/other") == codes("replica/other") == [404, 404]
    for lag in ("16MB", "-1", "nan", "1e99", ""):
        assert codes(f"replica/orders?lag={lag}") == [400, 400]
    group.servers["b"].replica.report_link(False)
    wait_until(lambda: codes("ready") == [200, 503])
    assert codes("replica/orders") == [503, 503]


def test_new_group_is_not_in_sync_before_its_first_synchronization(group):
    for name in "abc":
        group.start(name, is_paused=True)
    group.client.groups.create("orders", ["a", "b", "c"], lease_ttl=LEASE_TTL, lag_limit=4 * LIMIT)
    wait_until(lambda: group.rows("REPLICAS")[0]["state"] == "primary")
    replicas = group.rows("REPLICAS")
    assert [(r["state"], r["in_sync"]) for r in replicas[1:]] == [("syncing", True)] * 2
    assert group.rows("GROUPS")[0]["in_sync"] == 1
    (alert,) = group.wait_for_alerts("group_under_replicated")
    assert "b has not completed its first synchronization" in alert["text"]
    assert "1 of 3 in sync" in group.run("group", "status", "orders").stdout
    for name in "bc":
        group.servers[name].is_paused = False
    group.wait_for_alerts()


def test_status_of_a_lone_primary_promises_what_its_crash_reports(group):
    group.create("a", "--failure-timeout", LIMIT)
    assert f"a failover may lose {LIMIT + LEASE_TTL:g} s" in group.ok("group", "status")


def test_every_failover_states_its_loss(group):
    group.create("abc", "--failure-timeout", 4 * LIMIT)
    group.servers["a"].write(30)
    wait_until(lambda: group.rows("GROUPS")[0]["floor_offset"] == 30, "the floor has risen")

    group.servers["a"].failing.add("position")
    group.wait_for_alerts("callback_failing")
    # The primary would step down by itself, but only after the failure timeout.
    group.client.force_release(LOCK)
    event = group.wait_for_failovers(1)
    assert (event["holder"], event["max_loss_ms"]) == ("a", 1000 * (5 + LEASE_TTL))
    assert f"at most {5 + LEASE_TTL:g} s of writes were lost" in group.ok("events")
    assert "a: callback position is failing: " in group.ok("group", "status")
    (error,) = group.rows("CALLBACK_ERRORS")
    assert (error["node"], error["callback"], error["failing"]) == ("a", "position", True)
    # A replica lags only if it lacks a client's write.
    group.servers[event["successor"]].write(1)
    _, alert = group.wait_for_alerts("group_under_replicated", "callback_failing")
    assert "the disk is broken" in alert["text"]
    group.servers["a"].failing.clear()
    group.wait_for_alerts()
    assert "a: callback position failed earlier: " in group.ok("group", "status")

    # Every server returns with an empty disk.
    for name in "abc":
        group.stop(name)
    for name in "abc":
        group.start(name)
    wait_until(
        lambda: "no reporting replica has reached" in group.run("group", "status").stdout, "blocked"
    )
    assert group.run("group", "status").returncode == 1
    wait_until(
        lambda: "c no data (unproven)" in group.wait_for_alerts("group_no_primary")[0]["text"],
        "the alert lists the positions",
    )
    assert group.status()["health"]["level"] == "critical"
    assert "loses all of the group's data" in group.run("group", "status").stdout
    lead = group.wait_for_alerts("group_no_primary")[0]["text"].partition(" Status: ")[0]
    assert "loses all of the group's data" in lead
    assert group.ok("group", "accept-loss", "orders", "b").startswith("b is the primary of orders")
    newest = next(row for row in group.rows("EVENTS LIKE 'orders%'") if row["kind"] == "failover")
    assert (newest["kind"], newest["max_loss_ms"]) == ("failover", None)
    assert "any number of writes may be lost" in newest["text"]
    (alert,) = group.wait_for_alerts("group_unbounded_loss")
    reason = group.rows("GROUPS")[0]["last_loss_reason"]
    assert reason in alert["text"]
    assert f"had no bound on its loss: {reason}" in group.ok("group", "status")


def test_failing_primary_of_a_paused_group_is_failed_over_by_hand(group):
    group.create("abc", "--failure-timeout", 1)
    assert group.ok("group", "pause", "orders") == "paused group orders\n"
    group.servers["a"].replica.report_unhealthy("the disk is full")
    failing, _, paused = group.wait_for_alerts(
        "group_primary_failing", "group_replica_degraded", "group_paused"
    )
    assert (failing["node"], "the disk is full" in failing["text"]) == ("a", True)
    assert paused["fix"].endswith("group resume orders")
    assert group.status()["health"]["level"] == "critical"
    assert "cannot serve, paused" in group.ok("group", "status")
    (row,) = group.rows("GROUPS")
    assert (row["paused"], row["persistence"]) == (True, "buffered")
    assert row["primary_fault"]
    assert group.rows("REPLICAS")[0]["unhealthy"] == "the disk is full"
    samples = {
        'tenure_group_primary_failing{group="orders"} 1.0',
        'tenure_group_paused{group="orders"} 1.0',
        'tenure_replica_unhealthy{group="orders",node="a"} 1.0',
    }
    wait_until(lambda: samples <= set(group.client.ops("/metrics").body.splitlines()))

    shown = group.ok("group", "failover", "orders", "--to", "c", "--timeout", LIMIT)
    assert shown.startswith("c is the primary of orders")
    assert values(group.ok("group", "resume", "orders", "--json")) == [{"resumed": "orders"}]
    group.servers["a"].replica.report_healthy()
    group.wait_for_alerts()


def test_create_stops_waiting_for_a_server_that_never_starts(group):
    group.start("a")
    result = group.run("group", "create", "orders", "--replicas", "a,b", "--wait=0.3")
    assert result.returncode != 0
    assert "timed out waiting for the servers of orders: b is not registered" in result.stderr
    assert group.client.groups.list() == []


def test_better_copy_is_discarded_only_with_force(group):
    group.start("a", Position(0, 7))
    group.start("b", Position(0, 3))
    spares = "unassigned nodes: a (position 0:7), b (position 0:3)"
    wait_until(lambda: spares in group.ok("shard", "list"))
    group.ok("group", "create", "orders", "--replicas", "a,b", *PATIENT)
    wait_until(lambda: [row["log_offset"] for row in group.rows("REPLICAS")] == [7, 3])
    command = ["group", "switchover", "orders", "--to", "b", "--timeout", LIMIT]
    refused = group.run(*command)
    assert (refused.returncode, "0:7" in refused.stderr) == (1, True)
    assert group.ok(*command, "--force").startswith("b is the primary")


def test_group_is_administered_from_the_command_line(group):
    group.start("a", Position(0, 7))
    group.start("b")
    group.ok("group", "create", "orders", "--replicas", "b,a", "--mode", "async", *PATIENT)
    wait_until(
        lambda: "name the first primary" in group.run("group", "status").stdout, "a has reported"
    )
    assert group.ok("group", "switchover", "orders", "--to", "a").startswith("a is the primary")
    group.wait_healthy()
    for primary in "ba":
        (value,) = values(group.ok("group", "switchover", "orders", "--json"))
        assert (value["group"], value["primary"]) == ("orders", primary)
        group.wait_healthy()
    assert "Switchover of group orders from b to a completed" in group.ok("events")

    group.ok("group", "alter", "orders", "--unclean-election")
    assert group.rows("GROUPS")[0]["unsafe_options"] == "unclean_election"
    (fix,) = wait_until(
        lambda: [a["fix"] for a in group.status()["alerts"] if "unclean_election" in a["text"]],
        "the unsafe option raises an alert",
    )
    fixed = tenure_command(*LONG_TIMEOUTS, *fix.split()[1:])
    assert fixed.returncode == 0, fixed
    assert group.rows("GROUPS")[0]["unsafe_options"] is None

    group.start("c")
    group.ok("group", "add", "orders", "c", "--replaces", "b", "--wait", "--timeout", LIMIT)
    group.ok("group", "alter", "orders", "--size", 1)
    group.ok("group", "remove", "orders", "c", "--wait", "--timeout", LIMIT)
    (shown,) = values(group.ok("group", "status", "--json", "orders"))
    assert [replica["node"] for replica in shown["replicas"]] == ["a"]

    assert group.run("group", "alter", "orders").returncode == 64
    assert group.run("group", "accept-loss", "orders", "b").returncode == 1
    for typo in (["status", "ordres"], ["drop", "ordres"]):
        assert 'did you mean "orders"?' in group.run("group", *typo).stderr
    assert "has a primary" in group.run("group", "accept-loss", "orders").stderr
    assert "--force" in group.run("group", "drop", "orders").stderr
    group.ok("group", "drop", "orders", "--force")
    assert group.rows("GROUPS") == []


@pytest.mark.parametrize("fault", ["lag", "promote"])
def test_roll_does_not_restart_a_primary_whose_switchover_failed(group, tmp_path, fault):
    group.create("ab", "--lag-limit", scaled(20.0), "--switchover-timeout", 0.5)
    if fault == "lag":
        group.servers["b"].is_paused = True
        group.servers["a"].write(1)
    else:
        group.servers["b"].failing.add("promote")
    rolled = group.run(
        "server", "roll", "--nodes", "a", "--timeout", 2, "touch", tmp_path / "ran-{node}"
    )
    assert (rolled.returncode, "a remains evacuated" in rolled.stderr) == (1, True), rolled
    assert not (tmp_path / "ran-a").exists()


def test_roll_waits_for_a_new_process_that_is_proven(group, tmp_path):
    group.create("ab")
    options = ["--nodes", "b", "--settle", "0"]
    not_restarted = group.run("server", "roll", *options, "--timeout", 0.5, "true", "{node}")
    assert "no new process has registered" in not_restarted.stderr
    group.ok("server", "restore", "b")

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        command = ["server", "roll", "--connect", group.address, *LONG_TIMEOUTS, *options]
        rolling = pool.submit(tenure_command, *command, "touch", tmp_path / "ran-{node}")
        wait_until((tmp_path / "ran-b").exists, "the command has run")
        group.stop("b")
        group.servers["a"].write(1)
        group.start("b", is_paused=True)
        assert not concurrent.futures.wait([rolling], timeout=1.0).done
        group.servers["b"].is_paused = False
        rolled = rolling.result()
    assert rolled.returncode == 0, rolled.stderr
    assert [row["proven"] for row in group.rows("REPLICAS")] == [True, True]


def test_ctrl_c_withdraws_a_switchover(group):
    def successor():
        return group.client.groups.status("orders")["successor"]

    group.create("ab", "--failure-timeout", 4 * LIMIT)
    primary = group.servers["a"]
    wait_until(primary.replica.check, "the gate is open")
    with primary.replica.write() as permit:
        options = ["--connect", group.address, *LONG_TIMEOUTS, "--timeout", LIMIT]

        def is_withdrawn():
            # On a busy machine, the command may be killed before it has unwound.
            command = start("group", "switchover", "orders", "--to", "b", *options)
            wait_until(successor, "the request")
            command.send_signal(signal.SIGINT)
            command.communicate(timeout=LIMIT)
            assert command.returncode == -signal.SIGINT
            return successor() is None

        wait_until(is_withdrawn)
        permit.finish_at(primary.end.offset)
    primary.write(1)
