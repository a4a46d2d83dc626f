"""The shard CLI commands, run against a database whose servers are in this process."""

from __future__ import annotations

import concurrent.futures
import json
import signal
import sys

import pytest

from cluster import Cluster
from dictdb import HALF, PATIENT, Database, Server, primaries, two_groups, wait_healthy
from shell import COMMAND, LONG_TIMEOUTS, start, tenure_command, values
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("variants")


@pytest.fixture(scope="module")
def db(tmp_path_factory):
    with two_groups(tmp_path_factory.mktemp("db")) as db:
        yield db


@pytest.fixture
def run(db):
    def run(*arguments):
        options = [
            "--connect",
            ",".join(db.addresses),
            "--set",
            f"request_timeout_ms={LIMIT * 1000:.0f}",
        ]
        return tenure_command(arguments[0], *options, *arguments[1:])

    return run


def test_shards_command_lists_groups(db, run):
    # A new group's replicas are in sync at once, but count as syncing until they have reported.
    for group in ("g1", "g2"):
        wait_healthy(db["s1"].node, group)
    shown = run("shard", "list")
    assert shown.returncode == 0, shown.stderr
    rows = [line.split() for line in shown.stdout.splitlines()[:3]]
    primary_of = primaries(db["s1"].node)
    assert rows == [
        ["GROUP", "PRIMARY", "REPLICAS", "SHARDS", "RANGES"],
        ["g1", primary_of["g1"], "s1", "s2", "8192", f"0-{HALF}"],
        ["g2", primary_of["g2"], "s3", "s4", "8192", f"{HALF + 1}-16383"],
    ]
    (found,) = values(run("shard", "list", "--json").stdout)
    assert [r["group"] for r in found["ranges"]] == ["g1", "g2"]
    assert sorted(node["name"] for node in found["nodes"]) == ["s1", "s2", "s3", "s4"]
    assert (found["migrations"], found["explain"]) == ([], [])
    assert run("shard", "explain").stdout == "nothing is pending\n"
    assert run("shard", "explain", "g9").returncode == 1


def test_shards_are_migrated(db, run):
    even_slots = ",".join(map(str, range(0, 120, 2)))
    moved = run("shard", "migrate", even_slots, "g2", "--wait")
    assert (moved.returncode, moved.stdout.splitlines()[-1][-8:]) == (0, "complete"), moved.stderr
    table = run("shard", "list").stdout
    assert "8132" in table
    assert max(map(len, table.splitlines())) <= 100
    rejected = run("shard", "migrate", f"1,{HALF + 1}", "g2")
    assert rejected.returncode == 64
    assert "one command per group" in rejected.stderr
    back = run("shard", "migrate", even_slots, "g1", "--wait", "--json")
    assert [list(value) for value in values(back.stdout)] == [["migration"], ["migration", "end"]]


def test_switchover_changes_the_primary_of_a_group(db, run):
    first = primaries(db["s1"].node)["g1"]
    (other,) = {"s1", "s2"} - {first}
    switched = run("group", "switchover", "g1", "--json")
    assert switched.returncode == 0, switched.stderr
    (value,) = values(switched.stdout)
    assert value["primary"] == other
    wait_until(lambda: primaries(db["s1"].node)["g1"] == other, "the routing table is updated")
    back = run("group", "switchover", "g1", "--to", first)
    assert back.stdout.startswith(f"{first} is the primary of g1, epoch "), back.stderr
    assert int(back.stdout.split()[-1]) > value["epoch"]
    unknown_node = run("group", "switchover", "g1", "--to", "s9")
    assert unknown_node.returncode == 1
    assert " is not in the group" in unknown_node.stderr


