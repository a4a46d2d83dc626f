r"""Builds secondary indexes while clients write. See ``docs/guides/catalog.md``.

The data is stored in ``examples/kvgate`` servers. This program is their Tenure node::

    python examples/online_index/online_index.py --data-dir ledger --listen 127.0.0.1:7101
    kvgate --port 7001 --dir a --shards yes --indexes yes \
        --tenure node_id=a --tenure connect=127.0.0.1:7101
    export TENURE_CONNECT=127.0.0.1:7101
    tenure shard define 16384
    tenure group create g1 --replicas a
    redis-cli -p 7001 INDEX.CREATE by_city ON city
    redis-cli -p 7001 INDEX.GET by_city Oslo
"""

from __future__ import annotations

import argparse
import contextlib
import signal
import time
from collections.abc import Iterator
from typing import Any

import redis

import tenure

STATES = ("delete_only", "write_only", "filling", "public")
"""Index states, in order. An index definition is its state followed by the field name."""
SLOTS = 16_384


def advance(node: tenure.Node, index: dict[str, Any]) -> None:
    """Advances an index to its next state.

    The catalog raises ``NotConvergedError`` until every server has applied the previous change and
    all writes that use the older definition have finished.
    """
    state, field = index["payload"].split(" ", 1)
    next_definition = f"{STATES[STATES.index(state) + 1]} {field}"
    name, definition = (text.replace("'", "''") for text in (index["name"], next_definition))
    node.admin.execute(f"ALTER index '{name}' AS '{definition}' EXPECT VERSION {index['version']}")


def fill(shards: tenure.shards.Shards, name: str) -> Iterator[float]:
    """Backfills the index, yielding the progress from 0 to 1.

    The primary is looked up for each request, so failovers and migrations are tolerated.
    """
    slot = 0
    while slot < SLOTS:
        yield slot / SLOTS
        before = slot
        with contextlib.suppress(tenure.UnavailableError, redis.RedisError):
            host, _, port = shards.locate(slot).address.rpartition(":")
            with redis.Redis(host, int(port)) as server:
                slot = int(server.execute_command("INDEX.FILL", name, slot))
        if slot == before:
            time.sleep(0.1)


def build_indexes(node: tenure.Node, orchestrator: tenure.orchestrator.Orchestrator) -> None:
    """Schedules a singleton task that builds every index that is not yet public.

    If its node fails or a server lags, a later run continues the build.
    """
    shards = node.shards()

    @orchestrator.task("build-indexes")
    def build(task: tenure.orchestrator.Task) -> None:
        def unfinished() -> list[dict[str, Any]]:
            rows = node.admin.execute("SHOW OBJECTS").dicts()
            return [
                row
                for row in rows
                if row["kind"] == "index" and not row["payload"].startswith("public ")
            ]

        while indexes := unfinished():
            for index in indexes:
                if index["payload"].startswith("filling "):
                    for done in fill(shards, index["name"]):
                        task.check()
                        task.progress(done)
                task.check()
                advance(node, index)

    orchestrator.schedule("build-indexes", "build-indexes", every=1.0, scope="singleton")


def main() -> None:
    """Runs the node until it is interrupted."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--data-dir", required=True)
    parser.add_argument("--listen", required=True, metavar="HOST:PORT")
    config = parser.parse_args()
    with (
        tenure.Node(
            node_id="ledger",
            data_dir=config.data_dir,
            listen=config.listen,
            peers={"ledger": config.listen},
        ) as node,
        node.orchestrator() as orchestrator,
    ):
        node.wait_ready()
        build_indexes(node, orchestrator)
        signal.pause()


if __name__ == "__main__":
    main()
