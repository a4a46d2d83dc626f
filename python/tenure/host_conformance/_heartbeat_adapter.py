"""The interface between the checks of a heartbeat lease and the server under test."""

from __future__ import annotations

import abc
import contextlib
import enum
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass

from tenure.host_conformance._adapter import BaseAdapter, Server


class ReplyKind(enum.Enum):
    """What a :class:`Reply` tells the client or the controller that receives it."""

    OK = enum.auto()
    """The write is acknowledged, wholly or in part, or the heartbeat has renewed the lease."""
    REDIRECT = enum.auto()
    """Clients look for the primary and retry the write, as after ``CLUSTERDOWN`` or ``MOVED``."""
    RETRY = enum.auto()
    """Clients retry the write on the same server, as after ``TRYAGAIN``."""
    DENIED = enum.auto()
    """The heartbeat grants nothing."""
    STALE = enum.auto()
    """The server knows a higher version than the heartbeat's."""
    NOT_PRIMARY = enum.auto()
    """The heartbeat names another server."""
    ERROR = enum.auto()
    """Any other error. Clients do not retry it."""
    CLOSED = enum.auto()
    """The server has closed the connection instead of replying."""


@dataclass(frozen=True)
class Reply:
    """A server's reply to a write or a heartbeat."""

    kind: ReplyKind
    text: str = ""
    """The reply in the server's words, for the report of a failure."""

    def __str__(self) -> str:
        return f"{self.kind.name} ({self.text})" if self.text else self.kind.name


SendHeartbeat = Callable[[Server, float, int], Reply]


class HeartbeatAdapter(BaseAdapter):
    """Starts a server that gets its lease from a controller's heartbeats, and talks to it.

    The kit plays the controller of a shard with two servers, of which it starts only one.
    ``docs/reference/heartbeats.md`` has the protocol. For a server that speaks the Redis protocol,
    derive from :class:`RedisHeartbeatAdapter` instead.

    The methods may be called from several threads at once. They must not retry or follow redirects.
    They raise ``OSError`` if they cannot connect, or get no reply within about half a minute, and
    the kit then repeats the check. Keys and values are ASCII strings without spaces.
    """

    skipped: Collection[str] = ()
    """Names of the checks that do not apply, because the server lacks their commands."""

    @abc.abstractmethod
    def set_topology(self, server: Server, primary: Server, replica: Server, version: int) -> None:
        """Tells a server its name and the roles in its shard. Raises ``OSError`` on any error."""

    @abc.abstractmethod
    def connect_controller(
        self, server: Server
    ) -> contextlib.AbstractContextManager[SendHeartbeat]:
        """Opens a controller's connection for the duration of a block.

        The block gets a function ``send(primary, ttl, version)``, which sends one heartbeat on that
        connection and returns the reply. ``ttl`` is in seconds. If the protocol has a nonce,
        ``send`` echoes the one in its own previous reply.
        """

    @abc.abstractmethod
    def write(self, server: Server, key: str, value: str) -> Reply:
        """Writes a key."""

    @abc.abstractmethod
    def read(self, server: Server, key: str) -> str | None:
        """Returns a key's value, or ``None`` if there is none. Raises ``OSError`` on any error."""

    def no_op_writes(self, server: Server, prefix: str) -> Mapping[str, Reply]:
        """Sends writes that change nothing when they are repeated, such as a deletion.

        Their keys start with ``prefix``. Returns each reply under the name of its request.
        Optional: it enables the check ``no_op_writes``.
        """
        raise NotImplementedError

    def transaction(self, server: Server, keys: Sequence[str], value: str, seconds: float) -> Reply:
        """Writes two keys in one transaction.

        If the server admits the request, its last write must not complete until ``seconds`` after
        this call began. Optional: it enables the checks ``transaction`` and ``long_transaction``.
        """
        raise NotImplementedError

    def script(self, server: Server, keys: Sequence[str], value: str, seconds: float) -> Reply:
        """Like :meth:`transaction`, but with a script, which cannot undo its first write.

        Optional: it enables the checks ``script`` and ``long_script``.
        """
        raise NotImplementedError

    def blocking_pop(self, server: Server, key: str) -> Reply:
        """Removes an element from a queue. While the queue is empty, the request blocks.

        Optional: with :meth:`push` and :meth:`queue_length`, it enables ``blocked_write``.
        """
        raise NotImplementedError

    def push(self, server: Server, key: str, seconds: float) -> Reply:
        """Adds an element to a queue, in a request that first waits for ``seconds``."""
        raise NotImplementedError

    def queue_length(self, server: Server, key: str) -> int:
        """Returns the number of elements in a queue. Raises ``OSError`` on any error."""
        raise NotImplementedError

    def long_command(self, server: Server, seconds: float) -> None:
        """Keeps the server busy for some time, with a command that may delay heartbeats.

        Raises ``OSError`` on any error. Optional: it enables the check ``steady_heartbeats``.
        """
        raise NotImplementedError
