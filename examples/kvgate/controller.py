#!/usr/bin/env python3
"""A failover controller for kvgate servers, which follows docs/reference/heartbeats.md.

    controller.py --ttl 2 --data-dir leases a=127.0.0.1:6666 b=127.0.0.1:6667 c=127.0.0.1:6668

It renews the primary's lease with heartbeats that carry no nonce. When the primary fails, it waits
for the lease to expire, and promotes the server with the most complete log.

Its store is a Tenure node, whose granter records the primary and an epoch, which is the version
plus 1. If that node belongs to a cluster, several controllers can run, and the one that holds the
granter's lock is the leader.
"""

from __future__ import annotations

import argparse
import contextlib
import hashlib
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent import futures
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import redis

import tenure

LEASE_KEY = "kvgate/primary"
ALL_SLOTS = "0-16383"
MIN_LOCK_TTL = 0.1


@dataclass
class Peer:
    """The controller's view of one server."""

    name: str
    host: str
    port: int
    probed_at: float = 0.0  # monotonic start time of the last successful probe
    position: tuple[int, ...] = (0, 0)  # end of the log: epoch, sequence number
    version: int = -1  # highest version that the server is known to have
    wake: threading.Event = field(default_factory=threading.Event)  # starts the next probe early

    @property
    def id(self) -> str:
        return hashlib.sha1(self.name.encode(), usedforsecurity=False).hexdigest()


