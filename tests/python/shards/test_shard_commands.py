"""The shard CLI commands, run against a database whose servers are in this process."""

from __future__ import annotations

import json
import sys

import pytest

from cluster import Cluster
from dictdb import HALF, Database, leaders, two_groups
from shell import COMMAND, tenure_command, values
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")


@pytest.fixture(scope="module")
def db(tmp_path_factory):
    with two_groups(tmp_path_factory.mktemp("db")) as db:
        yield db


@pytest.fixture
def run(db):
    def run(*words):
        at = [
            "--connect",
            ",".join(db.addresses),
            "--set",
            f"request_timeout_ms={LIMIT * 1000:.0f}",
        ]
        return tenure_command(words[0], *at, *words[1:])

    return run


def test_shards_are_shown(db, run):
    shown = run("shards")
    assert shown.returncode == 0, shown.stderr
    rows = [line.split() for line in shown.stdout.splitlines()[:3]]
    led = leaders(db["s1"].shards)
    assert rows == [
        ["GROUP", "LEADER", "MEMBERS", "SHARDS", "RANGES"],
        ["g1", led["g1"], "s1", "s2", "8192", f"0-{HALF}"],
        ["g2", led["g2"], "s3", "s4", "8192", f"{HALF + 1}-16383"],
    ]
    (found,) = values(run("shards", "--json").stdout)
    assert [r["group"] for r in found["ranges"]] == ["g1", "g2"]
    assert sorted(node["name"] for node in found["nodes"]) == ["s1", "s2", "s3", "s4"]
    assert (found["moves"], found["why"]) == ([], [])
    assert run("shards", "why").stdout == "nothing waits\n"
    assert run("shards", "why", "g9").returncode == 64


def test_shards_move(db, run):
    odd = ",".join(map(str, range(0, 120, 2)))
    moved = run("move", odd, "g2", "--wait")
    assert (moved.returncode, moved.stdout.splitlines()[-1][-7:]) == (0, "is done"), moved.stderr
    table = run("shards").stdout
    assert "8132" in table
    assert max(map(len, table.splitlines())) <= 100
    refused = run("move", f"1,{HALF + 1}", "g2")
    assert refused.returncode == 64
    assert "one command per group" in refused.stderr
    back = run("move", odd, "g1", "--wait", "--json")
    assert [list(value) for value in values(back.stdout)] == [["move"], ["move", "end"]]


def test_switchover_changes_the_primary_of_a_group(db, run):
    """The order is the one of the shards, which knows who is in sync."""
    first = leaders(db["s1"].shards)["g1"]
    (other,) = {"s1", "s2"} - {first}
    led = run("switchover", "tenure/group/g1", "--json")
    assert led.returncode == 0, led.stderr
    (value,) = values(led.stdout)
    assert value["holder"] == other
    wait_until(lambda: leaders(db["s1"].shards)["g1"] == other, "the shards say so")
    back = run("switchover", "tenure/group/g1", "--to", first)
    assert back.stdout.startswith(f"{first} leads g1, epoch "), back.stderr
    assert int(back.stdout.split()[-1]) > value["epoch"]
    stranger = run("switchover", "tenure/group/g1", "--to", "s9")
    assert stranger.returncode != 0
    assert "not in sync" in stranger.stderr


def test_a_node_is_drained_and_taken_back(db, run):
    first = leaders(db["s1"].shards)["g1"]
    (other,) = {"s1", "s2"} - {first}
    drained = run("drain", first)
    assert (drained.returncode, drained.stdout) == (0, f"{first} leads no group\n"), drained.stderr
    assert f"{first} is draining" in run("shards").stdout
    wait_until(lambda: leaders(db["s1"].shards)["g1"] == other, "the other one leads")
    stuck = run("drain", other, "--timeout", "0.1")
    assert stuck.returncode == 1
    assert "primary of group g1, which has no other in-sync replica" in stuck.stderr
    assert run("undrain", other).returncode == run("undrain", first).returncode == 0


def test_leave_names_the_groups_that_need_a_node(run):
    refused = run("leave", "s1", "s2", "s3")
    assert (refused.returncode, refused.stdout) == (1, "")
    assert "g1" in refused.stderr
    assert "g2" in refused.stderr
    planned = run("shards", "plan", '{"decommission": ["s1", "s2", "s3"]}')
    assert planned.returncode == 1
    assert "forbidden: " in planned.stdout
    assert run("shards", "plan").returncode == 0


def test_all_nodes_are_restarted_in_turn(db, run, tmp_path):
    """The command runs once for each node, while that node leads nothing."""
    seen = tmp_path / "seen"
    look = " ".join([*COMMAND, "shards", "--json", "--connect", db.addresses[0]])
    rolled = run(
        *("roll", "--settle", "0.1", "--json"),
        *("--", "sh", "-c", f"echo '\"{{node}}\"' >> {seen}; {look} >> {seen}"),
    )
    assert rolled.returncode == 0, rolled.stderr
    told = [json.loads(line) for line in seen.read_text().splitlines()]
    assert told[::2] == ["s1", "s2", "s3", "s4"]
    for name, state in zip(told[::2], told[1::2], strict=True):
        (node,) = [node for node in state["nodes"] if node["name"] == name]
        assert (node["state"], node["primary_of"]) == ("evacuating", [])
    assert values(rolled.stdout)[-1] == {"node": "s4", "step": "undrained"}
    wait_until(lambda: {n["state"] for n in db["s1"].shards.nodes()} == {"active"}, "all serve")


def test_a_roll_stops_at_the_first_failure(db, run):
    nobody = run("roll", "--", "true")
    assert nobody.returncode == 64
    assert "{node}" in nobody.stderr
    failed = run("roll", "--nodes", "s2,s1", "--", sys.executable, "-c", "exit(3)", "{node}")
    assert failed.returncode == 3
    assert "s2 stays drained: look after it, then `tenure undrain s2`" in failed.stderr
    refused = run("roll", "true", "{node}")
    assert refused.returncode == 64
    assert "s2 is draining" in refused.stderr
    assert run("undrain", "s2").returncode == 0


def test_a_cluster_begins_with_commands(tmp_path):
    with (
        Cluster(tmp_path / "ledger", 1) as cluster,
        Database(cluster.addresses, ["s1"]) as db,
    ):
        at = ["--connect", cluster.addresses[0]]
        empty = tenure_command("shards", *at)
        assert "no groups: see `tenure shards group`" in empty.stdout, empty.stderr
        assert tenure_command("shards", "define", "16384", *at).returncode == 0
        assert "no group has 0-16383" in tenure_command("shards", *at).stdout
        wait_until(db["s1"].shards.nodes, "the server is known")
        made = tenure_command(
            "shards", "group", "g1", "--members", "s1", "--shards", "0-16383", *at
        )
        assert made.returncode == 0, made.stderr
        db.put("key", 1)
        ordered = tenure_command("shards", "order", '{"primary": "s9", "group": "g1"}', *at)
        assert ordered.returncode == 64
        assert "replica" in ordered.stderr
