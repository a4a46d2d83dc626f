#!/usr/bin/env python3
"""A failover controller for kvgate servers, modelled on the Kvrocks controller.

    controller.py --ttl 2 --data-dir leases a=127.0.0.1:6666 b=127.0.0.1:6667 c=127.0.0.1:6668

It probes the servers and renews the primary's lease with heartbeats. When the primary becomes
unreachable, it waits for the lease to expire and promotes the server with the most complete log.

Each lease is recorded in a Tenure node before the heartbeat is sent, so a restarted controller
still honours it. If that node is a cluster member, other controllers honour it too, and only one
controller is the leader at a time. Every server persists the highest epoch it has seen and rejects
heartbeats with a lower one.

Like the Kvrocks controller, it sends no nonce, and a version that is the epoch minus 1. It follows
"The controller's rules" in kvrocks.md.
"""

from __future__ import annotations

import argparse
import contextlib
import hashlib
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import redis

import tenure

LEASE_KEY = "kvgate/primary"
ALL_SLOTS = "0-16383"


@dataclass
class Peer:
    """The controller's view of one server."""

    name: str
    host: str
    port: int
    last_seen: float = 0.0  # monotonic send time of the last successful probe
    position: tuple[int, int] = (0, 0)  # end of the log: epoch, sequence number
    version: int = 0  # version of the server's topology
    error: str = ""
    client: redis.Redis | None = field(default=None, repr=False)

    @property
    def id(self) -> str:
        return hashlib.sha1(self.name.encode(), usedforsecurity=False).hexdigest()


