"""The status when the database is a client of the cluster, and the agreement of its views."""

from __future__ import annotations

import contextlib
import json
import os
import re
import socket
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import tenure
from certs import TlsCluster
from cluster import Cluster, free_address
from machine import injected
from shell import COMMAND, LONG_TIMEOUTS, STATUS_TIMEOUT, tenure_command, values
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("variants")

LEASE_KEY = "orders/primary"


@contextlib.contextmanager
def client(cluster: Cluster, name: str, **settings: Any) -> Iterator[tenure.Node]:
    with tenure.connect(
        cluster.addresses, node_id=name, session_ttl=4 * LIMIT, request_timeout=LIMIT, **settings
    ) as node:
        node.wait_ready(timeout=LIMIT)
        yield node


def campaign(node: tenure.Node) -> tenure.Gate:
    # The maximum refresh window keeps the gate open if a busy machine stalls the process.
    gate = node.gate("orders", refresh_window=10.0)
    gate.hold(LEASE_KEY, ttl=4 * LIMIT)
    return gate


def status(node: tenure.Node) -> dict[str, Any]:
    return json.loads(node.ops("/status?cluster").body)


def gates(document: dict[str, Any]) -> list[tuple[str, ...]]:
    return [(g["name"], g["node"], g["phase"], g["lease"]) for g in document["gates"]]


def wait_for_gates(node: tenure.Node, *expected: tuple[str, ...]) -> dict[str, Any]:
    def matching() -> dict[str, Any] | None:
        document = status(node)
        return document if document["ledger_known"] and gates(document) == [*expected] else None

    return wait_until(matching, f"the gates are {expected}")


def alert(document: dict[str, Any], rule: str) -> dict[str, Any] | None:
    return next((alert for alert in document["alerts"] if alert["id"] == rule), None)


def test_gate_of_a_client_shows_what_the_ledger_knows(tmp_path: Path) -> None:
    with (
        Cluster(tmp_path, 1) as cluster,
        client(cluster, "operator") as operator,
        client(cluster, "db-1") as first,
        client(cluster, "db-2") as second,
    ):
        primary = campaign(first)
        wait_until(primary.check, "the gate is open")
        standby = campaign(second)
        held = ("orders", "db-1", "unknown", "held")
        wait_until(lambda: wait_for_gates(operator, held)["gates"][0]["candidates"] == ["db-2"])
        document = wait_for_gates(operator, held)
        (row,) = document["gates"]
        assert (row["lease_key"], row["level"], row["in_flight"]) == (LEASE_KEY, "info", None)
        assert "Gates: 1 with a lease holder that does not report" in document["health"]["text"]
        assert not document["health"]["headline"].startswith(("Healthy", "Serving", "No locks"))
        (row,) = wait_until(lambda: operator.admin.execute("SHOW GATES").dicts())
        assert (row["name"], row["node"], row["state"], row["lease"]) == held
        assert row["rejected"] is None
        # Each server also knows its own gate. A standby's rejections are not an outage.
        wait_for_gates(first, ("orders", "db-1", "open", "held"))
        with pytest.raises(tenure.DeniedError):
            standby.enter()
        assert alert(wait_for_gates(second, held), "writes_rejected") is None

        standby.close()
        primary.resign()
        document = wait_for_gates(operator, ("orders", None, "closed", "free"))
        assert document["health"]["level"] == "critical"
        assert document["health"]["headline"].startswith("Rejecting writes.")
        assert LEASE_KEY in alert(document, "gate_no_holder")["text"]

        primary.close()
        assert alert(wait_for_gates(operator), "gate_no_holder") is None


def test_quorum_loss_leaves_the_gate_of_a_client_unknown(tmp_path: Path) -> None:
    with (
        Cluster(tmp_path, 3) as cluster,
        client(cluster, "operator") as operator,
        client(cluster, "db-1") as server,
    ):
        gate = campaign(server)
        wait_until(gate.check, "the gate is open")
        wait_for_gates(operator, ("orders", "db-1", "unknown", "held"))
        cluster.converged()
        cluster.kill(1)
        cluster.kill(2)

        def without_quorum() -> dict[str, Any] | None:
            document = status(operator)
            return document if document["health"]["headline"].startswith("No quorum") else None

        document = wait_until(without_quorum)
        assert gate.check()
        assert document["health"]["headline"] == "No quorum. Gates without failsafe will close."
        assert gates(document) == [("orders", "db-1", "unknown", "unknown")]
        assert not document["ledger_known"]
        assert [member.get("behind") for member in document["members"]] == [None] * 3
        assert "no leader is known" in json.loads(operator.ops("/status/locks").body)["error"]

        cluster.kill(0)
        wait_until(lambda: status(operator)["health"]["headline"] == "No member is reachable.")
        with pytest.raises(tenure.UnavailableError, match="cannot list the gates"):
            operator.admin.execute("SHOW GATES")
        cluster.restart_all()


def test_client_without_the_read_permission_sees_the_leader_and_the_quorum(tmp_path: Path) -> None:
    with TlsCluster(tmp_path, 3) as cluster:
        leader = cluster.leader()
        cluster[leader].admin.set_acl("admin * admin\nweb web/ lock")
        cluster.converged()
        with client(cluster, "web", **cluster.ca.client("web")) as web:
            wait_until(lambda: status(web)["health"]["headline"] == "Health unknown.")
            leader = cluster.leader()
            for follower in cluster.others(leader):
                cluster.kill(follower)
            wait_until(lambda: status(web)["health"]["headline"].startswith("No quorum"))
            cluster.restart_all()


