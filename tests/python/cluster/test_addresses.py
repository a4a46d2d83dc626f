"""Members whose addresses change, and bootstrap from one DNS name."""

from __future__ import annotations

import os
import signal
from collections.abc import Sequence
from pathlib import Path

import pytest

import tenure
from certs import TlsCluster
from cluster import PATIENT, Cluster, Member, acquired, client_process, free_address
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("variants")


def wait_until_healthy(cluster: Cluster) -> None:
    """Waits until the leader replicates to every member at its current address."""
    expected = {(m.name, m.address, "healthy") for m in cluster}

    def reported() -> set[tuple[str, str, str]]:
        rows = [row for member in cluster for row in member.admin.members()]
        return {(row["name"], row["address"], row["health"]) for row in rows}

    wait_until(lambda: expected <= reported(), f"the leader reports {expected}")


def test_rolling_restart_with_new_addresses_loses_no_lease(tmp_path):
    with Cluster(tmp_path, **PATIENT) as cluster:
        # The client knows only the first address, and sends nothing while the members move.
        client = tenure.connect(cluster.addresses[0], **PATIENT)
        with client:
            grant = client.acquire("k", timeout=LIMIT)
            for i, member in enumerate(list(cluster)):
                seeds = [cluster[j].address for j in cluster.others(i)]
                for_clients = free_address()
                member.kill()
                cluster.restart(
                    i, listen=free_address(), listen_clients=for_clients, peers=None, seeds=seeds
                )
                wait_until_healthy(cluster)
                wait_until(
                    lambda address=for_clients: any(
                        row["address"] == address for row in client.status()["cluster"]["members"]
                    ),
                    "the client learns the new address",
                )
            assert client.holder("k").token == grant.token
            grant.release()


def test_cluster_restarts_with_all_addresses_changed(tmp_path):
    with Cluster(tmp_path, **PATIENT) as cluster:
        token = acquired(cluster[0], "k", ttl=600)
        peers = {name: free_address() for name in cluster.names}
        for member in cluster:
            member.kill()
        for i, address in enumerate(peers.values()):
            cluster.restart(i, wait=False, listen=address, peers=peers)
        wait_until_healthy(cluster)
        assert cluster[2].holder("k")["token"] == token


def test_bootstrap_expect_works_with_tls_and_reports_the_wait(tmp_path):
    addresses = [free_address() for _ in range(3)]
    settings = {"peers": None, "seeds": addresses[:1], "bootstrap_expect": 3, **PATIENT}
    with TlsCluster(tmp_path, 0, **settings) as cluster:
        cluster.members += [cluster.start_member(f"n{i}", addresses[i]) for i in range(2)]
        reason = "found 2 of the 3 nodes that `bootstrap_expect` requires (n0, n1)"
        wait_until(lambda: reason in (cluster[1].view()["waiting_reason"] or ""), "the status")
        wait_until(lambda: reason in cluster[1].log.read_text(), "the log gives the reason")
        # A level below the members' own would be reported as an unfinished upgrade.
        assert "ledger_level" not in cluster[1].status()
        cluster.members.append(cluster.start_member("n2", addresses[2]))
        wait_until_healthy(cluster)
        assert cluster[1].view()["waiting_reason"] is None


class ServiceCluster(Cluster):
    """Cluster whose processes resolve names from a private hosts file."""

    def publish(self, records: dict[str, list[str]]) -> None:
        """Sets the IP addresses of each name. Rewrites the file in place, as it is bind-mounted."""
        lines = [f"{ip} {name}\n" for name, ips in records.items() for ip in ips]
        (self.root / "hosts").write_text("".join(lines))

    def prefix(self, name: str) -> Sequence[str]:
        # No lookup may reach this machine's name server.
        (self.root / "nsswitch.conf").write_text("hosts: files\n")
        mounts = [f"mount --bind {self.root}/{f} /etc/{f}" for f in ("hosts", "nsswitch.conf")]
        script = " && ".join([*mounts, 'exec "$@"'])
        return ("unshare", "--mount", "sh", "-c", script, "sh")


@pytest.mark.suite("faults")
@pytest.mark.skipif(os.geteuid() != 0, reason="a private hosts file needs root")
@pytest.mark.parametrize("advertise", ["IP address", "DNS name"])
def test_one_dns_name_serves_bootstrap_moves_and_clients(tmp_path: Path, advertise: str) -> None:
    port = 20_000 + os.getpid() % 10_000
    old, new = ([f"127.35.{subnet}.{i + 1}" for i in range(3)] for subnet in (1, 2))
    service = f"tenure.test:{port}"
    common = {"insecure": True, **PATIENT}

    def start(ips: list[str]) -> list[Member]:
        cluster.publish({"tenure.test": ips, **{f"n{i}.test": [ip] for i, ip in enumerate(ips)}})
        return [
            cluster.start_member(
                f"n{i}",
                f"{ip}:{port}",
                advertise=f"n{i}.test:{port}" if advertise == "DNS name" else None,
            )
            for i, ip in enumerate(ips)
        ]

    with ServiceCluster(
        tmp_path, 0, peers=None, seeds=service, bootstrap_expect=3, **common
    ) as cluster:
        cluster.members = start(old)
        with client_process(cluster, "client", connect=service, **common) as client:
            token = acquired(client, "k")
            for member in cluster:
                member.kill()
            cluster.members = start(new)
            assert wait_until(lambda: client.holder("k"), "a read")["token"] == token
        # The first record accepts connections, but never responds.
        cluster[0].signal(signal.SIGSTOP)
        with client_process(cluster, "other", connect=service, **common) as client:
            assert acquired(client, "other") > token


@pytest.mark.suite("faults")
@pytest.mark.skipif(os.geteuid() != 0, reason="a private hosts file needs root")
def test_cluster_replaces_its_leader_while_no_name_resolves(tmp_path: Path) -> None:
    port = 20_000 + os.getpid() % 10_000
    ips = {f"n{i}": f"127.35.3.{i + 1}" for i in range(3)}
    peers = {name: f"{name}.test:{port}" for name in ips}
    with ServiceCluster(tmp_path, 0, peers=peers, insecure=True, **PATIENT) as cluster:
        cluster.publish({f"{name}.test": [ip] for name, ip in ips.items()})
        cluster.members = [
            cluster.start_member(name, f"{ip}:{port}", advertise=peers[name])
            for name, ip in ips.items()
        ]
        leader = cluster.leader()
        settings = {"connect": peers[f"n{leader}"], "insecure": True, **PATIENT}
        with client_process(cluster, "client", **settings) as client:
            token = acquired(client, "before")
            wait_until(lambda: len(client.view()["members"]) == 3, "the client knows the members")
            cluster.converged()
            acquired(client, "meanwhile")
            cluster.publish({})
            cluster.kill(leader)
            assert acquired(client, "after") > token
