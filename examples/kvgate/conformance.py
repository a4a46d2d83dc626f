"""Conformance adapters for kvgate, as a replica host, as a shard host and with a heartbeat lease.

python -m tenure.host_conformance examples/kvgate/conformance.py
python -m tenure.host_conformance examples/kvgate/conformance.py:sharded
python -m tenure.host_conformance examples/kvgate/conformance.py:leased
"""

import os
import socket
import threading
import time
from pathlib import Path

from tenure.host_conformance import Adapter, RedisHeartbeatAdapter
from tenure.shards import SLOTS

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).resolve().parents[2] / "target"))
BINARY = os.environ.get("KVGATE", TARGET / "kvgate" / "kvgate")


def command(server, *words):
    """Sends one Redis command. Returns its reply as a string, or None for a null reply."""
    request = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
    with socket.create_connection((server.host, server.port), 10) as peer, peer.makefile() as reply:
        peer.sendall(request.encode())
        line = reply.readline().strip()
        if line.startswith(("+", ":")):
            return line[1:]
        if line == "$-1":
            return None
        if line.startswith("$") and (value := reply.readline()).endswith("\n"):
            return value.strip()
        raise OSError(line or "connection closed")


class Kvgate(Adapter):
    max_value_size = 200_000

    def __init__(self, shards=0):
        self.shards = shards

    def start(self, server):
        role = ("--shards", "yes") if self.shards else ("--replica-group", server.group)
        return server.spawn(
            BINARY,
            *role,
            *("--bind", server.host, "--port", server.port, "--dir", server.directory),
            *("--advertise-address", server.advertised),
            *("--tenure", f"node_id={server.name}", "--tenure", f"connect={server.cluster}"),
            *("--tenure", f"failsafe_listen={server.failsafe_listen}"),
        )

    def shut_down(self, process):
        process.terminate()

    def write(self, server, key, value):
        command(server, "SET", key, value)

    def read(self, server, key):
        return command(server, "GET", key)

    def delete(self, server, key):
        command(server, "DEL", key)

    def delete_all(self, server):
        command(server, "FLUSHALL")


class LeasedKvgate(RedisHeartbeatAdapter):
    """kvgate has no BLPOP, no Lua and no DEBUG SLEEP inside MULTI. Kvrocks needs only `start`."""

    skipped = ("blocked_write",)

    def start(self, server):
        return server.spawn(
            BINARY,
            *("--bind", server.host, "--port", server.port, "--dir", server.directory),
            *("--cluster-enabled", "yes", "--master-lease-mode", "block-write"),
        )

    def transaction(self, server, keys, value, seconds):
        self.stall(server, seconds)
        return super().transaction(server, keys, value, 0)

    def script(self, server, keys, value, seconds):
        self.stall(server, seconds)
        words = [word for key in keys for word in (3, "SET", key, value)]
        return self.request(server, "EVALWRITES", len(keys), *words)

    def stall(self, server, seconds):
        """Makes the storage hold back all writes for some time, and returns once it does."""
        if not seconds:
            return
        words = ("DEBUG", "STALL", round(seconds * 1000))
        stall = threading.Thread(target=self.request, args=(server, *words))
        stall.start()
        while "write_stalled:1" not in self.query(server, "INFO", "stats"):
            if not stall.is_alive():
                raise TimeoutError("the stall ended before the request was sent")
            time.sleep(0.005)


adapter = Kvgate()
sharded = Kvgate(shards=SLOTS)
leased = LeasedKvgate()
