"""A correct replica host with fault switches. Its database is a log of unique values.

``model_group.py`` runs this program. The first line of standard input is the configuration, and the
second names what to close: ``replica`` or ``node``. Clients, replicas and the rig send JSON lines
to the server's port.
"""

from __future__ import annotations

import contextlib
import dataclasses
import errno
import functools
import json
import logging
import os
import socket
import struct
import sys
import threading
import time
import types
from pathlib import Path
from typing import Any, Literal, NamedTuple

import tenure
from tenure.errors import DeniedError, OperationTimeout, UncertainError
from tenure.replica import EMPTY, NoPosition, Position, UnknownOffset, Upstream

GROUP = "orders"
KEEP_ALIVE_INTERVAL = 1.0
LINK_TIMEOUT = 2.0
RETRY_INTERVAL = 0.1
MAJORITY_TIMEOUT = 0.1

Fault = Literal["hang", "error", "exit"] | float | None
"""What happens at a point in the code. A number is a delay in seconds."""


@dataclasses.dataclass
class Switches:
    """Faults and optional features. All can be changed while the server runs."""

    disk: Fault = None
    """Affects every change of the log. A hang also blocks replication, but not ``position``."""
    write: Fault = None
    """Affects only the writes of clients, while they hold a permit."""
    replication: Fault = None
    """Affects a replica that is about to store what it has received."""
    position: Fault = None
    promote: Fault = None
    after_promote: Fault = None
    """Affects ``promote`` after it has written the record of the new epoch."""
    lag: float = 0.0
    """A replica receives only records that are this many seconds old."""
    no_position: Literal["resyncing", "unknown", "unknown offset"] | None = None
    """What ``position`` returns until the server is promoted or has reached a primary."""
    cut_from: tuple[str, ...] = ()
    """Servers with which no records are exchanged."""
    cut_from_clients: bool = False
    keep_alive: bool = False
    """Whether a primary appends records of its own, as Redis does with ``PING``."""
    reports_link: bool = False


class Record(NamedTuple):
    epoch: int
    value: int | None
    """``None`` unless a client wrote the record."""
    written: float


def read_log(path: Path) -> list[Record]:
    # The last line is empty or incomplete.
    return [Record(*json.loads(line)) for line in path.read_text().split("\n")[:-1]]


def write_log(path: Path, records: list[Record]) -> None:
    temporary = path.with_suffix(".new")
    temporary.write_text(encode(records))
    temporary.replace(path)


def encode(values: list[Any]) -> str:
    return "".join(json.dumps(value) + "\n" for value in values)


def endpoint(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)


class Connection:
    """Calls the ``on_`` methods of a server. Every failure is an ``OSError``."""

    def __init__(self, address: str, timeout: float) -> None:
        self._socket = socket.create_connection(endpoint(address), timeout)
        # Close with a reset. Sockets in TIME_WAIT would slow down the proxies, which search /proc.
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self._responses = self._socket.makefile()

    def call(self, *request: Any) -> Any:
        self._socket.sendall(encode([request]).encode())
        line = self._responses.readline()
        if not line.endswith("\n"):
            raise ConnectionError("the server closed the connection")
        return json.loads(line)

    def close(self) -> None:
        self._responses.close()
        self._socket.close()


def in_background(function, *arguments) -> threading.Thread:
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


