"""All interfaces use the same names, and show the same status."""

from __future__ import annotations

import json
import re

import pytest

import tenure
import tenure.aio
from cluster import Member, free_address
from dictdb import (
    replica_status,
    wait_healthy,
    wait_registered,
)
from paths import ROOT
from shell import LONG_TIMEOUTS, tenure_command, values
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

# The class of each command. Its name is also that of the C++ class, and the prefix in C.
CLASSES = {
    "group": tenure.groups.Groups,
    "server": tenure.groups.Servers,
    "shard": tenure.shards.Shards,
    "schedule": tenure.orchestrator.Orchestrator,
}
# The subcommands without a method of their name, and the methods that they use instead.
EXCEPTIONS = {
    # It runs a program between these calls.
    "server roll": ["evacuate", "wait", "restore"],
    "shard list": ["ranges", "migrations"],
    # An orchestrator has both schedules and runs, so the bare verbs would be ambiguous.
    "schedule list": ["schedules"],
    "schedule show": ["get"],
    "schedule run": ["run_now"],
    "schedule next": ["next_fires"],
    # It lists the jobs of `tenure once`, which belong to no orchestrator.
    "schedule jobs": [],
}


def subcommands(command):
    listing = tenure_command(command, "-h").stdout.partition("\nCommands:\n")[2]
    return set(re.findall(r"^  ([a-z-]+)", listing.partition("\n\n")[0], re.MULTILINE)) - {"help"}


def headers(pattern):
    text = "".join(path.read_text() for path in (ROOT / "include/tenure").glob(pattern))
    return re.sub(r"//[^\n]*|/\*.*?\*/", "", text, flags=re.DOTALL)


@pytest.mark.parametrize("command", CLASSES)
def test_every_subcommand_has_a_method_of_the_same_name(command):
    name = CLASSES[command].__name__
    classes = headers("*.hpp").replace("[[nodiscard]] ", "")
    (cpp,) = re.findall(rf"\nclass {name}\b[^;{{]*\{{(.*?)\n\}};", classes, re.DOTALL)
    languages = {
        "Python": dir(CLASSES[command]),
        "C": re.findall(rf"\btenure_{name.lower()}_(\w+)\(", headers("*.h")),
        "C++": re.findall(r"\n  Result<.*?> (\w+)\(", cpp),
    }
    if command != "shard":
        languages["asyncio"] = dir(getattr(tenure.aio, name))
    expected = {
        method
        for subcommand in subcommands(command)
        for method in EXCEPTIONS.get(f"{command} {subcommand}", [subcommand.replace("-", "_")])
    }
    assert expected
    for language, methods in languages.items():
        assert expected <= set(methods), language


def test_every_exception_is_a_subcommand():
    for command, subcommand in map(str.split, EXCEPTIONS):
        assert subcommand in subcommands(command)


def test_all_interfaces_agree_on_a_primary_that_gossip_cannot_reach(tmp_path):
    address = free_address()
    # The lease must outlive the killed server.
    common = {"gossip_listen": "127.0.0.1:0", "session_ttl": 3600, "exit_dir": "off"}
    own = {"data_dir": tmp_path / "n", "listen": address, "peers": {"n": address}}
    with tenure.Node(node_id="n", request_timeout=LIMIT, **own, **common) as node:
        server = Member({"node_id": "a", "connect": address, **common}, tmp_path / "a.log")
        try:
            server.wait_ready(timeout=LIMIT)
            server.start_replica("g1")
            wait_registered(node, "a")
            node.groups.create("g1", ["a"], lease_ttl=3600)
            wait_healthy(node)
            wait_until(node.peers)
        finally:
            server.kill()
        wait_until(lambda: replica_status(node, "a")["unreachable"])

        status = node.groups.status("g1")
        (replica,) = status["replicas"]
        assert (status["state"], status["primary"], replica["state"]) == ("serving", "a", "primary")
        assert node.groups.list() == [status]
        # The status page is served from a cache.
        wait_until(lambda: json.loads(node.ops("/status").body)["groups"] == [status])
        (row,) = node.admin.execute("SHOW GROUPS").dicts()
        assert (row["state"], row["primary_node"], row["epoch"]) == (
            "serving",
            "a",
            status["epoch"],
        )
        assert node.admin.execute("SHOW REPLICAS").dicts()[0]["state"] == "primary"
        # The command does not gossip, so it lacks only the hint.
        shown = tenure_command("group", "status", "--json", "--connect", address, *LONG_TIMEOUTS)
        assert values(shown.stdout) == [{**status, "replicas": [{**replica, "unreachable": False}]}]