class Controller:
    """The controller of one shard: a primary and its replicas.

    Call ``start`` and ``stop``, or use it as a context manager.
    """

    def __init__(
        self,
        servers: Mapping[str, tuple[str, int]],
        ttl: float = 2.0,
        *,
        replicas_ack: int = 0,
        node: tenure.Node | None = None,
        reachable: Callable[[str], bool] = lambda _name: True,
        log: Callable[[str], None] = lambda _text: None,
    ) -> None:
        self.peers = [Peer(name, host, port) for name, (host, port) in servers.items()]
        self.ttl = ttl
        # An acknowledged write is on the primary and on ``replicas_ack`` replicas. So at least
        # one of any ``quorum`` servers has it.
        self.quorum = (
            len(self.peers) - min(replicas_ack, len(self.peers) - 1) if replicas_ack else 1
        )
        self.reachable = reachable
        self.log = log
        self.primary: Peer | None = None
        self.epoch = 0
        self.promotions: list[tuple[float, str, int]] = []
        self._node = node or tenure.Node()
        self._own_node = node is None
        self._granter: tenure.Granter | None = None
        self._lock = threading.Lock()
        self._stop = threading.Event()
        self._threads = [
            threading.Thread(target=self._probe_loop, args=(peer,), daemon=True)
            for peer in self.peers
        ]
        self._threads.append(threading.Thread(target=self._failover_loop, daemon=True))

    def __enter__(self) -> Controller:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> Controller:
        for thread in self._threads:
            thread.start()
        return self

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join(60)
        if self._own_node:
            self._node.close()

    # -- Probes, topology and heartbeats: one thread per server

    def _probe_loop(self, peer: Peer) -> None:
        while not self._stop.wait(self.ttl / 5):
            if not self.reachable(peer.name):
                continue
            sent_at = time.monotonic()
            try:
                self._probe(peer)
                peer.last_seen, peer.error = sent_at, ""
            except (redis.RedisError, OSError, ValueError) as error:
                peer.error = str(error)
                # A heartbeat may be unanswered, so no other may follow it on this connection.
                self._disconnect(peer)
        self._disconnect(peer)

    def _disconnect(self, peer: Peer) -> None:
        if peer.client is not None:
            with contextlib.suppress(redis.RedisError, OSError):
                peer.client.close()
        peer.client = None

    def _call(self, peer: Peer, *words: Any) -> Any:
        if peer.client is None:
            retry = redis.retry.Retry(redis.backoff.NoBackoff(), 0)
            peer.client = redis.Redis(
                peer.host,
                peer.port,
                single_connection_client=True,
                retry=retry,
                socket_timeout=max(self.ttl / 2, 0.2),
            )
        return peer.client.execute_command(*words)

    def _probe(self, peer: Peer) -> None:
        with self._lock:
            primary, epoch = self.primary, self.epoch
        peer.version = int(self._call(peer, "CLUSTERX", "VERSION"))
        if primary is not None:
            if self._call(peer, "CLUSTERX", "MYID") != peer.id.encode():
                self._call(peer, "CLUSTERX", "SETNODEID", peer.id)
            if peer.version < epoch:
                self._call(peer, "CLUSTERX", "SETNODES", self._topology(primary), epoch)
            # A server rejects the first heartbeat on a connection, so repeat it at once.
            if peer is primary and not self._send_heartbeat(peer, epoch):
                self._send_heartbeat(peer, epoch)
        log_epoch, sequence = self._call(peer, "LOGPOSITION")
        peer.position = (int(log_epoch), int(sequence))

    def _send_heartbeat(self, peer: Peer, epoch: int) -> bool:
        """Returns whether the server's lease was renewed."""
        grant = self.issue_lease(peer, epoch)
        if grant is None:
            return False
        ttl_ms = int(grant.ttl * 1000)
        reply = self._call(peer, "CLUSTERX", "HEARTBEAT", peer.id, ttl_ms, grant.epoch - 1)
        return b"accepted:1" in reply.splitlines()

    def issue_lease(self, peer: Peer, epoch: int) -> tenure.granter.LeaseGrant | None:
        """Records a lease, after the previous reply and before the heartbeat is sent.

        Returns ``None`` if ``peer`` is no longer the primary, or if another controller is the
        leader.
        """
        with self._lock, contextlib.suppress(tenure.Error):
            if self.primary is peer and self.epoch == epoch and self._granter is not None:
                return self._granter.heartbeat(LEASE_KEY, ttl=self.ttl, nonce=None)
        return None

    def _topology(self, primary: Peer) -> str:
        lines = []
        for peer in self.peers:
            role = f"master - {ALL_SLOTS}" if peer is primary else f"slave {primary.id}"
            lines.append(f"{peer.id} {peer.host} {peer.port} {role}")
        return "\n".join(lines)

    # -- Failover: one thread

    def _failover_loop(self) -> None:
        while not self._stop.wait(self.ttl / 20):
            primary = self.primary
            if (
                primary is not None
                and self._is_leader()
                and time.monotonic() - primary.last_seen < self.ttl / 2
            ):
                continue
            with self._lock:
                # Stop renewing. The lease that was already issued must still expire.
                self.primary = None
            if primary is not None:
                elapsed = time.monotonic() - primary.last_seen
                self.log(f"{primary.name} has been unreachable for {elapsed:.2f} s")
            self._promote()

    def _promote(self) -> None:
        expired_at: float | None = None
        while not self._stop.wait(self.ttl / 50):
            if not self._is_leader():
                expired_at = None
                continue
            now = time.monotonic()
            if expired_at is None:
                if not self._lease_expired():
                    continue
                expired_at = now
            # Use only log positions read after the lease expired, when the old primary can no
            # longer acknowledge writes.
            fresh = [peer for peer in self.peers if peer.last_seen > expired_at]
            if len(fresh) < self.quorum or (
                len(fresh) < len(self.peers) and now < expired_at + self.ttl / 2
            ):
                continue
            best = max(fresh, key=lambda peer: peer.position)
            if self._try_promote(best):
                return

    def _lease_expired(self) -> bool:
        with contextlib.suppress(tenure.Error):
            assert self._granter is not None
            issued = self._granter.issued_lease(LEASE_KEY)
            return issued is None or issued.acknowledged or issued.remaining <= 0
        return False

    def _try_promote(self, peer: Peer) -> bool:
        # Another controller may have used higher epochs than this one.
        seen = max(self.epoch, *(max(other.version, *other.position[:1]) for other in self.peers))
        with contextlib.suppress(tenure.Error):
            assert self._granter is not None
            issued = self._granter.issued_lease(LEASE_KEY)
            epoch = self._granter.promote(
                LEASE_KEY, peer.name, max(seen, issued.epoch if issued else 0) + 1
            )
            peer.last_seen = time.monotonic()
            with self._lock:
                self.epoch, self.primary = epoch, peer
            self.promotions.append((time.monotonic(), peer.name, epoch))
            self.log(f"promoted {peer.name} in epoch {epoch}")
            return True
        return False

    def _is_leader(self) -> bool:
        """Returns whether this controller is the leader, after campaigning if it was not."""
        if self._granter is not None and self._granter.is_leader:
            return True
        with contextlib.suppress(tenure.Error):
            self._granter = self._node.granter("kvgate/controller", timeout=0)
            return True
        return False


def parse_servers(words: Sequence[str]) -> dict[str, tuple[str, int]]:
    servers = {}
    for word in words:
        name, address = word.split("=", 1)
        host, port = address.rsplit(":", 1)
        servers[name] = (host, int(port))
    return servers


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("servers", nargs="+", metavar="NAME=HOST:PORT")
    parser.add_argument("--ttl", type=float, default=2.0, help="lease TTL in seconds")
    parser.add_argument("--replicas-ack", type=int, default=0, help="the servers' min-replicas-ack")
    parser.add_argument("--data-dir", help="directory that persists issued leases and epochs")
    arguments = parser.parse_args()
    settings = (
        {"data_dir": arguments.data_dir, "node_id": "controller"} if arguments.data_dir else {}
    )
    with tenure.Node(**settings) as node:
        controller = Controller(
            parse_servers(arguments.servers),
            arguments.ttl,
            replicas_ack=arguments.replicas_ack,
            node=node,
            log=lambda text: print(text, flush=True),
        )
        with controller, contextlib.suppress(KeyboardInterrupt):
            threading.Event().wait()


if __name__ == "__main__":
    main()
