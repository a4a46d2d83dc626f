"""A sharded database with a migration that never finishes."""

from __future__ import annotations

import tenure
from dictdb import PATIENT, Database, Server, both_have_primaries, wait_registered
from waiting import wait_until


class SlowServer(Server):
    """Server whose shard copies never finish."""

    def copy_poll(self, _: tenure.shards.ShardCopy) -> tenure.shards.CopyProgress:
        return tenure.shards.CopyProgress(copied=1_900 << 20, total=3_100 << 20)


class SlowDatabase(Database):
    """Two servers with one group each, and a shard migration in progress between them."""

    server = SlowServer

    def __init__(self, addresses: list[str]) -> None:
        super().__init__(addresses, ["cache-1", "cache-2"])
        admin = self["cache-1"].node
        shards = self["cache-1"].shards
        shards.define(24)
        wait_registered(admin, *self.servers)
        admin.groups.create("g1", ["cache-1"], **PATIENT)
        admin.groups.create("g2", ["cache-2"], **PATIENT)
        wait_until(lambda: both_have_primaries(admin), "both groups have a primary")
        shards.migrate("0-7", "g2")
