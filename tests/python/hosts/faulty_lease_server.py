"""A small server with a heartbeat lease on a real gate, which speaks the Redis protocol.

Usage: faulty_lease_server.py CLASS HOST PORT DIRECTORY. ``Correct`` follows the protocol, and each
of its subclasses plants one mistake.
"""

from __future__ import annotations

import contextlib
import json
import socketserver
import sys
import threading
import time
from pathlib import Path

import tenure

WRITES = {"SET", "DEL", "RPUSH", "LPOP"}


class Error(Exception):
    """An error reply."""


class Correct:
    rejection = "CLUSTERDOWN no lease"
    gate_options = ()

    def __init__(self, directory):
        self.gate = tenure.Node().gate("primary", **dict(self.gate_options))
        self.data = {}
        self.file = Path(directory, "topology.json")
        self.name, self.version, self.is_primary = None, -1, False
        if self.file.exists():
            self.load()

    # The controller's commands

    def load(self):
        self.name, self.version, self.is_primary = json.loads(self.file.read_text())

    def set_nodes(self, nodes, version):
        self.version, self.is_primary = version, self.name == nodes.split()[0]
        self.file.write_text(json.dumps([self.name, self.version, self.is_primary]))
        if not self.is_primary:
            self.demote()

    def demote(self):
        self.gate.reset()

    def heartbeat(self, connection, primary, ttl, version):
        self.check_version(version)
        if primary != self.name:
            self.yield_lease()
            raise Error("NOTPRIMARY another server is named")
        self.check_role()
        try:
            self.renew(connection, ttl, version)
        except tenure.FencedError:
            raise Error(self.stale()) from None
        except tenure.DeniedError as error:
            raise Error(f"DENIED {error}") from None

    def check_version(self, version):
        if version < self.version:
            raise Error(self.stale())

    def check_role(self):
        if not self.is_primary:
            raise Error("DENIED not a primary")

    def stale(self):
        return f"STALE {max(self.version, self.gate.status()['epoch'] - 1)}"

    def yield_lease(self):
        self.gate.reset()

    def renew(self, connection, ttl, version):
        connection.receiver = connection.receiver or self.gate.heartbeat_receiver(self.name)
        connection.receiver.receive(self.name, version, ttl=ttl)

    # The clients' commands

    @contextlib.contextmanager
    def guard(self):
        if not self.is_primary:
            raise Error("MOVED 0 elsewhere")
        try:
            with self.gate.write():
                yield
        except tenure.UncertainError:
            self.uncertain()
        except tenure.DeniedError:
            raise Error(self.rejection) from None

    def uncertain(self):
        raise Error("UNCERTAIN the lease has expired")

    def store(self, key, value):
        self.data[key] = value

    def apply(self, name, key, *arguments):
        if name == "DEBUG":
            self.sleep(float(arguments[0]))
        elif name == "SET":
            self.store(key, arguments[0])
        elif name == "RPUSH":
            self.store(key, [*self.data.get(key, []), *arguments])
        elif name in ("DEL", "LPOP"):
            if self.data.get(key):
                self.store(key, self.data[key][1:] if name == "LPOP" else None)
        elif name == "GET":
            return self.data.get(key)
        elif name == "LLEN":
            return len(self.data.get(key, []))
        else:
            raise Error(f"ERR unknown command {name}")
        return "OK"

    def sleep(self, seconds):
        time.sleep(seconds)

    def command(self, words):
        with self.guard() if words[0] in WRITES else contextlib.nullcontext():
            return self.apply(*words)

    def batch(self, commands):
        with self.guard():
            return [self.apply(*words) for words in commands]

    def transaction(self, commands):
        return self.batch(commands)

    def script(self, commands):
        return self.batch(commands)

    def await_element(self, key):
        while not self.data.get(key):
            time.sleep(0.005)

    def blocking_pop(self, key):
        self.await_element(key)
        return self.command(["LPOP", key])


class LogsOnly(Correct):
    gate_options = (("mode", "log-only"),)


class GatesOnlyStorage(Correct):
    """The mistake of the first recipe for Kvrocks."""

    def guard(self):
        return contextlib.nullcontext()

    def store(self, key, value):
        with super().guard():
            super().store(key, value)


class RejectsWithErr(Correct):
    rejection = "ERR no lease"


class RejectsWithTryAgain(Correct):
    rejection = "TRYAGAIN no lease"


