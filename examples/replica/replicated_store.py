"""A key-value server with automatic failover: a complete ``ReplicaHost`` for both modes.

Run three of them, with ``TENURE_CONNECT`` set to the Tenure cluster, and create their group::

    python replicated_store.py NAME DIRECTORY HOST:PORT [ADVERTISED_HOST:PORT]
    tenure group create g1 --replicas a,b,c

Each connection carries one request, a line of JSON such as ``["set", "x", "1"]`` or
``["get", "x"]``. The log is a SQLite table, and the last record of a key holds its value.
"""

import contextlib
import json
import queue
import socket
import sqlite3
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any

import tenure
from tenure.replica import EMPTY, NoPosition, Position, Replica, Upstream
from tenure.shards import Shards


def call(address: str, *request: object) -> Any:
    """Sends a request to a server. Raises ``OSError`` unless it succeeds."""
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port)), 5) as peer, peer.makefile() as responses:
        peer.sendall(json.dumps(request).encode() + b"\n")
        response = json.loads(responses.readline() or '{"error": "connection closed"}')
    if "error" in response:
        raise OSError(response["error"])
    return response["result"]


class Store:
    """The log, its replication, and the requests (``on_*``)."""

    modes = ("sync", "async")

    def __init__(self, directory: str) -> None:
        self.lock = threading.Condition()
        self.db = sqlite3.connect(f"{directory}/log.db", check_same_thread=False)
        self.db.execute("PRAGMA journal_mode = WAL")
        self.db.execute("CREATE TABLE IF NOT EXISTS log (n INTEGER PRIMARY KEY, epoch, key, value)")
        self.db.execute("CREATE TABLE IF NOT EXISTS probe (n INTEGER PRIMARY KEY, data)")
        self.failures: queue.SimpleQueue[str] = queue.SimpleQueue()
        # Its epoch on the primary, and the primary on a replica. Every process starts detached.
        self.role: int | Upstream | None = None

    def join(self, node: tenure.Node, address: str) -> None:
        """Lets Tenure call ``position``, ``follow`` and ``promote``."""
        self.replica = node.replica("g1", self, address=address)
        self.confirmed, self.report_link = self.replica.confirmed, self.replica.report_link
        self.replica.set_persistence("fsync")
        self.replica.start()
        threading.Thread(target=self.watch_storage, args=(self.replica,), daemon=True).start()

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
            time.sleep(1)
            while not self.failures.empty():
                self.failures.get()
            with contextlib.suppress(sqlite3.Error):
                with self.transaction():
                    self.db.execute("REPLACE INTO probe VALUES (1, randomblob(65536))")
                server.report_healthy()

    def position(self, group: str) -> Position | NoPosition:
        """Returns the epoch and number of the last record."""
        last = self.query("SELECT epoch, n FROM log ORDER BY n DESC LIMIT 1")
        return Position(*last[0]) if last else EMPTY

    def follow(self, group: str, primary: Upstream | None, epoch: int) -> None:
        """Replicates from ``primary``, or detaches."""
        with self.lock:
            self.role = primary
        if primary:
            threading.Thread(target=self.replicate, args=(primary, epoch), daemon=True).start()

    def promote(self, group: str, epoch: int) -> None:
        """Becomes the primary, and starts the epoch with an empty record."""
        self.role = epoch
        self.append(epoch, [(None, None)])

    def query(self, sql: str, *parameters: object) -> list[Any]:
        """Returns the rows of a statement."""
        with self.lock:
            return self.db.execute(sql, parameters).fetchall()

    def append(self, epoch: int, pairs: list[Any]) -> int:
        """Persists keys and values on the primary. Returns the offset of the end of the log."""
        with self.transaction():
            if self.role != epoch:
                raise OSError(f"not the primary of epoch {epoch}")
            self.db.executemany("INSERT INTO log VALUES (NULL,?,?,?)", [(epoch, *p) for p in pairs])
            self.lock.notify_all()
            return int(self.query("SELECT max(n) FROM log")[0][0])

    def replicate(self, primary: Upstream, epoch: int) -> None:
        """Pulls records until the role changes. Each request confirms what has been persisted."""
        while self.role is primary:
            end = last if isinstance(last := self.position(""), Position) else (0, 0)
            try:
                keep, records = call(primary.address, "pull", primary.replica_id, epoch, *end)
                with self.transaction():
                    if self.role is primary:
                        self.report_link(True)
                        self.db.execute("DELETE FROM log WHERE n > ?", (keep,))
                        self.db.executemany("INSERT INTO log VALUES (?, ?, ?, ?)", records)
            except sqlite3.Error:
                time.sleep(0.1)
            except (OSError, ValueError):
                # If the primary has just changed, the next pull corrects this report.
                self.report_link(False)
                time.sleep(0.1)

    def on_pull(self, replica_id: int, epoch: int, end_epoch: int, offset: int) -> Any:
        """Returns how many of its records a replica may keep, and the records that follow."""
        with self.lock:
            if self.role != epoch:
                raise OSError(f"not the primary of epoch {epoch}")
            # Logs that have a record with the same epoch and offset are equal up to that record.
            if offset and self.query("SELECT epoch FROM log WHERE n = ?", offset) != [(end_epoch,)]:
                return offset - 1, []
            self.confirmed(replica_id, Position(end_epoch, offset))
            tail = "SELECT * FROM log WHERE n > ? ORDER BY n LIMIT 1000"
            self.lock.wait_for(lambda: self.query(tail, offset), timeout=1)
            return offset, self.query(tail, offset) if self.role == epoch else []

    def on_set(self, key: str, value: str) -> None:
        """Writes a key. In ``sync`` mode, ``finish_at`` waits for the in-sync replicas."""
        with self.replica.write() as permit:
            try:
                permit.finish_at(self.append(permit.epoch, [(key, value)]))
            except sqlite3.Error:
                # The block then raises UncertainError, so the write is not acknowledged.
                permit.storage_failed()

    def on_get(self, key: str) -> Any:
        """Reads a key from the local log, which may be stale on a replica."""
        # SQLite takes `value` from the row that has the maximum, or returns NULL if there is none.
        return self.query("SELECT value, max(n) FROM log WHERE key = ?", key)[0][0]

    def serve(self, client: socket.socket) -> None:
        """Handles one connection."""
        with contextlib.suppress(OSError), client, client.makefile() as requests:
            try:
                command, *arguments = json.loads(requests.readline())
                response = {"result": getattr(self, f"on_{command}")(*arguments)}
            except Exception as error:
                response = {"error": repr(error)}
            client.sendall(json.dumps(response).encode() + b"\n")


def main(kind: type[Store], name: str, directory: str, listen: str, advertised: str = "") -> None:
    """Runs a server until it is killed."""
    host, port = listen.rsplit(":", 1)
    store, listener = kind(directory), socket.create_server((host, int(port)))
    # With `failsafe_listen`, the primary keeps serving while Tenure is down. Port 0 picks any port.
    with listener, tenure.connect(node_id=name, failsafe_listen=f"{host}:0") as node:
        store.join(node, advertised or listen)
        while True:
            threading.Thread(target=store.serve, args=listener.accept()[:1], daemon=True).start()


if __name__ == "__main__":
    main(Store, *sys.argv[1:])