def test_node_is_evacuated_and_restored(db, run):
    first = primaries(db["s1"].node)["g1"]
    (other,) = {"s1", "s2"} - {first}
    evacuated = run("server", "evacuate", first)
    assert (evacuated.returncode, evacuated.stdout) == (0, f"{first} is evacuated\n"), (
        evacuated.stderr
    )
    assert f"{first} is evacuating" in run("shard", "list").stdout
    wait_until(lambda: primaries(db["s1"].node)["g1"] == other, "the other replica is primary")
    stuck = run("server", "evacuate", other, "--timeout", "0.1")
    assert stuck.returncode == 1
    assert "primary of group g1, which has no available in-sync replica" in stuck.stderr
    for node in (other, first):
        assert run("server", "restore", node).returncode == 0


def test_decommission_names_the_groups_that_need_the_node(run):
    rejected = run("server", "decommission", "s1", "s2", "s3")
    assert (rejected.returncode, rejected.stdout) == (1, "")
    assert "g1" in rejected.stderr
    assert "g2" in rejected.stderr
    planned = run("shard", "plan", "--decommission", "s1,s2,s3")
    assert planned.returncode == 1
    assert "rejected: " in planned.stdout
    assert run("shard", "plan").returncode == 0


def test_roll_restarts_all_nodes_in_turn(db, run, tmp_path):
    """The command runs once per node, while that node is not the primary of any group."""
    seen = tmp_path / "seen"
    show_shards = " ".join([*COMMAND, "shard", "list", "--json", "--connect", db.addresses[0]])
    script = f"echo '\"{{node}}\"' >> {seen}; {show_shards} >> {seen}"
    script += f"; cd {tmp_path}; touch {{node}}"
    wait_until(
        lambda: not any(g["problems"] for g in db["s1"].node.groups.list()), "all are in sync"
    )
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        rolling = pool.submit(
            run, "server", "roll", "--settle", "0.1", "--json", "--", "sh", "-c", script
        )
        for name in ("s1", "s2", "s3", "s4"):
            wait_until((tmp_path / name).exists, f"the command has run for {name}")
            db.start(name, db.stop(name))
        rolled = rolling.result()
    assert rolled.returncode == 0, rolled.stderr
    records = [json.loads(line) for line in seen.read_text().splitlines()]
    assert records[::2] == ["s1", "s2", "s3", "s4"]
    for name, state in zip(records[::2], records[1::2], strict=True):
        (node,) = [node for node in state["nodes"] if node["name"] == name]
        assert (node["state"], node["primary_of"]) == ("evacuating", [])
    assert values(rolled.stdout)[-1] == {"node": "s4", "step": "restored"}
    wait_until(
        lambda: {n["state"] for n in db["s1"].node.servers.list()} == {"active"}, "all are active"
    )


def test_roll_stops_at_the_first_failure(db, run):
    no_placeholder = run("server", "roll", "--", "true")
    assert no_placeholder.returncode == 64
    assert "{node}" in no_placeholder.stderr
    failed = run(
        "server", "roll", "--nodes", "s2,s1", "--", sys.executable, "-c", "exit(3)", "{node}"
    )
    assert failed.returncode == 3
    assert "s2 remains evacuated: fix it, then run `tenure server restore s2 " in failed.stderr
    rejected = run("server", "roll", "true", "{node}")
    assert rejected.returncode == 64
    assert "s2: it is evacuating" in rejected.stderr
    assert run("server", "restore", "s2").returncode == 0


def test_interrupted_roll_names_the_evacuated_node(db, run, tmp_path):
    wait_until(
        lambda: not any(g["problems"] for g in db["s1"].node.groups.list()), "all are in sync"
    )
    script = f"cd {tmp_path}; touch {{node}}; until [ -e stop ]; do sleep 0.05; done"
    at = ["--connect", db.addresses[0], *LONG_TIMEOUTS]
    with start("server", "roll", *at, "--nodes", "s4", "sh", "-c", script) as rolling:
        try:
            wait_until((tmp_path / "s4").exists, "the command has started")
            rolling.send_signal(signal.SIGTERM)
            assert rolling.wait(LIMIT) == -signal.SIGTERM
        finally:
            (tmp_path / "stop").touch()
        assert "s4 remains evacuated" in rolling.stderr.read()
    assert run("server", "restore", "s4").returncode == 0


