"""Conformance adapters for ``tenure.demo.store`` and for the sharded store in this directory.

python -m tenure.host_conformance examples/replica/conformance.py
python -m tenure.host_conformance examples/replica/conformance.py:sharded
"""

import subprocess
import sys
from pathlib import Path

from tenure.demo.store import call
from tenure.host_conformance import Adapter, Server
from tenure.shards import SLOTS


class StoreAdapter(Adapter):
    """Runs ``python PROGRAM...``, followed by the arguments of a store."""

    max_value_size = 200_000

    def __init__(self, *program: object, shards: int = 0) -> None:
        self.program = program
        self.shards = shards

    def start(self, server: Server) -> subprocess.Popen[bytes]:
        """Starts a store."""
        addresses = f"{server.host}:{server.port}", server.advertised
        return server.spawn(
            sys.executable, *self.program, server.name, server.directory, *addresses
        )

    def write(self, server: Server, key: str, value: str) -> None:
        """Writes a key."""
        call(f"{server.host}:{server.port}", "set", key, value)

    def read(self, server: Server, key: str) -> str | None:
        """Reads a key."""
        value: str | None = call(f"{server.host}:{server.port}", "get", key)
        return value

    def delete(self, server: Server, key: str) -> None:
        """Deletes a key."""
        call(f"{server.host}:{server.port}", "set", key, None)


adapter = StoreAdapter("-m", "tenure.demo.store")
sharded = StoreAdapter(Path(__file__).with_name("sharded_store.py"), shards=SLOTS)
