"""Conformance adapters for the Redis module, with RDB snapshots and with an append-only file.

python -m tenure.host_conformance integrations/redis/conformance.py
python -m tenure.host_conformance integrations/redis/conformance.py:append_only
"""

import os
from pathlib import Path

import redis

from tenure.host_conformance import Adapter

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).resolve().parents[2] / "target"))
MODULE = Path(os.environ.get("REDIS_MODULE", TARGET / "redis/debug/tenure_redis.so")).resolve()
SERVER = os.environ.get("REDIS_SERVER", "redis-server")


def client(server):
    return redis.Redis(
        server.host, server.port, socket_timeout=10, retry=None, decode_responses=True
    )


class RedisModule(Adapter):
    modes = ("async",)
    max_value_size = 200_000

    def __init__(self, *persistence):
        self.persistence = persistence

    def start(self, server):
        return server.spawn(
            SERVER,
            *("--bind", server.host, "--port", server.port, "--dir", server.directory),
            *self.persistence,
            *("--loadmodule", MODULE, "group", server.group, "address", server.advertised),
            *("node_id", server.name, "connect", server.cluster),
            *("failsafe_listen", server.failsafe_listen),
        )

    def write(self, server, key, value):
        with client(server) as connection:
            connection.set(key, value)

    def read(self, server, key):
        with client(server) as connection:
            return connection.get(key)

    def delete_all(self, server):
        with client(server) as connection:
            connection.flushall()


adapter = RedisModule("--save", 1, 1)
append_only = RedisModule("--save", "", "--appendonly", "yes")