def test_empty_name_does_not_turn_a_replacement_into_a_removal(run):
    rejected = run("group", "add", "g1", "", "--replaces", "s2")
    assert (rejected.returncode, rejected.stdout) == (64, "")


def test_printed_names_can_be_pasted_back(tmp_path):
    node, group = "-s'1", "it's"
    with Cluster(tmp_path / "ledger", 1) as cluster, Database(cluster.addresses, [node]) as db:

        def ok(*arguments):
            result = tenure_command(*arguments, "--connect", cluster.addresses[0], *LONG_TIMEOUTS)
            assert result.returncode == 0, result
            return result.stdout

        admin = db[node].node
        wait_until(admin.servers.list, "the server is registered")
        admin.groups.create(group, [node], **PATIENT)
        wait_until(lambda: admin.groups.list()[0]["primary"], "the group has a primary")
        shown_group, shown_node, *_ = ok("shard", "list").splitlines()[1].split()
        (listed,) = values(ok("shard", "list", "--json"))
        assert (listed["nodes"][0]["name"], listed["nodes"][0]["groups"]) == (
            shown_node,
            [shown_group],
        )
        (status,) = values(ok("group", "status", shown_group, "--json"))
        assert (status["name"], status["primary"]) == (shown_group, shown_node)
        assert f"primary {shown_node}," in ok("group", "status", shown_group)
        assert ok("server", "restore", shown_node) == f"{shown_node} is in service\n"
        rolled = tenure_command(
            "server", "roll", "--connect", cluster.addresses[0], *LONG_TIMEOUTS, "true", "{node}"
        )
        assert (rolled.returncode, "a shell could interpret" in rolled.stderr) == (64, True)
        assert ok("group", "drop", shown_group, "--force") == f"dropped group {shown_group}\n"


def test_sharding_is_set_up_from_the_cli(tmp_path):
    with (
        Cluster(tmp_path / "ledger", 1) as cluster,
        Database(cluster.addresses, ["s1"]) as db,
    ):
        options = ["--connect", cluster.addresses[0]]
        empty = tenure_command("shard", "list", *options)
        assert "no groups; create one with `tenure group create" in empty.stdout, empty.stderr
        assert tenure_command("shard", "define", "16384", *options).returncode == 0
        assert "unassigned shards: 0-16383" in tenure_command("shard", "list", *options).stdout
        wait_until(db["s1"].node.servers.list, "the server is registered")
        created = tenure_command("group", "create", "g1", "--replicas", "s1", *options)
        assert created.returncode == 0, created.stderr
        db.put("key", 1)


@pytest.mark.suite("slow")
def test_migration_is_aborted_and_server_is_decommissioned(tmp_path, monkeypatch):
    with two_groups(tmp_path) as db:

        def ok(*arguments):
            at = ["--connect", db.addresses[0], *LONG_TIMEOUTS]
            result = tenure_command(*arguments, "--json", *at)
            assert result.returncode == 0, result
            return values(result.stdout)[-1]

        db.put("key", 1)
        with monkeypatch.context() as stalled:
            stalled.setattr(Server, "send", lambda *_: None)
            migration = ok("shard", "migrate", f"0-{HALF}", "g2")["migration"]
            assert ok("shard", "abort", migration) == {"aborted": migration}
            wait_until(lambda: not ok("shard", "list")["migrations"], "the migration has ended")
        assert [row["group"] for row in ok("shard", "list")["ranges"]] == ["g1", "g2"]

        assert ok("server", "decommission", "s1", "--timeout", LIMIT) == {"decommissioned": "s1"}
        assert "s1" not in {row["node"] for row in ok("group", "status", "g1")["replicas"]}
        db.stop("s1")
        assert db.get("key") == 1