class Topology(NamedTuple):
    """A stored primary and its version."""

    primary: Peer
    version: int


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
        min_version: int = 0,
        node: tenure.Node | None = None,
        reachable: Callable[[str], bool] = lambda _name: True,
        log: Callable[[str], None] = lambda _text: None,
    ) -> None:
        self.peers = {name: Peer(name, *address) for name, address in servers.items()}
        self.ttl = ttl
        # An acknowledged write is on the primary and on ``replicas_ack`` replicas. So at least
        # one of any ``quorum`` servers has it.
        self.quorum = max(len(self.peers) - replicas_ack, 1) if replicas_ack else 1
        self.min_version = min_version
        self.reachable = reachable
        self.log = log
        self.topology: Topology | None = None  # set only while this controller renews a lease
        self.promotions: list[tuple[float, str, int]] = []  # time, name, version
        self._node = node or tenure.Node()
        self._own_node = node is None
        self._deadline = 0.0  # no primary acknowledges a write after this time
        self._recorded_until = 0.0  # the store's record covers heartbeats until this time
        self._chosen: Topology | None = None  # set from a promotion until its primary is alive
        self._reported: set[str] = set()
        self._stop = threading.Event()
        self._threads = [
            threading.Thread(target=self._probe_loop, args=(peer,), daemon=True)
            for peer in self.peers.values()
        ]
        self._threads.append(threading.Thread(target=self._leader_loop, daemon=True))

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
        self._probe_all()
        for thread in self._threads:
            thread.join(60)
        if self._own_node:
            self._node.close()

    def _connect(self, peer: Peer) -> redis.Connection:
        """Returns a connection that opens on demand, closes after a timeout, and never retries."""
        wait = self.ttl / 5
        return redis.Connection(
            peer.host, peer.port, socket_timeout=wait, socket_connect_timeout=wait
        )

    def _call(self, peer: Peer, connection: redis.Connection, *words: object) -> Any:
        if not self.reachable(peer.name):
            raise redis.ConnectionError(f"{peer.name} is cut off")
        connection.send_command(*words)
        return connection.read_response()

    def _report(self, problem: str) -> None:
        if problem not in self._reported:
            self._reported.add(problem)
            self.log(problem)

    def _report_version(self, peer: Peer, version: int) -> None:
        self._report(
            f"{peer.name} knows version {version}, which this controller has not stored; if the "
            "store was lost, stop all controllers, and start one with a higher --min-version"
        )

    # -- Topology and log positions: one thread and one connection for each server

    def _probe_all(self) -> None:
        for peer in self.peers.values():
            peer.wake.set()

    def _probe_loop(self, peer: Peer) -> None:
        connection = self._connect(peer)
        while not self._stop.is_set():
            try:
                self._probe(peer, connection)
            except redis.ResponseError as error:
                self._report(f"cannot probe {peer.name}: {error}")
            except redis.RedisError:
                connection.disconnect()
            if peer.wake.wait(self.ttl / 5):
                peer.wake.clear()
        connection.disconnect()

    def _probe(self, peer: Peer, connection: redis.Connection) -> None:
        started_at = time.monotonic()
        version = int(self._call(peer, connection, "CLUSTERX", "VERSION"))
        position = tuple(map(int, self._call(peer, connection, "LOGPOSITION")))
        peer.position, peer.version = position, max(version, position[0] - 1)
        peer.probed_at = started_at
        if (topology := self.topology) is None:
            return
        if peer.version > topology.version:
            self._report_version(peer, peer.version)
            return
        if self._call(peer, connection, "CLUSTERX", "MYID") != peer.id.encode():
            if peer is topology.primary and topology != self._chosen:
                # It may have lost its disk, and the replicas would copy its empty database.
                return
            self._call(peer, connection, "CLUSTERX", "SETNODEID", peer.id)
        if version < topology.version:
            nodes = self._describe_nodes(topology.primary)
            self._call(peer, connection, "CLUSTERX", "SETNODES", nodes, topology.version)

    def _describe_nodes(self, primary: Peer) -> str:
        lines = []
        for peer in self.peers.values():
            role = f"master - {ALL_SLOTS}" if peer is primary else f"slave {primary.id}"
            lines.append(f"{peer.id} {peer.host} {peer.port} {role}")
        return "\n".join(lines)

    # -- Heartbeats: a thread and a connection that wait for nothing but the primary

    def _heartbeat_loop(self, granter: tenure.Granter, topology: Topology) -> bool:
        """Returns true if it has given the primary up, and false if it may send no more."""
        connection = self._connect(topology.primary)
        alive_at, failures, pause = time.monotonic(), 0, 0.0
        try:
            while self._leads_after(granter, pause) and time.monotonic() < self._recorded_until:
                if self._heartbeat(connection, topology):
                    alive_at, failures, pause = time.monotonic(), 0, self.ttl / 5
                    continue
                # The primary may lack its node ID or the topology.
                topology.primary.wake.set()
                failures, pause = failures + 1, self.ttl / 50
                # Time alone would blame the primary for a pause of the controller.
                if failures >= 3 and time.monotonic() - alive_at >= self.ttl / 2:
                    return True
            return False
        finally:
            connection.disconnect()

    def _heartbeat(self, connection: redis.Connection, topology: Topology) -> bool:
        """Sends one heartbeat. Returns whether the reply counts as alive."""
        peer, version = topology
        is_alive = True
        try:
            ttl_ms = int(self.ttl * 1000)
            self._call(peer, connection, "CLUSTERX", "HEARTBEAT", peer.id, ttl_ms, version)
        except redis.ResponseError as error:
            code, _, text = str(error).partition(" ")
            is_alive = code not in ("DENIED", "NOTPRIMARY")
            if code == "STALE":
                self._report_version(peer, int(text))
            elif is_alive:
                self._report(f"cannot renew the lease of {peer.name}: {error}")
        except redis.RedisError:
            # The heartbeat may be unanswered, so no other may follow it on this connection.
            connection.disconnect()
            return False
        self._deadline = max(self._deadline, time.monotonic() + self.ttl)
        if is_alive:
            self._chosen = None
        return is_alive

    # -- Leadership and failover: the only thread that uses the store

    def _leads_after(self, granter: tenure.Granter, pause: float) -> bool:
        return not self._stop.wait(pause) and granter.is_leader

    def _leader_loop(self) -> None:
        # After a crash, the lock must become free while the primary's lease is still valid.
        lock_ttl = max(self.ttl / 3, MIN_LOCK_TTL)
        while not self._stop.is_set():
            try:
                with self._node.granter("kvgate/controller", ttl=lock_ttl, timeout=0) as granter:
                    self._lead(granter)
            except tenure.Error as error:
                self._report(f"cannot lead: {error}")
                self._stop.wait(self.ttl / 50)

    def _lead(self, granter: tenure.Granter) -> None:
        self._chosen = None
        # The previous leader may have had a longer TTL, or a store that has since been lost.
        stored = granter.issued_lease(LEASE_KEY)
        self._deadline = time.monotonic() + max(self.ttl, stored.remaining if stored else 0)
        while self._leads_after(granter, 0):
            stored = granter.issued_lease(LEASE_KEY)
            version = stored.epoch - 1 if stored else -1
            primary = self.peers.get(stored.holder) if stored else None
            is_current = primary is not None and version >= self.min_version
            if is_current and not self._renew(granter, Topology(primary, version)):
                continue
            if not self._leads_after(granter, self._deadline - time.monotonic()):
                return
            if stored:
                # The record reaches beyond the deadline, and would delay the promotion.
                granter.acknowledge(LEASE_KEY, stored.epoch)
            self._promote(granter, max(version + 1, self.min_version))

    def _renew(self, granter: tenure.Granter, topology: Topology) -> bool:
        """Renews the stored primary's lease. Returns whether that primary must be replaced."""
        try:
            self._record(granter)
        except tenure.NotHolderError:
            return True
        self.log(f"renewing {topology.primary.name} in version {topology.version}")
        self.topology = topology
        self._probe_all()
        try:
            with futures.ThreadPoolExecutor(1) as pool:
                is_given_up = pool.submit(self._heartbeat_loop, granter, topology)
                while not futures.wait([is_given_up], self.ttl / 5).done:
                    self._record(granter)
        finally:
            self.topology = None
        if is_given_up.result():
            self.log(f"gave {topology.primary.name} up")
        return is_given_up.result()

    def _record(self, granter: tenure.Granter) -> None:
        """Records the leases of the next TTL in advance, so that no heartbeat waits for that."""
        started_at = time.monotonic()
        granter.heartbeat(LEASE_KEY, ttl=2 * self.ttl, nonce=None)
        self._recorded_until = started_at + self.ttl

    def _promote(self, granter: tenure.Granter, version: int) -> None:
        """Stores the successor. Call it after the deadline, when the logs are worth comparing."""
        started_at = time.monotonic()
        self._probe_all()
        while self._leads_after(granter, self.ttl / 50):
            fresh = [peer for peer in self.peers.values() if peer.probed_at >= started_at]
            is_overdue = time.monotonic() - started_at >= self.ttl / 2
            if len(fresh) < (self.quorum if is_overdue else len(self.peers)):
                continue
            # One failover after another would otherwise raise the version past such a server's.
            if ahead := [peer for peer in fresh if peer.version >= version]:
                for peer in ahead:
                    self._report_version(peer, peer.version)
                self._report(f"cannot promote in version {version}: a server already knows it")
                continue
            best = max(fresh, key=lambda peer: peer.position)
            granter.promote(LEASE_KEY, best.name, version + 1)
            self._chosen = Topology(best, version)
            self.promotions.append((time.monotonic(), best.name, version))
            self._reported.clear()
            return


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
    parser.add_argument("--data-dir", help="directory that stores the primary and its version")
    parser.add_argument(
        "--min-version",
        type=int,
        default=0,
        help="if the stored version is lower or lost, choose a primary in this version",
    )
    arguments = parser.parse_args()
    settings = (
        {"data_dir": arguments.data_dir, "node_id": "controller"} if arguments.data_dir else {}
    )
    with tenure.Node(**settings) as node:
        controller = Controller(
            parse_servers(arguments.servers),
            arguments.ttl,
            replicas_ack=arguments.replicas_ack,
            min_version=arguments.min_version,
            node=node,
            log=lambda text: print(text, flush=True),
        )
        with controller, contextlib.suppress(KeyboardInterrupt):
            threading.Event().wait()


if __name__ == "__main__":
    main()