class UngatedTransaction(Correct):
    def transaction(self, commands):
        return [self.apply(*words) for words in commands]


class JudgesScriptAfterwards(Correct):
    def script(self, commands):
        replies = [self.apply(*words) for words in commands]
        with self.guard():
            return replies


class TearsTransaction(Correct):
    def transaction(self, commands):
        with self.guard():
            return [self.apply(*words) for words in commands if self.gate.check()]


class IgnoresVerdict(Correct):
    def uncertain(self):
        pass


class ClosesConnection(Correct):
    def uncertain(self):
        raise ConnectionAbortedError


class PopsWithoutPermit(Correct):
    def blocking_pop(self, key):
        self.await_element(key)
        return self.apply("LPOP", key)


class BlocksWithPermit(Correct):
    def blocking_pop(self, key):
        with self.guard():
            self.await_element(key)
            return self.apply("LPOP", key)


class TakesNonceOnArrival(Correct):
    def renew(self, connection, ttl, version):
        self.gate.heartbeat(version + 1, ttl=ttl, nonce=self.gate.next_nonce())


class RaisesVersion(Correct):
    highest = 0

    def renew(self, connection, ttl, version):
        self.highest = max(self.highest, version)
        super().renew(connection, ttl, self.highest)


class IgnoresTopologyVersion(Correct):
    def check_version(self, version):
        pass


class DeniesStaleVersion(Correct):
    def stale(self):
        return "DENIED stale"


class IgnoresName(Correct):
    def heartbeat(self, connection, primary, ttl, version):
        return super().heartbeat(connection, self.name, ttl, version)


class KeepsLeaseInSwitchover(Correct):
    def yield_lease(self):
        pass


class KeepsLeaseAsReplica(Correct):
    def demote(self):
        pass


class AcceptsLeaseAsReplica(Correct):
    def check_role(self):
        pass


class StartsOpen(Correct):
    gate_options = (("start_open", True),)


class ForgetsVersion(Correct):
    def load(self):
        super().load()
        self.version = 0


class DeniesWhileBusy(Correct):
    busy = threading.Lock()

    def sleep(self, seconds):
        with self.busy:
            super().sleep(seconds)

    def check_role(self):
        if self.busy.locked():
            raise Error("DENIED busy")


def encode(value):
    if isinstance(value, list):
        return f"*{len(value)}\r\n" + "".join(map(encode, value))
    if isinstance(value, int):
        return f":{value}\r\n"
    return "$-1\r\n" if value is None else f"${len(value)}\r\n{value}\r\n"


def commands_of_script(words):
    """Stands in for Lua: the number of keys tells which of the kit's two scripts this is."""
    if words[2] == "1":
        return [["DEL", words[3]]]
    first, last, value, seconds = words[3:]
    return [["SET", first, value], ["DEBUG", "SLEEP", seconds], ["SET", last, value]]


class Connection(socketserver.StreamRequestHandler):
    receiver = None
    queued = None

    def handle(self):
        with contextlib.suppress(ConnectionError):
            while header := self.rfile.readline():
                words = [self.read_word() for _ in range(int(header[1:]))]
                try:
                    reply = encode(self.execute(self.server.database, words))
                except Error as error:
                    reply = f"-{error}\r\n"
                self.wfile.write(reply.encode())

    def read_word(self):
        return self.rfile.read(int(self.rfile.readline()[1:]) + 2)[:-2].decode()

    def execute(self, database, words):
        reply = "OK"
        match words:
            case ["MULTI"]:
                self.queued = []
            case ["EXEC"]:
                commands, self.queued = self.queued, None
                reply = database.transaction(commands)
            case _ if self.queued is not None:
                self.queued.append(words)
            case ["CLUSTERX", "SETNODEID", name]:
                database.name = name
            case ["CLUSTERX", "SETNODES", nodes, version]:
                database.set_nodes(nodes, int(version))
            case ["CLUSTERX", "HEARTBEAT", primary, ttl_ms, version]:
                database.heartbeat(self, primary, int(ttl_ms) / 1000, int(version))
            case ["EVAL", *_]:
                reply = database.script(commands_of_script(words))
            case ["BLPOP", key, _]:
                reply = database.blocking_pop(key)
            case _:
                reply = database.command(words)
        return reply


class Listener(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    request_queue_size = 64


def main(name, host, port, directory):
    database = globals()[name](directory)
    with Listener((host, int(port)), Connection) as listener:
        listener.database = database
        listener.serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