class ModelHost:
    modes = ("sync", "async")

    def __init__(self, node: tenure.Node, config: dict[str, Any]) -> None:
        self.name = node.node_id
        self.path = Path(config["log"])
        self.switches = Switches(**config["switches"])
        self.changed = threading.Condition()
        self.primary_epoch: int | None = None
        self.upstream: Upstream | None = None
        self.confirmed: dict[str, int] = {}
        self.follow_calls = 0
        self.promote_calls = 0
        self.position_calls = 0
        self.log: list[Record] = []
        self.replace_log(read_log(self.path))
        self.node = node
        self.replica = self.open(config["group"], address=config["address"], **config["options"])

    def open(self, group: str, **options: Any) -> Any:
        return self.node.replica(group, self, **options)

    def inject(self, point: str) -> None:
        while (fault := getattr(self.switches, point)) == "hang":
            time.sleep(RETRY_INTERVAL)
        if fault == "error":
            raise OSError(errno.ENOSPC, "No space left on device")
        if fault == "exit":
            os._exit(0)
        if fault is not None:
            time.sleep(fault)

    def replace_log(self, records: list[Record]) -> None:
        self.inject("disk")
        write_log(self.path, records)
        self.log = records

    def extend_log(self, records: list[Record]) -> None:
        self.inject("disk")
        with self.path.open("a") as file:
            file.write(encode(records))
        # A new list lets `position` read the log without the lock.
        self.log = self.log + records

    def require_primary(self, epoch: int) -> None:
        if self.primary_epoch != epoch:
            raise ConnectionError(f"not the primary of epoch {epoch}")

    def require_link(self, peer: str) -> None:
        if peer in self.switches.cut_from:
            raise ConnectionError(f"no route to {peer}")

    def append(self, epoch: int, value: int | None) -> int:
        with self.changed:
            self.require_primary(epoch)
            self.extend_log([Record(epoch, value, time.monotonic())])
            self.changed.notify_all()
            return len(self.log)

    def position(self, group: str) -> Position | NoPosition | UnknownOffset:
        self.position_calls += 1
        self.inject("position")
        if self.switches.no_position == "unknown offset":
            return UnknownOffset(self.log[-1].epoch)
        if reason := self.switches.no_position:
            return NoPosition(reason)
        log = self.log
        return Position(log[-1].epoch, len(log)) if log else EMPTY

    def follow(self, group: str, primary: Upstream | None, epoch: int) -> None:
        self.follow_calls += 1
        with self.changed:
            self.primary_epoch, self.upstream = None, primary
        if primary is not None:
            in_background(self.replicate, primary, epoch)

    def promote(self, group: str, epoch: int) -> None:
        self.promote_calls += 1
        self.inject("promote")
        with self.changed:
            self.primary_epoch, self.upstream, self.confirmed = epoch, None, {}
            # This copy tells the checker which writes the promotion lost.
            write_log(self.path.with_name(f"promoted-{epoch}"), self.log)
            self.append(epoch, None)
            self.switches.no_position = None
        self.inject("after_promote")

    def keep_alive(self) -> None:
        while True:
            time.sleep(KEEP_ALIVE_INTERVAL)
            epoch = self.primary_epoch
            if self.switches.keep_alive and epoch is not None:
                with contextlib.suppress(OSError):
                    self.append(epoch, None)

    def replicate(self, primary: Upstream, epoch: int) -> None:
        while self.upstream is primary:
            try:
                with contextlib.closing(Connection(primary.address, LINK_TIMEOUT)) as link:
                    while self.upstream is primary:
                        self.pull(link, primary, epoch)
                        self.report_link(primary, is_up=True)
            except OSError:
                self.report_link(primary, is_up=False)
                time.sleep(RETRY_INTERVAL)

    def report_link(self, primary: Upstream, *, is_up: bool) -> None:
        with self.changed, contextlib.suppress(tenure.errors.ClosedError):
            if self.switches.reports_link and self.upstream is primary:
                self.replica.report_link(is_up)

    def pull(self, link: Connection, primary: Upstream, epoch: int) -> None:
        self.require_link(primary.node)
        log = self.log
        has_diverged, received = link.call(
            "pull", self.name, primary.replica_id, epoch, len(log), log[-1:], self.switches.lag
        )
        records = [Record(*fields) for fields in received]
        self.inject("replication")
        with self.changed:
            if self.upstream is not primary:
                return
            if has_diverged:
                self.replace_log(records)
            elif records:
                self.extend_log(records)
            self.switches.no_position = None

    def on_pull(self, name, replica_id, epoch, offset, tail, lag) -> tuple[bool, list[Record]]:
        """Returns whether the replica's log has diverged, and the records that it must store."""
        if lag:
            time.sleep(RETRY_INTERVAL)
        with self.changed:
            self.require_link(name)
            self.require_primary(epoch)
            if tail:
                last = Record(*tail[0])
                if self.log[offset - 1 : offset] != [last]:
                    return True, self.log
                self.replica.confirmed(replica_id, Position(last.epoch, offset))
                self.confirmed[name] = offset
                self.changed.notify_all()
            self.changed.wait_for(lambda: len(self.log) > offset, LINK_TIMEOUT / 4)
            self.require_link(name)
            self.require_primary(epoch)
            due = time.monotonic() - lag
            return False, [record for record in self.log[offset:] if record.written <= due]

    def on_write(self, value: int) -> dict[str, Any] | None:
        """Returns fields of a ``history.Write``, or ``None`` if the gate is closed."""
        if self.switches.cut_from_clients:
            raise ConnectionError("no route to the client")
        requested = time.monotonic()
        try:
            permit = self.replica.write()
        except DeniedError:
            return None
        result = {"epoch": permit.epoch, "sent": requested}
        admitted = time.monotonic()
        result["gate_open"] = (admitted, requested)
        with contextlib.suppress(UncertainError), permit:
            try:
                self.inject("write")
                offset = self.append(permit.epoch, value)
            except OSError:
                permit.storage_failed()
            else:
                result["is_confirmed"] = self.wait_for_majority(permit.epoch, offset)
                finishing = time.monotonic()
                permit.finish_at(offset, timeout=LINK_TIMEOUT)
                result.update(gate_open=(admitted, finishing), acknowledged=time.monotonic())
        return result

    def wait_for_majority(self, epoch: int, offset: int) -> bool:
        """Waits briefly until most of the group has a record, like Redis's ``WAIT``."""
        size = 1 + len(self.replica.peers())

        def has_majority() -> bool:
            copies = 1 + sum(end >= offset for end in self.confirmed.values())
            return self.primary_epoch == epoch and 2 * copies > size

        with self.changed:
            return self.changed.wait_for(has_majority, MAJORITY_TIMEOUT)

    def on_switch(self, changes: dict[str, Any]) -> None:
        self.switches = dataclasses.replace(self.switches, **changes)

    def on_report_unhealthy(self, reason: str) -> None:
        self.replica.report_unhealthy(reason)

    def on_report_healthy(self) -> None:
        self.replica.report_healthy()

    def on_is_open(self) -> bool:
        return self.replica.check()

    def on_status(self) -> Any:
        return self.replica.status()

    def on_ops(self, target: str) -> tuple[int, str]:
        response = self.node.ops(target)
        return response.status, response.body

    def on_get(self, attribute: str) -> Any:
        return getattr(self, attribute)

    def serve(self, client: socket.socket) -> None:
        expected = (OSError, tenure.errors.ClosedError)
        with contextlib.suppress(*expected), client, client.makefile() as requests:
            for line in requests:
                method, *arguments = json.loads(line)
                result = getattr(self, f"on_{method}")(*arguments)
                client.sendall(encode([result]).encode())

    def listen(self, listener: socket.socket) -> None:
        while True:
            in_background(self.serve, listener.accept()[0])


