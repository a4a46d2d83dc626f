"""Access to members: sessions belong to their clients, and only members may use member RPCs."""

from __future__ import annotations

import contextlib
import itertools
import resource
import socket
import subprocess
from pathlib import Path
from typing import Any

import pytest
import rawwire as wire

import tenure
from certs import CertificateAuthority
from cluster import (
    FAIL_FAST,
    LONG_TTL,
    PATIENT,
    Cluster,
    free_address,
)
from waiting import LIMIT, wait_for_refusal, wait_until

pytestmark = pytest.mark.suite("integration")


def test_client_cannot_use_another_clients_session(tmp_path: Path) -> None:
    """Knowing a session's ID does not let another client close it, or use or release its locks."""
    with (
        Cluster(tmp_path, 1, **PATIENT) as cluster,
        tenure.connect(cluster[0].address, node_id="owner", **PATIENT) as owner,
    ):
        owner.wait_ready(timeout=LIMIT)
        grant = owner.acquire("k", timeout=LIMIT)
        with wire.RawConnection(cluster[0].address, "mallory") as mallory:
            session = mallory.sessions()["owner"]
            for op in (wire.close_session(), wire.release("k", grant.token), wire.acquire("other")):
                assert b"belongs to another client" in mallory.call(
                    wire.run_request(wire.request(session, op))
                )
            # A wrong secret gives no access and leaves nothing behind.
            mallory.call(wire.attach_request((session, 1), (session + (1 << 40), 2)))
            assert b"belongs to another client" in mallory.call(
                wire.run_request(wire.request(session, wire.close_session()))
            )
        assert grant.held
        holder = owner.holder("k")
        assert holder is not None
        assert holder.token == grant.token
        grant.release()


def test_client_keeps_its_session_after_failover(tmp_path: Path) -> None:
    """The owner authenticates its session to the next member with the session secret."""
    with (
        Cluster(tmp_path, 3, **PATIENT) as cluster,
        tenure.connect([m.address for m in cluster], node_id="owner", **PATIENT) as owner,
    ):
        owner.wait_ready(timeout=LIMIT)
        grant = owner.acquire("k", ttl=LONG_TTL, timeout=LIMIT)
        for _ in range(2):
            member_name = wait_until(
                lambda: owner.status()["cluster"]["connected_to"], "the client is connected"
            )
            victim = next(i for i in range(3) if cluster[i].name == member_name)
            cluster.kill(victim)
            wait_until(
                lambda previous=member_name: (
                    owner.status()["cluster"]["connected_to"] not in (None, previous)
                ),
                "the client fails over",
            )
            assert grant.held
            owner.acquire("more", timeout=LIMIT).release()
            cluster.restart(victim)
        grant.release()


def test_non_member_may_only_request_to_join(tmp_path: Path) -> None:
    """Commands, votes and operations from a non-member are rejected and counted."""
    with Cluster(tmp_path, 1, **PATIENT) as cluster:
        before = cluster[0].view()
        ballot = wire.number(1 << 60) + wire.number(9) + b"\0"
        requests = {
            "remove a member": wire.number(10) + wire.number(1) + wire.text("n0") + b"\0",
            "create a join token": wire.number(10)
            + wire.number(2)
            + b"x" * 32
            + wire.text("mallory")
            + wire.number(60_000),
            "run an operation": wire.number(6)
            + wire.text("mallory")
            + wire.sequence([wire.request(0, wire.open_session(5, "m"))])
            + b"\1\0"
            + wire.number(1000),
            "read": wire.number(7),
            "vote": wire.number(1) + ballot + wire.option(None) + wire.option(None),
            "append": wire.number(0) + ballot + wire.option(None) + wire.option(None),
        }
        with wire.RawConnection(
            cluster[0].address, "mallory", node=77, lane=wire.CONTROL
        ) as mallory:
            for label, request in requests.items():
                assert b"is not a member" in mallory.call_as_node(request), label
            assert b"is not a member" not in mallory.call_as_node(wire.number(8)), (
                "any node may request a member's identity"
            )
        after = cluster[0].view()
        assert (after["term"], after["leader"], len(after["members"])) == (
            before["term"],
            before["leader"],
            1,
        )
        assert after["net"]["rejected"]["not_member"] >= len(requests)
        cluster[0].acquire("k", timeout=LIMIT)


