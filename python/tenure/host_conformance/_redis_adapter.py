"""The heartbeat adapter for servers that speak the Redis protocol."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator, Mapping, Sequence

from tenure.host_conformance._adapter import Server
from tenure.host_conformance._heartbeat_adapter import (
    HeartbeatAdapter,
    Reply,
    ReplyKind,
    SendHeartbeat,
)
from tenure.host_conformance._resp import Connection, ErrorReply
from tenure.shards import SLOTS

_NODE_ID_LENGTH = 40
_ERROR_KINDS = {
    "CLUSTERDOWN": ReplyKind.REDIRECT,
    "MOVED": ReplyKind.REDIRECT,
    "ASK": ReplyKind.REDIRECT,
    "TRYAGAIN": ReplyKind.RETRY,
    "LOADING": ReplyKind.RETRY,
    "MASTERDOWN": ReplyKind.RETRY,
    "READONLY": ReplyKind.RETRY,
    "DENIED": ReplyKind.DENIED,
    "STALE": ReplyKind.STALE,
    "NOTPRIMARY": ReplyKind.NOT_PRIMARY,
}
# Each command gets a key of its own, which goes after its name.
_NO_OP_WRITES = (
    "DEL",
    "UNLINK",
    "GETDEL",
    "EXPIRE 1000",
    "PERSIST",
    "SET v XX",
    "SETNX v",
    "HSET field v",
    "HSETNX field v",
    "HDEL field",
    "SADD member",
    "SREM member",
    "ZADD 1 member",
    "ZREM member",
    "LPOP",
    "LPUSHX v",
)
# A script cannot sleep, so it watches the clock.
_SCRIPT = """
local function now()
  local time = redis.call('TIME')
  return time[1] + time[2] / 1e6
