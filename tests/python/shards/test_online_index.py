"""An index built under concurrent writes and server failures contains each row exactly once."""

from __future__ import annotations

import contextlib
import itertools
import random
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from elastic import HOLD_LIMIT, ElasticCluster, send_nowait, stalled
from kvgate import Server, free_port

import tenure
from paths import ROOT
from sweep import SEED
from waiting import LIMIT, scaled, scaled_ms, wait_until

EXAMPLE = ROOT / "examples/online_index"
sys.path.insert(0, str(EXAMPLE))

from online_index import fill  # noqa: E402

pytestmark = pytest.mark.suite("variants")

CITIES = [f"city-{number}" for number in range(5)]
ROWS = 100
SEEDS = [
    pytest.param(0, marks=pytest.mark.suite("variants")),
    pytest.param(SEED, marks=pytest.mark.suite("faults")),
]


@pytest.fixture
def database(tmp_path: Path) -> Iterator[ElasticCluster]:
    """Three servers in two groups. The example program runs their ledger node."""
    address = f"127.0.0.1:{free_port()}"
    command = [sys.executable, str(EXAMPLE / "online_index.py"), "--listen", address]
    ledger = subprocess.Popen([*command, "--data-dir", str(tmp_path / "ledger")])
    settings = {
        "indexes": "yes",
        "replica_ack_timeout_ms": str(scaled_ms(20_000)),
        "shards_wait_ms": str(scaled_ms(60_000)),
    }
    group_settings = {"lease_ttl": scaled(6), "lag_limit": scaled(3), "failure_timeout": HOLD_LIMIT}
    node_settings = [
        "gate.refresh_window_ms=10000",
        f"session_ttl_ms={scaled_ms(6_000)}",
        f"request_timeout_ms={scaled_ms(30_000)}",
    ]
    try:
        with ElasticCluster(
            tmp_path, [address], node_settings, group_settings, **settings
        ) as cluster:
            cluster.add_group("g1", ["a", "b"], "0-8191")
            cluster.add_group("g2", ["c"], "8192-16383")
            yield cluster
    finally:
        ledger.kill()
        ledger.wait(LIMIT)


class Writers:
    """Clients that set a field of random rows, and delete random rows."""

    def __init__(self, cluster: ElasticCluster, field: str, seed: int) -> None:
        self.cluster = cluster
        self.field = field
        self.written: list[str] = []
        self._stop = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=(4 * seed + n,), daemon=True) for n in range(4)
        ]

    def _run(self, seed: int) -> None:
        rng = random.Random(seed)
        with self.cluster.client() as client:
            while not self._stop.wait(0.002):
                key = f"row:{rng.randrange(ROWS)}"
                try:
                    if rng.random() < 0.2:
                        client.delete(key)
                    else:
                        client.hset(key, self.field, rng.choice(CITIES))
                    self.written.append(key)
                except redis.RedisError:
                    self._stop.wait(0.05)  # The server was killed.

    def work(self, count: int) -> None:
        """Waits until there are ``count`` more writes."""
        goal = len(self.written) + count
        wait_until(lambda: len(self.written) >= goal, "writes")

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        self.work(ROWS)
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join(LIMIT)


def leaders(cluster: ElasticCluster) -> list[Server]:
    return [cluster.wait_primary(group) for group in ("g1", "g2")]


def rows(cluster: ElasticCluster, field: str) -> list[tuple[bytes, bytes]]:
    """Returns the rows that have the field, each with its value."""
    found = []
    for server in leaders(cluster):
        with server.client() as client:
            values = [(key, client.hget(key, field)) for key in client.keys("*")]
            found += [(key, value) for key, value in values if value is not None]
    return sorted(found)


def entries(cluster: ElasticCluster, index: str) -> list[tuple[bytes, bytes]]:
    """Returns the index entries, in the same format as ``rows``."""
    return sorted(
        (key, value.encode())
        for server in leaders(cluster)
        for value in [*CITIES, "held"]
        for key in server.command("INDEX.GET", index, value)
    )


def create(cluster: ElasticCluster, index: str, field: str) -> bool:
    """Tries to create the index. This fails until the previous catalog change has converged."""
    with contextlib.suppress(redis.ResponseError):
        return bool(cluster.wait_primary("g2").command("INDEX.CREATE", index, "ON", field))
    return False


def is_readable(server: Server, index: str) -> bool:
    with contextlib.suppress(redis.RedisError):
        server.command("INDEX.GET", index, "")
        return True
    return False


@contextlib.contextmanager
def held_write(server: Server, key: str, field: str) -> Iterator[None]:
    """Stalls a write for the duration of the block, so it uses the earlier catalog version."""
    with stalled(server), send_nowait(server, "HSET", key, field, "held"):
        wait_until(lambda: server.info("shards")["index_leases"], "the write's catalog lease")
        yield
    wait_until(lambda: server.command("HGET", key, field), "the write")


def build_index_unsafely(cluster: ElasticCluster, index: str, field: str) -> None:
    """Builds an index incorrectly, by skipping the intermediate states and starting as public."""
    statements = cluster.operator.admin.statements()
    statements.execute("SET tenure.ddl_wait = 0")
    statements.execute(f"CREATE index {index} ON hashes AS 'public {field}'")
    for server in leaders(cluster):
        wait_until(lambda s=server: is_readable(s, index), "the definition")
    for _ in fill(cluster.shards, index):
        pass


@pytest.mark.parametrize("seed", SEEDS)
def test_index_built_under_load_has_each_row_once(database: ElasticCluster, seed: int) -> None:
    held = next(f"{{{n}}}" for n in itertools.count() if tenure.shards.key_slot(f"{n}") >= 8192)

    with held_write(database.wait_primary("g2"), held, "town"):
        build_index_unsafely(database, "by_town", "town")
    assert rows(database, "town") == [(held.encode(), b"held")]
    assert entries(database, "by_town") == [], "skipping the intermediate states loses a row"

    with Writers(database, "city", seed) as writers:
        with held_write(database.wait_primary("g2"), held, "city"):
            wait_until(lambda: create(database, "by_city", "city"), "the index")
        database.wait_in_sync("g1")
        killed = database.wait_primary("g1")
        killed.kill()
        database.wait_primary("g1", other_than=killed.name)
        writers.work(50)
        killed.start()
        for server in leaders(database):
            wait_until(lambda s=server: is_readable(s, "by_city"), "the index")
        writers.work(50)
    found = rows(database, "city")
    assert len(found) > ROWS / 4
    assert entries(database, "by_city") == found


def test_backfill_of_empty_slots_waits_until_the_deletion_is_safe(database: ElasticCluster) -> None:
    key = next(f"{{{n}}}" for n in itertools.count() if tenure.shards.key_slot(f"{n}") < 8192)
    database.wait_in_sync("g1")
    primary = database.wait_primary("g1")
    (replica,) = database.replicas("g1", other_than=primary.name)
    primary.command("HSET", key, "town", "held")
    database.operator.admin.execute("CREATE index by_town ON hashes AS 'public town'")
    wait_until(lambda: is_readable(primary, "by_town"), "the definition")

    replica.freeze()
    before = primary.sequence()
    with send_nowait(primary, "DEL", key):
        wait_until(lambda: primary.sequence() > before, "the deletion")
        assert primary.command("INDEX.FILL", "by_town", 0) == 8192
        # The replica has the row without an entry, so it must no longer be electable.
        assert replica.name not in database.in_sync("g1")
    replica.thaw()
