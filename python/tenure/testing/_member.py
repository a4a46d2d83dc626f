"""The program of each member of :class:`tenure.testing.Cluster`.

Its arguments are the address of its registry, and its settings as JSON. It prints its view of the
cluster for each line of input. When the test process exits, the input closes and it exits too.
"""

from __future__ import annotations

import contextlib
import json
import socket
import sys
import threading

import tenure


def _report_peers(node: tenure.Node, registry: socket.socket) -> None:
    while True:
        with contextlib.suppress(OSError, tenure.Error), registry.accept()[0] as connection:
            connection.sendall(json.dumps(dict(node._open.connected_peers())).encode())


def _main(host: str, port: str, settings: str) -> None:
    # The registry listens first, so that no client can connect without being reported.
    registry = socket.create_server((host, int(port)))
    with tenure.Node(**json.loads(settings)) as node:
        threading.Thread(target=_report_peers, args=(node, registry), daemon=True).start()
        for _ in sys.stdin:
            print(json.dumps(node.status()["cluster"]), flush=True)  # noqa: T201


if __name__ == "__main__":
    _main(*sys.argv[1:])
