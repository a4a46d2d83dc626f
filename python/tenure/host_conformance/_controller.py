"""The kit's controller: it gives one server topologies and leases, and knows when those end.

The controller keeps two bounds on the end of the server's lease, and both hold however slow the
machine is. A lease counts from the server's previous reply, which the server sent after the
controller had sent that heartbeat and before the controller received the reply. So:

- One TTL after the last reply was received, the lease has certainly expired.
- Until most of a TTL after the previous heartbeat was sent, the lease is certainly valid.

Between the bounds, nothing that the server does is evidence. A check that ends up there raises
``NoEvidence``, and is repeated with a longer TTL.
"""

from __future__ import annotations

import contextlib
import itertools
import socket
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tenure._runtime.threads import now
from tenure.host_conformance._adapter import Server
from tenure.host_conformance._heartbeat_adapter import (
    HeartbeatAdapter,
    Reply,
    ReplyKind,
    SendHeartbeat,
)
from tenure.host_conformance._processes import Processes
from tenure.testing._network import private_port
from tenure.testing._proxy import loopback_host

VALUE = "value"
_FIRST_TTL_S = 0.4
_MAX_TTL_S = 6.4
_CERTAIN_SHARE = 0.8
"""The share of a TTL in which a lease is certainly valid. A gate admits writes for 0.88 of it."""
_MAX_CERTAIN_S = 0.8
"""On a machine that stalls, a gate closes one second after a heartbeat, whatever the TTL."""
_VERSION_STEP = 10
"""The distance between the versions of two leases. A check may use the versions in between."""
_MAX_THREADS = 64
"""Requests of an abandoned attempt may stay blocked, and must not keep new ones waiting."""


class NoEvidence(Exception):
    """Raised if an attempt has shown nothing, for a reason that may be the machine's slowness."""


