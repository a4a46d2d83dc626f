"""Cluster that populates every section of the status page, with a member that can be killed."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from pathlib import Path

import tenure
from cluster import Member, free_address
from dictdb import PATIENT, Database, Server, both_have_primaries, wait_registered
from waiting import LIMIT, wait_until

NAMES = ("db-1", "db-2", "db-3")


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
        admin.groups.create("g1", ["cache-1"], shards="0-23", **PATIENT)
        admin.groups.create("g2", ["cache-2"], **PATIENT)
        wait_until(lambda: both_have_primaries(admin), "both groups have a primary")
        shards.migrate("0-7", "g2")


def wait_for(node: tenure.Node, key: str, metadata: bytes) -> None:
    """Waits for a lock on a background thread until the node is closed."""

    def wait() -> None:
        with contextlib.suppress(tenure.Error):
            node.acquire(key, metadata=metadata).release()

    threading.Thread(target=wait, daemon=True).start()


@contextlib.contextmanager
def busy_cluster(root: Path) -> Iterator[tuple[str, Member]]:
    """Starts the cluster. Yields the status page's address and the member that can be killed."""
    addresses = {name: free_address() for name in NAMES}
    peers = ",".join(f"{name}={address}" for name, address in addresses.items())

    def settings(name: str) -> dict[str, str]:
        own = {"listen": addresses[name], "data_dir": str(root / name)}
        return {"node_id": name, "peers": peers, **own}

    page = free_address()
    with contextlib.ExitStack() as stack:
        victim = Member(settings("db-3"), root / "db-3.log")
        stack.callback(victim.kill)
        first = stack.enter_context(tenure.Node(**settings("db-1"), ops_listen=page))
        second = stack.enter_context(tenure.Node(**settings("db-2")))
        for node in (first, second):
            node.wait_ready(timeout=LIMIT)
        search = stack.enter_context(tenure.connect(list(addresses.values()), node_id="search-1"))
        gates = {"orders/primary": first, "billing/primary": second, "search/primary": search}
        for name, node in gates.items():
            stack.enter_context(node.gate(name)).hold(f"lease/{name}")

        stack.enter_context(first.acquire("schema/orders", metadata=b"ALTER orders ADD region"))
        wait_for(second, "schema/orders", b"CREATE INDEX ON orders(region)")
        worker = stack.enter_context(tenure.connect(list(addresses.values()), node_id="worker-1"))
        wait_for(worker, "schema/orders", b"migration 0412")

        orchestrator = stack.enter_context(first.orchestrator())
        orchestrator.task("compaction")(lambda _: None)
        orchestrator.schedule(
            "nightly-compaction", "compaction", cron="0 3 * * *", zone="UTC", scope="singleton"
        )
        orchestrator.schedule("statistics", "compaction", every=2.0, scope="singleton")

        stack.enter_context(SlowDatabase(list(addresses.values())))
        yield page, victim
