"""Conformance adapter for the C store. ``LOG_STORE`` names the program.

python -m tenure.host_conformance examples/c/log_store/conformance.py
"""

import os
import socket

from tenure.host_conformance import Adapter


def call(server, request):
    """Sends a request, and returns what follows "ok" in the response."""
    with socket.create_connection((server.host, server.port), 10) as peer, peer.makefile() as reply:
        peer.sendall(f"{request}\n".encode())
        line = reply.readline()
    if not (line.startswith("ok") and line.endswith("\n")):
        raise OSError(line.strip() or "connection closed")
    return line.removeprefix("ok").strip()


class Store(Adapter):
    max_value_size = 200_000

    def __init__(self, program):
        self.program = program

    def start(self, server):
        listen = f"{server.host}:{server.port}"
        return server.spawn(
            self.program, server.cluster, server.name, server.directory, listen, server.advertised
        )

    def shut_down(self, process):
        process.terminate()

    def write(self, server, key, value):
        call(server, f"set {key} {value}")

    def read(self, server, key):
        return call(server, f"get {key}") or None

    def delete(self, server, key):
        call(server, f"set {key}")


adapter = Store(os.environ.get("LOG_STORE", "log_store"))
