"""A key-value server on SQLite with automatic failover: a complete ``ReplicaHost`` for both modes.

Run three of them, with ``TENURE_CONNECT`` set to the Tenure cluster, and create their group::

    python -m tenure.demo.store NAME DIRECTORY HOST:PORT
    tenure group create g1 --replicas a,b,c

Each connection carries one request, a line of JSON such as ``["set", "x", "1"]`` or
``["get", "x"]``. The log is a table whose rows are numbered from 1, and a record's offset is its
row number. The last record of a key holds the key's value.
"""

import argparse
import contextlib
import json
import queue
import signal
import socket
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import tenure
from tenure.replica import EMPTY, GroupPermit, NoPosition, Position, Replica, Upstream
from tenure.shards import CopyPermit, Shards

GROUP = "g1"
REQUEST_TIMEOUT_S = 5.0
RETRY_DELAY_S = 0.1
PULL_WAIT_S = 1.0
"""How long the primary holds a replica's request while it has no new record."""
PULL_RECORDS = 1000
PROBE_INTERVAL_S = 1.0

Change = tuple[str | None, str | None]
"""A key and its new value. No value deletes the key, and no key changes nothing."""


def call(address: str, *request: object) -> Any:
    """Sends a request to a server. Raises ``OSError`` unless it succeeds."""
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port)), REQUEST_TIMEOUT_S) as peer:
        peer.sendall(json.dumps(request).encode() + b"\n")
        with peer.makefile() as responses:
            line = responses.readline()
    if not line.endswith("\n"):
        raise OSError("the connection closed before the response")
    response = json.loads(line)
    if "error" in response:
        raise OSError(response["error"])
    return response["result"]


def check_change(key: object, value: object) -> None:
    """Rejects a malformed write. Call it before taking the permit, or storage gets the blame."""
    for text in (key, "" if value is None else value):
        if not isinstance(text, str):
            raise TypeError(f"expected a string, not {text!r}")
        text.encode()


def start_thread(target: Callable[..., object], *arguments: object) -> None:
    """Runs a function in the background, for at most as long as the process."""
    threading.Thread(target=target, args=arguments, daemon=True).start()