class ModelShardHost(ModelHost):
    """The same database as a shard host. All writes go to shard 0, which never migrates."""

    def open(self, group: str, **options: Any) -> Any:
        shards = self.node.shards(self, **options)
        return types.SimpleNamespace(
            start=shards.start,
            set_persistence=shards.set_persistence,
            write=functools.partial(shards.enter, 0),
            confirmed=functools.partial(shards.confirmed, group),
            peers=functools.partial(shards.peers, group),
        )

    def unsupported(self, *_: object) -> None:
        raise NotImplementedError

    copy_begin = copy_poll = copy_finish = copy_end = drop_shards = drop_group = unsupported


def main() -> None:
    print("loaded")
    config = json.loads(input())
    with open(config["output"], "a") as output:
        os.dup2(output.fileno(), sys.stderr.fileno())
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    node = tenure.Node(**config["settings"])
    host = (ModelShardHost if config["is_sharded"] else ModelHost)(node, config)
    in_background(host.listen, socket.create_server(endpoint(config["address"])))
    in_background(host.keep_alive)
    host.replica.set_persistence("fsync")
    host.replica.start()
    print("started")

    handle = {"replica": host.replica, "node": node}[input()]
    try:
        handle.close(timeout=config["close_timeout"])
        print("closed")
    except OperationTimeout:
        logging.exception("close failed")
        print("timed out")
    with contextlib.suppress(OperationTimeout):
        node.close()
    # A normal exit would wait for callbacks that hang.
    os._exit(0)


if __name__ == "__main__":
    main()