class Controller(Processes[HeartbeatAdapter]):
    """The controller of a shard. Its ``server`` runs, and its ``other`` server is only a name."""

    def __init__(
        self,
        stack: contextlib.ExitStack,
        adapter: HeartbeatAdapter,
        directory: Path,
        timeout: float,
    ) -> None:
        # Only the server's exit ends a blocked request, so the threads must be joined after it.
        self.threads = stack.enter_context(ThreadPoolExecutor(_MAX_THREADS))
        self._connections = stack.enter_context(contextlib.ExitStack())
        super().__init__(stack, adapter, directory, timeout)
        self.server, self.other = self._configure("a"), self._configure("b")
        self.servers[self.server.name] = self.server
        self.server.directory.mkdir()
        # A demoted server connects to its primary's port, which no other process may have.
        stack.enter_context(socket.socket()).bind((self.other.host, self.other.port))
        self.ttl = _FIRST_TTL_S
        self.version = 0
        self._send: SendHeartbeat
        self._last_sent = self._valid_until = self._open_until = self._expired_at = 0.0
        self._key_numbers = itertools.count()

    def _configure(self, name: str) -> Server:
        host = loopback_host()
        port = private_port(host)
        data, log = self._directory / name, self._directory / f"{name}.log"
        return Server(name, "", "", "", host, port, f"{host}:{port}", data, log)

    def run(self, steps: Callable[[Controller], None], ttl_factor: float) -> None:
        """Starts the server, and repeats the steps of a check until they pass or fail."""
        self.start_server()
        started, ttl = now(), _FIRST_TTL_S
        while True:
            self.ttl = ttl * ttl_factor
            try:
                return steps(self)
            except (NoEvidence, OSError) as error:
                self.last_error = str(error)
            self.note(f"abandoned the attempt: {self.last_error}")
            if ttl == _MAX_TTL_S:
                # Otherwise, a server that lacks a command would fill the report with attempts.
                time.sleep(min(ttl, self._timeout))
            ttl = min(2 * ttl, _MAX_TTL_S)
            self._keep_waiting("an attempt that shows how the server behaves", started)

    def start_server(self) -> None:
        """Starts the server, and waits until it accepts connections."""
        self.start(self.server.name)
        started = now()
        while not self.is_listening(self.server.name):
            self._keep_waiting("the server to listen", started)

    # Topologies and heartbeats

    def set_topology(self, version: int, *, is_primary: bool = True) -> None:
        """Sends a topology in which the server is the primary, or the other server's replica."""
        roles = (self.server, self.other) if is_primary else (self.other, self.server)
        self.adapter.set_topology(self.server, *roles, version)
        self.note(f"sent topology {version}, whose primary is {roles[0].name}")

    def connect(self) -> None:
        """Replaces the connection for heartbeats."""
        self._connections.close()
        self._send = self._connections.enter_context(self.adapter.connect_controller(self.server))
        self._last_sent = 0.0

    def heartbeat(self, version: int, primary: Server | None = None) -> Reply:
        """Sends one heartbeat. By default, it names the server."""
        primary, sent = primary or self.server, now()
        reply = self._send(primary, self.ttl, version)
        self._expired_at = max(self._expired_at, now() + self.ttl)
        if reply.kind is ReplyKind.OK:
            self._valid_until = self._last_sent + _CERTAIN_SHARE * self.ttl
            self._open_until = min(self._valid_until, sent + _MAX_CERTAIN_S)
        self._last_sent = sent
        self.note(f"heartbeat for {primary.name}, TTL {self.ttl:g} s, version {version}: {reply}")
        return reply

    def offer(self, version: int, primary: Server | None = None) -> Reply:
        """Returns the reply to a heartbeat that is neither a connection's first nor too late."""
        self.connect()
        started = now()
        self.heartbeat(version, primary)
        reply = self.heartbeat(version, primary)
        if now() > started + _CERTAIN_SHARE * self.ttl:
            raise NoEvidence("two heartbeats took most of a TTL")
        return reply

    def grant(self, version: int) -> None:
        """Gives the server a lease, and sees it acknowledge a write."""
        if (reply := self.offer(version)).kind is not ReplyKind.OK:
            raise NoEvidence(f"the reply to a valid heartbeat was {reply}")
        if (reply := self.write(self.new_key())).kind is not ReplyKind.OK:
            raise NoEvidence(f"the reply to a write under a new lease was {reply}")

    def lease(self) -> None:
        """Makes the server the primary in a new version, and gives it a lease."""
        self.version += _VERSION_STEP
        self.set_topology(self.version)
        self.grant(self.version)

    def require_valid_lease(self) -> None:
        """Raises ``NoEvidence`` if the last lease that was granted may have expired."""
        if now() > self._valid_until:
            raise NoEvidence("the lease may have expired too early for the check")

    def require_open_gate(self) -> None:
        """Raises ``NoEvidence`` if time alone may have closed the gate since the last grant."""
        if now() > self._open_until:
            raise NoEvidence("a request failed, but so late that the gate may have closed")

    def await_expiry(self) -> None:
        """Waits until every lease so far has certainly expired."""
        time.sleep(max(0.0, self._expired_at - now()))
        self.note("every lease has expired")

    def outlasting_time(self) -> float:
        """Returns a duration after which every lease so far has certainly expired."""
        # The server measures the duration, with a clock that may run at a slightly different rate.
        return round(1.1 * max(self.ttl, self._expired_at - now()), 3)

    # Data

    def new_key(self) -> str:
        """Returns an unused key. All keys have the same hash slot in a Redis cluster."""
        return f"{{kit}}{next(self._key_numbers)}"

    def write(self, key: str) -> Reply:
        """Writes a key."""
        reply = self.adapter.write(self.server, key, VALUE)
        self.note(f"write of {key}: {reply}")
        return reply

    def stored(self, keys: Sequence[str]) -> list[str]:
        """Returns the keys that exist. It grants a new lease, because reads may need one."""
        self.lease()
        return [key for key in keys if self.adapter.read(self.server, key) is not None]
