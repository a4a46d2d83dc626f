"""Conformance adapter for the C++ store. ``REPLICATED_STORE`` names the program.

python -m tenure.host_conformance examples/cpp/replicated_store/conformance.py
"""

import os
import socket

from tenure.host_conformance import Adapter


def call(server, *words):
    """Sends a request, and returns the strings of the response."""
    request = f"{len(words)}\n" + "".join(f"{len(word)}\n{word}" for word in words)
    with socket.create_connection((server.host, server.port), 10) as peer, peer.makefile() as reply:
        peer.sendall(request.encode())
        count = reply.readline().strip()
        if not count.isdigit():
            raise OSError(count or "connection closed")
        return [reply.read(int(reply.readline())) for _ in range(int(count))]


class Store(Adapter):
    max_value_size = 200_000

    def __init__(self, program):
        self.program = program

    def start(self, server):
        listen = f"{server.host}:{server.port}"
        return server.spawn(
            self.program, server.cluster, server.name, server.directory, listen, server.advertised
        )

    def write(self, server, key, value):
        call(server, "set", key, value)

    def read(self, server, key):
        return next(iter(call(server, "get", key)), None)


adapter = Store(os.environ.get("REPLICATED_STORE", "replicated_store"))
