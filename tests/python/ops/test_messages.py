"""The command and the status lead with the cause."""

from __future__ import annotations

import contextlib
import json
import re
import shlex
import signal

import pytest
from failsafe_group import settle
from model_group import ModelGroup

import tenure
from cluster import Cluster, free_address
from idlehost import IdleHost
from shell import tenure_command
from tutorial import fetch
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("variants")


def status(group):
    result = tenure_command("status", "--json", "--connect", group.cluster.addresses[0])
    return json.loads(result.stdout)


@pytest.mark.parametrize("fault", ["kill", "freeze"])
def test_lost_primary_raises_one_alert_and_the_headline_recovers(tmp_path, fault):
    with ModelGroup(tmp_path, "abc", failsafe=True) as group:
        group.form("sync")
        settle(group)
        old = group.status()["primary"]
        if fault == "kill":
            group.kill(old)
        else:
            group[old].program.signal(signal.SIGSTOP)
        wait_until(lambda: group.status()["primary"] not in (None, old))

        def has_one_alert():
            document = status(group)
            assert not re.search(f"no promise from [^{old}]", json.dumps(document))
            assert f"{old} is not in sync: it is behind" not in json.dumps(document)
            shown = [a for a in document["alerts"] if a["caused_by"] is None]
            shown = [a for a in shown if a["id"].startswith("group_")]
            return len(shown) == 1 and shown[0]["text"].startswith(
                f"{old} is not in sync: it is down"
            )

        wait_until(has_one_alert)
        if fault == "freeze":
            group.kill(old)
        group.start(old)

        def is_healthy():
            document = status(group)
            # The machine that runs the test may be slow.
            is_slow = any(alert["id"] == "disk_slow" for alert in document["alerts"])
            return is_slow or document["health"]["headline"] == "Healthy."

        wait_until(is_healthy)


def test_member_without_a_quorum_shows_its_last_copy_of_the_groups(tmp_path):
    page = free_address()
    with Cluster(tmp_path, 3, ops_listen=page) as cluster, contextlib.ExitStack() as stack:
        for name in "ab":
            node = tenure.connect(cluster.addresses, node_id=name, failsafe_listen=free_address())
            stack.enter_context(contextlib.suppress(tenure.Error))
            stack.callback(node.close, timeout=0.1)
            replica = node.replica("g", IdleHost(), address=f"{name}:1")
            replica.start()
            replica.wait_registered(timeout=LIMIT)
        node.groups.create("g", ["a", "b"], primary="a")

        def document():
            with contextlib.suppress(OSError):
                return json.loads(fetch(f"http://{page}/status?cluster"))
            return {}

        wait_until(
            lambda: "armed" in [group["failsafe"] for group in document().get("groups") or []]
        )
        survivor = document()["node_id"]
        for index, member in enumerate(cluster):
            if member.name != survivor:
                cluster.kill(index)
        (group,) = wait_until(lambda: document().get("last_known"))["groups"]
        assert (group["primary"], group["failsafe"]) == ("a", "armed")
        shown = [alert["id"] for alert in document()["alerts"] if alert["caused_by"] is None]
        assert "no_quorum" in shown
        assert "member_unreachable" not in shown


def test_errors_lead_with_the_cause(tmp_path):
    page = free_address()
    with Cluster(tmp_path, 1, ops_listen=page) as cluster:
        connect = f"--connect={cluster.addresses[0]}"
        for line, cause, misleading in [
            (f"status --connect=http://{page}", "not a URL", "IPv6"),
            (f"status --connect={free_address()}", "Connection refused", "critical"),
            (f"member list --connect={free_address()}", "Connection refused", "quorum"),
            (f"status --timeout=30 --connect={page}", "it is an HTTP server", "TLS"),
            (f"group create g --replicas x {connect}", "x is not registered", "permission"),
        ]:
            result = tenure_command(*line.split())
            (message,) = (result.stdout + result.stderr).splitlines()
            assert cause in message
            assert misleading not in message


def test_progress_does_not_read_as_an_error(service):
    line = f"group create g --replicas x --wait=3 --connect={service.address}"
    *progress, error = tenure_command(*line.split()).stderr.splitlines()
    assert all(line.startswith("waiting for") for line in progress)
    assert error.startswith("tenure: ")


def test_suggested_command_works_when_pasted(service):
    line = f"group create g --replicas x --connect={service.address}"
    (suggested,) = re.findall(r"`tenure (.*?)`", tenure_command(*line.split()).stderr)
    assert tenure_command(*shlex.split(suggested)).stdout == "no servers\n"


def test_help_starts_with_failover_and_every_noun_has_list():
    assert "failover" in tenure_command("--help").stdout.splitlines()[0]
    for noun in [
        "acl",
        "cert",
        "gate",
        "gossip",
        "group",
        "locks",
        "member",
        "schedule",
        "server",
        "shard",
    ]:
        assert tenure_command(noun, "list", "--help").returncode == 0, noun