class Store:
    """The log, its replication, and the requests. A request ``x`` calls the method ``on_x``."""

    modes = ("sync", "async")

    def __init__(self, directory: str) -> None:
        self.lock = threading.Condition()
        """Guards the database and the role, and is notified of each new record."""
        self.db = sqlite3.connect(Path(directory, "log.db"), check_same_thread=False)
        self.db.execute("PRAGMA journal_mode = WAL")
        self.db.execute("CREATE TABLE IF NOT EXISTS log (n INTEGER PRIMARY KEY, epoch, key, value)")
        self.db.execute("CREATE TABLE IF NOT EXISTS probe (n INTEGER PRIMARY KEY, data)")
        self.failures: queue.SimpleQueue[str] = queue.SimpleQueue()
        # The role. Every process starts detached, with neither.
        self.epoch: int | None = None
        """The epoch in which this server is the primary."""
        self.upstream: Upstream | None = None
        """The primary that this server follows."""

    # Tenure

    def join(self, node: tenure.Node, address: str) -> None:
        """Lets Tenure call ``position``, ``follow`` and ``promote``."""
        self.replica = node.replica(GROUP, self, address=address)
        self.replica.set_persistence("fsync")
        self.replica.start()
        start_thread(self.watch_storage, self.replica)

    def position(self, group: str) -> Position | NoPosition:
        """Returns the end of the log."""
        return self.last_record() or EMPTY

    def follow(self, group: str, primary: Upstream | None, epoch: int) -> None:
        """Replicates from ``primary``, or detaches."""
        with self.lock:
            self.epoch = None
            self.upstream = primary
        if primary is not None:
            start_thread(self.replicate, primary, epoch)

    def promote(self, group: str, epoch: int) -> None:
        """Becomes the primary, and starts the epoch with an empty record."""
        with self.lock:
            self.epoch = epoch
            self.upstream = None
            self.append(epoch, [(None, None)])

    def confirmed(self, replica_id: int, position: Position) -> None:
        """Tells Tenure what a replica has persisted."""
        self.replica.confirmed(replica_id, position)

    def report_link(self, is_up: bool) -> None:
        """Tells Tenure whether this replica reaches its primary."""
        self.replica.report_link(is_up)

    # Storage

    def query(self, sql: str, *parameters: object) -> list[Any]:
        """Returns the rows of a statement."""
        with self.lock:
            return self.db.execute(sql, parameters).fetchall()

    @contextlib.contextmanager
    def transaction(self) -> Iterator[None]:
        """Commits the block's changes. A failure makes the server unhealthy."""
        try:
            with self.lock, self.db:
                yield
        except sqlite3.Error as error:
            self.failures.put(f"cannot write the log: {error}")
            raise

    def watch_storage(self, server: Replica | Shards) -> None:
        """Reports each failure, and probes the storage until it works again."""
        while True:
            server.report_unhealthy(self.failures.get())
            time.sleep(PROBE_INTERVAL_S)
            while not self.failures.empty():
                self.failures.get()
            # A probe that fails queues the next round.
            with contextlib.suppress(sqlite3.Error):
                with self.transaction():
                    self.db.execute("REPLACE INTO probe VALUES (1, randomblob(65536))")
                server.report_healthy()

    def last_record(self) -> Position | None:
        """Returns the epoch and the offset of the last record."""
        rows = self.query("SELECT epoch, n FROM log ORDER BY n DESC LIMIT 1")
        return Position(*rows[0]) if rows else None

    def check_primary(self, epoch: int) -> None:
        """Rejects work that began under a role that has ended. The caller holds the lock."""
        if self.epoch != epoch:
            raise OSError(f"not the primary of epoch {epoch}")

    def append(self, epoch: int, changes: Sequence[Change]) -> int:
        """Persists changes on the primary. Returns the offset of the end of the log."""
        with self.transaction():
            self.check_primary(epoch)
            rows = [(epoch, key, value) for key, value in changes]
            self.db.executemany("INSERT INTO log VALUES (NULL, ?, ?, ?)", rows)
            self.lock.notify_all()
            return int(self.query("SELECT max(n) FROM log")[0][0])

    def commit(self, permit: GroupPermit | CopyPermit, changes: Sequence[Change]) -> None:
        """Persists changes, and waits until they may be acknowledged."""
        try:
            offset = self.append(permit.epoch, changes)
        except sqlite3.Error:
            permit.storage_failed()
            raise
        # In `sync` mode this waits for the replicas, which need the lock to fetch the records.
        if changes:
            permit.finish_at(offset)
        else:
            permit.finish_observed(offset)

    # Replication

    def replicate(self, primary: Upstream, epoch: int) -> None:
        """Pulls records until the role changes."""
        while self.upstream is primary:
            try:
                self.pull(primary, epoch)
            except sqlite3.Error:
                time.sleep(RETRY_DELAY_S)
            except OSError:
                # If the primary has just changed, the next pull corrects this report.
                self.report_link(False)
                time.sleep(RETRY_DELAY_S)

    def pull(self, primary: Upstream, epoch: int) -> None:
        """Confirms the end of the log to the primary, and applies the records that follow."""
        end = self.last_record() or Position(0, 0)
        keep, records = call(primary.address, "pull", primary.replica_id, epoch, *end)
        with self.transaction():
            # After a detach, the position must not change.
            if self.upstream is not primary:
                return
            self.report_link(True)
            self.db.execute("DELETE FROM log WHERE n > ?", (keep,))
            self.db.executemany("INSERT INTO log VALUES (?, ?, ?, ?)", records)

    def on_pull(self, replica_id: int, epoch: int, end_epoch: int, offset: int) -> Any:
        """Returns how many of its records a replica may keep, and the records that follow."""

        def later_records() -> list[Any]:
            sql = "SELECT * FROM log WHERE n > ? ORDER BY n LIMIT ?"
            return self.query(sql, offset, PULL_RECORDS)

        with self.lock:
            self.check_primary(epoch)
            # Logs that have a record with the same epoch and offset are equal up to that record.
            own = self.query("SELECT epoch FROM log WHERE n = ?", offset)
            if offset > 0 and own != [(end_epoch,)]:
                return offset - 1, []
            self.confirmed(replica_id, Position(end_epoch, offset))
            records = self.lock.wait_for(later_records, PULL_WAIT_S)
            # The wait has released the lock, so the role may have ended.
            self.check_primary(epoch)
            return offset, records

    # Clients

    def on_set(self, key: str, value: str | None) -> None:
        """Writes a key. Raises ``DeniedError`` unless this server is the primary."""
        check_change(key, value)
        with self.replica.write() as permit:
            # A request that changes nothing may be the retry of one that no replica has.
            self.commit(permit, [] if self.on_get(key) == value else [(key, value)])

    def on_get(self, key: str) -> Any:
        """Reads a key from the local log, which may be stale on a replica."""
        rows = self.query("SELECT value FROM log WHERE key = ? ORDER BY n DESC LIMIT 1", key)
        return rows[0][0] if rows else None

    def serve(self, client: socket.socket) -> None:
        """Handles one connection."""
        with contextlib.suppress(OSError), client, client.makefile() as requests:
            try:
                command, *arguments = json.loads(requests.readline())
                response = {"result": getattr(self, f"on_{command}")(*arguments)}
            except Exception as error:
                response = {"error": repr(error)}
            client.sendall(json.dumps(response).encode() + b"\n")

    def accept(self, listener: socket.socket) -> None:
        """Serves each connection on its own thread."""
        while True:
            client, _ = listener.accept()
            start_thread(self.serve, client)


def main(kind: type[Store], arguments: Sequence[str] | None = None) -> None:
    """Runs a server until SIGTERM or SIGINT."""
    parser = argparse.ArgumentParser(description="A key-value server with automatic failover.")
    parser.add_argument("name", help="the server's node ID")
    parser.add_argument("directory", help="where the server keeps its data")
    parser.add_argument("listen", help="HOST:PORT; port 0 picks a free port")
    parser.add_argument("advertise", nargs="?", help="HOST:PORT at which others reach the server")
    parser.add_argument("--set", action="append", default=[], help="a Tenure setting, KEY=VALUE")
    options = parser.parse_args(arguments)

    stopping = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stopping.set())

    Path(options.directory).mkdir(parents=True, exist_ok=True)
    store = kind(options.directory)
    host, port = options.listen.rsplit(":", 1)
    listener = socket.create_server((host, int(port)))
    start_thread(store.accept, listener)

    settings: dict[str, Any] = dict(setting.split("=", 1) for setting in options.set)
    # With failsafe, the primary keeps serving while Tenure is down.
    settings.setdefault("failsafe_listen", f"{host}:0")
    # A primary switches over when the node closes, so its replicas must still be served then.
    with tenure.connect(node_id=options.name, **settings) as node:
        store.join(node, options.advertise or f"{host}:{listener.getsockname()[1]}")
        # In an endless wait, Python would miss a signal that another thread receives.
        while not stopping.is_set():
            time.sleep(0.1)


if __name__ == "__main__":
    main(Store)