def test_internal_key_prefix_is_reserved(tmp_path: Path) -> None:
    """Callers cannot acquire the locks that the library uses for its own elections."""
    with tenure.Node() as node:
        for take in (node.try_acquire, node.acquire, node.lock):
            with pytest.raises(tenure.InvalidArgumentError, match="tenure/"):
                take("tenure/orchestrator/driver").__enter__()
        with pytest.raises(tenure.InvalidArgumentError, match="tenure/"):
            node.gate("g").hold("tenure/shards/7", ttl=1)
    with (
        Cluster(tmp_path, 1, **PATIENT) as cluster,
        wire.RawConnection(cluster[0].address, "mallory") as mallory,
    ):
        mallory.call(wire.run_request(wire.request(0, wire.open_session(5, "m"))))
        session = mallory.sessions()["m"]
        assert b"reserved prefix" in mallory.call(
            wire.run_request(wire.request(session, wire.acquire("tenure/x")))
        )


def test_listen_clients_separates_client_and_member_traffic(tmp_path: Path) -> None:
    clients = free_address()
    with Cluster(tmp_path, 1, listen_clients=clients, **PATIENT) as cluster:
        with tenure.connect(clients, **PATIENT) as client:
            client.wait_ready(timeout=LIMIT)
            client.acquire("k", timeout=LIMIT).release()
            # The client fetches the member list in the background.
            members = wait_until(lambda: client.status()["cluster"]["members"], "the member list")
            assert [m["address"] for m in members] == [clients]
        with pytest.raises(wire.Rejected, match="accepts only nodes"):
            wire.RawConnection(cluster[0].address, "client")
        with pytest.raises(wire.Rejected, match="accepts only clients"):
            wire.RawConnection(clients, "b", node=5, lane=wire.CONTROL)


def test_shared_secret_excludes_other_local_users(tmp_path: Path) -> None:
    """Without the secret, a process cannot use a plaintext member on loopback."""
    secret, other = tmp_path / "secret", tmp_path / "other"
    secret.write_text("a long enough secret\n")
    other.write_text("another long secret\n")
    secret.chmod(0o600)
    other.chmod(0o600)
    with Cluster(tmp_path, 2, secret_file=str(secret), **PATIENT) as cluster:
        with tenure.connect(cluster[0].address, secret_file=str(secret), **PATIENT) as client:
            client.wait_ready(timeout=LIMIT)
            client.acquire("k", timeout=LIMIT).release()
        for settings in ({}, {"secret_file": str(other)}):
            options: dict[str, Any] = settings
            with tenure.connect(cluster[0].address, request_timeout=1, **options) as stranger:
                assert "secret" in str(wait_for_refusal(stranger))
        with tenure.connect(cluster[0].address, secret_file=str(other)):
            wait_until(
                lambda: cluster[0].view()["net"]["rejected"].get("Secret", 0) > 0,
                "the wrong secret is rejected",
            )
    other.chmod(0o644)
    with pytest.raises(tenure.errors.RefusedError, match="chmod 600"):
        tenure.connect("127.0.0.1:1", secret_file=str(other))


@pytest.mark.suite("variants")
def test_revoked_certificate_is_rejected(tmp_path: Path) -> None:
    """Revocation also applies to connections that are already open."""
    ca = CertificateAuthority(tmp_path / "ca")
    revoked = tmp_path / "revoked"
    revoked.write_text("# none yet\n")
    own = ca.member("n0")
    with Cluster(tmp_path, 1, **own, tls_revoked=str(revoked), **PATIENT) as cluster:
        files = ca.client("web")
        with tenure.connect(cluster[0].address, node_id="web", **FAIL_FAST, **files) as client:
            client.wait_ready(timeout=LIMIT)
            wait_until(lambda: client.acquire("k", timeout=LIMIT).release() is None)
            digest = fingerprint(files["tls_cert"])
            # The revocation list applies even while the member's own certificate is invalid.
            Path(own["tls_cert"]).write_text("half of it")
            revoked.write_text(f"{digest}  # web, lost its laptop\n")
            wait_until(lambda: cluster[0].view()["net"]["rejected"].get("Certificate"))
            assert "revoked" in str(wait_for_refusal(client))
            # The member no longer responds to the request that closes the session.
            client.close(timeout=LIMIT)