@pytest.mark.suite("faults")  # attaching strace to a running process may need root
def test_member_that_responds_but_cannot_persist_is_lagging(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3) as cluster, client(cluster, "operator") as operator:
        follower = cluster[cluster.others(cluster.leader())[0]]

        def state() -> str:
            # A member can only fall behind while the log grows.
            operator.acquire("traffic", timeout=LIMIT).release()
            members = status(operator)["members"]
            return next(member["state"] for member in members if member["name"] == follower.name)

        wait_until(lambda: state() == "healthy", "the follower is healthy")
        stall = f"delay_enter={int(2 * LIMIT)}s"
        with injected(follower.process.pid, "fdatasync,fsync", stall, tmp_path / "strace"):
            wait_until(lambda: state() == "lagging", "the follower is lagging")
            assert "member_lagging" in [alert["id"] for alert in status(operator)["alerts"]]
        wait_until(lambda: state() == "healthy", "the follower has caught up")


def test_all_views_report_the_same_alerts_and_gates(tmp_path: Path) -> None:
    page = free_address()

    def get(path: str) -> str:
        with urllib.request.urlopen(f"http://{page}{path}", timeout=LIMIT) as response:
            return response.read().decode()

    def run(*arguments: object) -> subprocess.CompletedProcess[str]:
        return tenure_command("--connect", cluster.addresses[0], *LONG_TIMEOUTS, *arguments)

    def views() -> dict[str, list[tuple[str, ...]]]:
        rows = {
            "member": json.loads(get("/status?cluster"))["alerts"],
            "client": status(operator)["alerts"],
            "table": operator.admin.execute("SHOW ALERTS").dicts(),
            "status": values(run("status", "--json", *STATUS_TIMEOUT).stdout)[0]["alerts"],
        }
        found = {
            view: {(a["id"], a["node"] or "", a["subject"] or "") for a in alerts}
            for view, alerts in rows.items()
        }
        sample = r'tenure_alert_active\{id="(.*)",node="(.*)",subject="(.*)"\} 1'
        found["metrics"] = set(re.findall(sample, get("/metrics")))
        return {view: sorted(alerts) for view, alerts in found.items()}

    with Cluster(tmp_path, 3) as cluster:
        cluster.kill(0)
        cluster.restart(0, ops_listen=page)
        with client(cluster, "operator") as operator, client(cluster, "db-1") as server:
            gate = campaign(server)
            wait_for_gates(operator, ("orders", "db-1", "unknown", "held"))
            row = re.compile(r"orders +db-1 .*held")
            wait_until(lambda: row.search(run("status", *STATUS_TIMEOUT).stdout))
            gate.resign()
            cluster.kill(2)
            expected = {
                ("gate_no_holder", "", "orders"),
                ("member_unreachable", "n2", ""),
                ("no_fault_tolerance", "", ""),
            }

            def agree() -> bool:
                first, *others = (found := views()).values()
                print(found)  # pytest shows the differences if the wait fails.
                return expected <= set(first) and all(other == first for other in others)

            wait_until(agree, "all views agree")


def test_suggested_commands_work_with_tls(tmp_path: Path) -> None:
    """The members have a separate client port, and certificates that are about to expire."""

    class Members(TlsCluster):
        def start_member(self, name: str, address: str, **settings: object) -> Any:
            files = self.ca.member(name, days=2)
            return Cluster.start_member(self, name, address, listen_clients=port, **files)

    port = free_address()
    with Members(tmp_path, 1) as cluster:
        files = cluster.ca.client("operator")
        with tenure.connect(port, node_id="operator", request_timeout=LIMIT, **files) as operator:
            gate = operator.gate("orders")
            gate.hold(LEASE_KEY)
            wait_for_gates(operator, ("orders", "operator", "open", "held"))
            gate.resign()
            document = wait_for_gates(operator, ("orders", "operator", "closed", "free"))
            assert (document["command"], document["tls"]) == (f"tenure --connect {port}", True)
            config = tmp_path / "operator.conf"
            settings = {"node_id": "operator", **files}
            config.write_text("".join(f"{name} = {value}\n" for name, value in settings.items()))
            path = f"{Path(COMMAND[0]).parent}:{os.environ['PATH']}"
            environment = {**os.environ, "TENURE_CONFIG": str(config), "PATH": path}
            for rule in ("gate_no_holder", "certificate_expires"):
                subprocess.run(
                    alert(document, rule)["fix"], shell=True, env=environment, check=True
                )


def test_protocol_mismatch_error_names_the_right_protocol(tmp_path: Path) -> None:
    def wait_for_error(address: str, text: str, **files: str) -> None:
        def is_explained() -> bool:
            with pytest.raises(tenure.Error) as error:
                node.try_acquire("k")
            return text in str(error.value)

        with tenure.connect(address, node_id="web", request_timeout=0.2, **files) as node:
            wait_until(is_explained, f"the error contains {text!r}")

    page = free_address()
    with (
        TlsCluster(tmp_path / "tls", 1) as secure,
        Cluster(tmp_path / "plain", 1, ops_listen=page) as plain,
    ):
        wait_for_error(secure.addresses[0], "this port requires TLS")
        wait_for_error(plain.addresses[0], "does not use TLS", **secure.ca.client("web"))
        wait_for_error(page, "it is an HTTP server")
        for address in (secure.addresses[0], plain.addresses[0]):
            host, port = address.rsplit(":", 1)
            with socket.create_connection((host, int(port)), LIMIT) as connection:
                connection.sendall(b"GET /metrics HTTP/1.1\r\n\r\n")
                response = connection.makefile("rb").read()
            assert response.startswith(b"HTTP/1.1 400")
            assert b"ops_listen" in response
