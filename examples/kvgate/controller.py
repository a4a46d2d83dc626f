#!/usr/bin/env python3
"""A failover controller for kvgate servers, modelled on the Kvrocks controller.

    controller.py --ttl 2 --data-dir leases a=127.0.0.1:6666 b=127.0.0.1:6667 c=127.0.0.1:6668

It probes the servers and renews the primary's lease with heartbeats. When the primary becomes
unreachable, it waits for the lease to expire and promotes the server with the most complete log.

Each lease is recorded in a Tenure node before the heartbeat is sent, so a restarted controller
still honours it. If that node is a cluster member, other controllers honour it too, and only one
controller is the leader at a time. Every server persists the highest epoch it has seen and rejects
heartbeats with a lower one.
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

OFFICE = "kvgate/master"
ALL_SLOTS = "0-16383"


@dataclass
class Peer:
    """The controller's view of one server."""

    name: str
    host: str
    port: int
    heard: float = 0.0  # time of the last answered question, monotonic
    position: tuple[int, int] = (0, 0)  # end of the log: epoch, sequence number
    version: int = 0  # version of the server's topology
    nonce: int | None = None
    accepted: int = 0
    refused: int = 0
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
        say: Callable[[str], None] = lambda _text: None,
    ) -> None:
        self.peers = [Peer(name, host, port) for name, (host, port) in servers.items()]
        self.ttl = ttl
        # An acknowledged write is on the primary and on ``replicas_ack`` replicas. So at least
        # one of any ``quorum`` servers has it.
        self.quorum = (
            len(self.peers) - min(replicas_ack, len(self.peers) - 1) if replicas_ack else 1
        )
        self.reachable = reachable
        self.say = say
        self.master: Peer | None = None
        self.epoch = 0
        self.promotions: list[tuple[float, str, int]] = []
        self._node = node or tenure.Node()
        self._own_node = node is None
        self._granter: tenure.Granter | None = None
        self._lock = threading.Lock()
        self._stop = threading.Event()
        self._threads = [
            threading.Thread(target=self._watch, args=(peer,), daemon=True) for peer in self.peers
        ]
        self._threads.append(threading.Thread(target=self._decide, daemon=True))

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

    def _watch(self, peer: Peer) -> None:
        while not self._stop.wait(self.ttl / 8):
            if not self.reachable(peer.name):
                continue
            asked = time.monotonic()
            try:
                self._visit(peer)
                peer.heard, peer.error = asked, ""
            except (redis.RedisError, OSError, ValueError) as error:
                peer.error = str(error)
                self._disconnect(peer)
        self._disconnect(peer)

    def _disconnect(self, peer: Peer) -> None:
        if peer.client is not None:
            with contextlib.suppress(redis.RedisError, OSError):
                peer.client.close()
        # Discard the nonce: the next connection may reach a restarted server.
        peer.client, peer.nonce = None, None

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

    def _visit(self, peer: Peer) -> None:
        with self._lock:
            master, epoch = self.master, self.epoch
        peer.version = int(self._call(peer, "CLUSTERX", "VERSION"))
        if master is not None:
            if self._call(peer, "CLUSTERX", "MYID") != peer.id.encode():
                self._call(peer, "CLUSTERX", "SETNODEID", peer.id)
            if peer.version < epoch:
                self._call(peer, "CLUSTERX", "SETNODES", self._topology(master), epoch)
            if peer is master:
                self._beat(peer, epoch)
        log_epoch, sequence = self._call(peer, "LOGPOSITION")
        peer.position = (int(log_epoch), int(sequence))

    def _beat(self, peer: Peer, epoch: int) -> None:
        if peer.nonce is None:
            peer.nonce = int(self._call(peer, "CLUSTERX", "NONCE"))
        order = self.issued_lease(peer, epoch, peer.nonce)
        if order is None:
            return
        peer.nonce = None
        answer = self._call(
            peer,
            "CLUSTERX",
            "HEARTBEAT",
            peer.id,
            int(order.ttl * 1000),
            order.epoch,
            "NONCE",
            order.nonce,
        )
        reply = (
            answer
            if isinstance(answer, dict)
            else dict(zip(answer[::2], answer[1::2], strict=True))
        )
        peer.nonce = int(reply[b"next_nonce"])
        if reply[b"accepted"]:
            peer.accepted += 1
        else:
            peer.refused += 1

    def promise(self, peer: Peer, epoch: int, nonce: int) -> tenure.granter.LeaseGrant | None:
        """Records a heartbeat before it is sent.

        Returns ``None`` if ``peer`` is no longer the primary, or if another controller is the
        leader.
        """
        with self._lock, contextlib.suppress(tenure.Error):
            if self.master is peer and self.epoch == epoch and self._granter is not None:
                return self._granter.heartbeat(OFFICE, ttl=self.ttl, nonce=nonce)
        return None

    def _topology(self, master: Peer) -> str:
        lines = []
        for peer in self.peers:
            role = f"master - {ALL_SLOTS}" if peer is master else f"slave {master.id}"
            lines.append(f"{peer.id} {peer.host} {peer.port} {role}")
        return "\n".join(lines)

    # -- Failover: one thread

    def _decide(self) -> None:
        while not self._stop.wait(self.ttl / 20):
            master = self.master
            if (
                master is not None
                and self._in_office()
                and time.monotonic() - master.heard < self.ttl / 2
            ):
                continue
            with self._lock:
                # From here on the controller promises nothing more. Earlier promises still have
                # to end.
                self.master = None
            if master is not None:
                self.say(
                    f"{master.name} has not been heard for {time.monotonic() - master.heard:.2f} s"
                )
            self._promote()

    def _promote(self) -> None:
        ended: float | None = None
        while not self._stop.wait(self.ttl / 50):
            if not self._in_office():
                ended = None
                continue
            now = time.monotonic()
            if ended is None:
                if not self._promises_ended():
                    continue
                ended = now
            # Only positions read after the end of every promise count: no write can be
            # acknowledged any more.
            fresh = [peer for peer in self.peers if peer.heard > ended]
            if len(fresh) < self.quorum or (
                len(fresh) < len(self.peers) and now < ended + self.ttl / 2
            ):
                continue
            best = max(fresh, key=lambda peer: peer.position)
            if self._give_office(best):
                return

    def _promises_ended(self) -> bool:
        with contextlib.suppress(tenure.Error):
            assert self._granter is not None
            promise = self._granter.issued_lease(OFFICE)
            return promise is None or promise.acknowledged or promise.remaining <= 0
        return False

    def _give_office(self, peer: Peer) -> bool:
        # Another controller may have used higher epochs than this one.
        seen = max(self.epoch, *(max(other.version, *other.position[:1]) for other in self.peers))
        with contextlib.suppress(tenure.Error):
            assert self._granter is not None
            promise = self._granter.issued_lease(OFFICE)
            epoch = self._granter.promote(
                OFFICE, peer.name, max(seen, promise.epoch if promise else 0) + 1
            )
            peer.heard = time.monotonic()
            with self._lock:
                self.epoch, self.master = epoch, peer
            self.promotions.append((time.monotonic(), peer.name, epoch))
            self.say(f"{peer.name} is promoted under epoch {epoch}")
            return True
        return False

    def _in_office(self) -> bool:
        """Returns whether this controller is in office. Tries to take the office if not."""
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
    parser.add_argument(
        "--ttl", type=float, default=2.0, help="seconds for which a heartbeat grants office"
    )
    parser.add_argument("--replicas-ack", type=int, default=0, help="the servers' min-replicas-ack")
    parser.add_argument("--data-dir", help="where epochs are kept across restarts")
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
            say=lambda text: print(text, flush=True),
        )
        with controller, contextlib.suppress(KeyboardInterrupt):
            threading.Event().wait()


if __name__ == "__main__":
    main()