def fingerprint(certificate: str) -> str:
    command = ("openssl", "x509", "-noout", "-fingerprint", "-sha256", "-in", certificate)
    return (
        subprocess.run(command, check=True, capture_output=True, text=True)
        .stdout.strip()
        .split("=", 1)[1]
    )


def test_connections_cannot_exhaust_file_descriptors(tmp_path: Path) -> None:
    """Idle connections of nodes cannot use up the member's file descriptors.

    The member rejects some of them and keeps writing its log.
    """
    limit = 512
    with Cluster(tmp_path, 1, wal_segment_bytes=65_536, **PATIENT) as cluster:
        resource.prlimit(cluster[0].process.pid, resource.RLIMIT_NOFILE, (limit, limit))
        idle: list[wire.RawConnection] = []
        with pytest.raises(wire.Rejected, match="file descriptors"):
            ping = wire.seal(wire.PING, bytes(12))
            while len(idle) < limit:
                # The member closes connections that are idle for a few seconds.
                for raw in idle[len(idle) % 16 :: 16]:
                    raw.socket.sendall(ping)
                idle.append(
                    wire.RawConnection(
                        cluster[0].address,
                        f"idle-{len(idle)}",
                        node=len(idle) + 1,
                        lane=wire.CONTROL,
                    )
                )
        with pytest.raises(wire.Rejected, match="file descriptors"):
            wire.RawConnection(cluster[0].address, "client")
        assert len(idle) > limit / 4
        for i in range(150):  # This fills several log files.
            token = cluster[0].acquire(f"{i}" + "x" * 200, metadata="y" * 900, timeout=LIMIT)
            cluster[0].release(token)
        assert cluster[0].status()["state"] == "running"
        for raw in idle:
            raw.socket.close()
        with tenure.connect(cluster[0].address, **PATIENT) as client:
            client.wait_ready(timeout=LIMIT)


def test_idle_sockets_do_not_block_new_connections(tmp_path: Path) -> None:
    """A new connection evicts the oldest connection that has sent nothing."""
    with Cluster(tmp_path, 1, **PATIENT) as cluster:
        host, port = cluster[0].address.rsplit(":", 1)
        idle = [socket.create_connection((host, int(port))) for _ in range(200)]
        for i in range(5):
            with tenure.connect(cluster[0].address, node_id=f"new-{i}", **PATIENT) as client:
                client.wait_ready(timeout=LIMIT)
                client.acquire("k", timeout=LIMIT).release()
        for connection in idle:
            connection.close()


@pytest.mark.suite("slow")
def test_unread_responses_are_bounded_across_clients(tmp_path: Path) -> None:
    """Above the limit, the client with the most unread responses is disconnected.

    Other clients are unaffected.
    """
    with (
        Cluster(tmp_path, 1, net_bytes=1 << 20, **PATIENT) as cluster,
        tenure.connect(cluster[0].address, **PATIENT) as other,
    ):
        other.wait_ready(timeout=LIMIT)
        kept = [
            grant
            for start in range(0, 2_000, 200)
            for grant in other.acquire_all(
                [f"lock-{i}" for i in range(start, start + 200)], ttl=LONG_TTL, metadata=b"m" * 900
            )
        ]
        before = memory(cluster[0].process.pid)
        # Once its socket buffer is full, a connection holds part of one page of 0.5 MB. Clients
        # take turns, so more of them would only delay that.
        greedy = [wire.RawConnection(cluster[0].address, f"greedy-{n}") for n in range(6)]
        for raw in greedy:
            with contextlib.suppress(OSError):
                for _ in range(20):
                    raw.send(wire.chunked_locks_request("lock-"))
        wait_until(lambda: cluster[0].view()["net"]["rejected"].get("Busy"), "a closed connection")
        assert memory(cluster[0].process.pid) < before + 100_000_000
        assert all(grant.held for grant in kept)
        # On a busy machine, a request's result may be discarded before the retry arrives.
        names = map("k{}".format, itertools.count())
        wait_until(
            lambda: other.acquire(next(names), timeout=LIMIT), "another client acquires a lock"
        )
        for raw in greedy:
            raw.socket.close()


def memory(pid: int) -> int:
    """Returns the resident memory of a process in bytes."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize()