end
redis.call('SET', KEYS[1], ARGV[1])
local deadline = now() + ARGV[2]
while now() < deadline do end
return redis.call('SET', KEYS[2], ARGV[1])
"""


class RedisHeartbeatAdapter(HeartbeatAdapter):
    """A :class:`HeartbeatAdapter` for a server like Kvrocks. Only ``start`` is left to implement.

    The server must run in cluster mode, without a password, and have the ``CLUSTERX`` subcommands
    ``SETNODEID``, ``SETNODES`` and ``HEARTBEAT``. Heartbeats carry no nonce. Some checks also need
    ``EVAL``, ``BLPOP``, or ``DEBUG SLEEP`` inside and outside ``MULTI``. If the server lacks one of
    these, override the method that sends it, or list its checks in ``skipped``.
    """

    def request(self, server: Server, *command: object) -> Reply:
        """Sends a write on a new connection. The words are converted with ``str``."""
        with Connection(server) as connection:
            return _request(connection, command)

    def query(self, server: Server, *command: object) -> object:
        """Sends a command on a new connection, and returns its result.

        That is a string, an integer, ``None`` or a list. An error reply raises ``OSError``.
        """
        with Connection(server) as connection:
            result = connection.call(command)
        if isinstance(result, ErrorReply):
            raise OSError(f"{command[0]} failed: {result.text}")
        return result

    def set_topology(self, server: Server, primary: Server, replica: Server, version: int) -> None:
        """Sends ``CLUSTERX SETNODEID`` and ``CLUSTERX SETNODES``, with all slots in one shard."""
        nodes = (
            f"{_node_id(primary)} {primary.host} {primary.port} master - 0-{SLOTS - 1}\n"
            f"{_node_id(replica)} {replica.host} {replica.port} slave {_node_id(primary)}"
        )
        self.query(server, "CLUSTERX", "SETNODEID", _node_id(server))
        self.query(server, "CLUSTERX", "SETNODES", nodes, version)

    @contextlib.contextmanager
    def connect_controller(self, server: Server) -> Iterator[SendHeartbeat]:
        """Opens a connection for ``CLUSTERX HEARTBEAT``."""
        with Connection(server) as connection:
            yield lambda primary, ttl, version: _request(
                connection,
                ("CLUSTERX", "HEARTBEAT", _node_id(primary), math.floor(ttl * 1000), version),
            )

    def write(self, server: Server, key: str, value: str) -> Reply:
        """Sends ``SET``."""
        return self.request(server, "SET", key, value)

    def read(self, server: Server, key: str) -> str | None:
        """Sends ``GET``."""
        value = self.query(server, "GET", key)
        return None if value is None else str(value)

    def no_op_writes(self, server: Server, prefix: str) -> Mapping[str, Reply]:
        """Sends ``DEL``, ``SADD``, ``HSET``, ``EXPIRE`` and others. The server may lack some."""
        replies = {
            name: self.request(server, name, f"{prefix}{name}", *arguments)
            for name, *arguments in map(str.split, _NO_OP_WRITES)
        }
        script = "return redis.call('DEL', KEYS[1])"
        replies["DEL in EVAL"] = self.request(server, "EVAL", script, 1, prefix)
        replies["DEL in MULTI"] = _multi(server, [("DEL", prefix)])
        return replies

    def transaction(self, server: Server, keys: Sequence[str], value: str, seconds: float) -> Reply:
        """Sends ``MULTI``, with ``DEBUG SLEEP`` between two ``SET`` commands."""
        first, last = (("SET", key, value) for key in keys)
        return _multi(server, [first, *_sleep(seconds), last])

    def script(self, server: Server, keys: Sequence[str], value: str, seconds: float) -> Reply:
        """Sends ``EVAL``, with a Lua script that calls ``TIME`` between two ``SET`` commands."""
        return self.request(server, "EVAL", _SCRIPT, len(keys), *keys, value, seconds)

    def blocking_pop(self, server: Server, key: str) -> Reply:
        """Sends ``BLPOP``."""
        return self.request(server, "BLPOP", key, 0)

    def push(self, server: Server, key: str, seconds: float) -> Reply:
        """Sends ``MULTI``, with ``DEBUG SLEEP`` before ``RPUSH``."""
        return _multi(server, [*_sleep(seconds), ("RPUSH", key, "element")])

    def queue_length(self, server: Server, key: str) -> int:
        """Sends ``LLEN``."""
        return int(str(self.query(server, "LLEN", key)))

    def long_command(self, server: Server, seconds: float) -> None:
        """Sends ``DEBUG SLEEP``."""
        self.query(server, "DEBUG", "SLEEP", seconds)


def _node_id(server: Server) -> str:
    return server.name.ljust(_NODE_ID_LENGTH, "0")


def _sleep(seconds: float) -> list[Sequence[object]]:
    return [("DEBUG", "SLEEP", seconds)] if seconds else []


def _reply(result: object) -> Reply:
    if isinstance(result, ErrorReply):
        return Reply(_ERROR_KINDS.get(result.text.partition(" ")[0], ReplyKind.ERROR), result.text)
    return Reply(ReplyKind.OK, repr(result))


def _request(connection: Connection, command: Sequence[object]) -> Reply:
    try:
        return _reply(connection.call(command))
    except ConnectionError:
        return Reply(ReplyKind.CLOSED)


def _multi(server: Server, commands: Sequence[Sequence[object]]) -> Reply:
    """Runs a transaction. It counts as acknowledged if any of its writes is."""
    with Connection(server) as connection:
        for command in [("MULTI",), *commands]:
            if (reply := _request(connection, command)).kind is not ReplyKind.OK:
                return reply
        try:
            results = connection.call(["EXEC"])
        except ConnectionError:
            return Reply(ReplyKind.CLOSED)
    if results is None:
        return Reply(ReplyKind.ERROR, "EXEC returned a null reply")
    if not isinstance(results, list):
        return _reply(results)
    pairs = zip(commands, results, strict=False)
    writes = [_reply(result) for command, result in pairs if command[0] != "DEBUG"]
    if any(reply.kind is ReplyKind.OK for reply in writes):
        return Reply(ReplyKind.OK, repr(results))
    return writes[0] if writes else Reply(ReplyKind.ERROR, repr(results))
