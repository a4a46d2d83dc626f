"""Conformance adapters for kvgate, as a replica host and as a shard host.

python -m tenure.host_conformance examples/kvgate/conformance.py
python -m tenure.host_conformance examples/kvgate/conformance.py:sharded
"""

import os
import socket
from pathlib import Path

from tenure.host_conformance import Adapter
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


adapter = Kvgate()
sharded = Kvgate(shards=SLOTS)
