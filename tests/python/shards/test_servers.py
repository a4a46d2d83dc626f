"""Migrations, evacuations and failovers under load lose no data on real servers.

``make test`` kills the source primary in the fence step of a migration. The part ``faults`` covers
the other steps, and the target primary.
"""

from __future__ import annotations

import itertools
import subprocess
import threading
from collections.abc import Iterator

import pytest
import redis
from elastic import Counters, ElasticCluster
from kvgate import Server
from redis.crc import key_slot

import tenure
from cluster import Cluster
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

# A key in the slot that is migrated, and a key in another slot of the first group.
MOVED, STAYS = "moved:2", "stays:1"
SLOT = key_slot(MOVED.encode())


def check(cluster: ElasticCluster, *counters: Counters) -> None:
    """Checks that no write was lost, and that clients saw only failover-related errors."""
    for each in counters:
        each.check()
        assert not each.lost
        assert {type(error).__name__ for error in each.errors} <= {
            "ConnectionError",
            "TimeoutError",
            "ClusterDownError",
            "RedisClusterException",
            "ResponseError",
        }
        others = [error for error in each.errors if type(error) is redis.ResponseError]
        assert all(str(error).startswith("UNCERTAIN") for error in others), others
    assert sum(r["last"] - r["first"] + 1 for r in cluster.shards.ranges() if r["group"]) == 16_384


@pytest.fixture
def load(elastic: ElasticCluster) -> Iterator[list[Counters]]:
    """Clients that write to all slots, and clients that write only to the migrated slot."""
    counters = [Counters(elastic), Counters(elastic, "{" + MOVED + "}", 5)]
    with counters[0], counters[1]:
        yield counters
    check(elastic, *counters)


def test_write_command_that_changes_nothing_succeeds(elastic: ElasticCluster) -> None:
    with elastic.client() as client:
        assert client.delete("no such key") == 0


def test_fenced_shard_does_not_block_other_shards(elastic: ElasticCluster) -> None:
    results: list[int] = []

    def increment() -> None:
        with elastic.client() as client:
            results.append(int(client.incr("{" + MOVED + "}:frozen")))

    writers = [threading.Thread(target=increment) for _ in range(20)]
    with Counters(elastic, "{" + STAYS + "}", 10) as others:
        with elastic.held_in("fence", str(SLOT)) as migration:
            server = elastic.wait_primary(elastic.row(migration)["from"])
            for writer in writers:
                writer.start()
            wait_until(lambda: server.info("shards")["parked"] >= 20, "parked requests")
            others.work(100)
            assert elastic.step(migration) == "fence"
            assert not results
        elastic.finish(migration)
        for writer in writers:
            writer.join(LIMIT)
    assert sorted(results) == list(range(1, 21)), "every parked request succeeds"
    assert not others.errors
    check(elastic, others)


@pytest.mark.parametrize(
    "step",
    [
        pytest.param("copy", marks=pytest.mark.suite("faults")),
        "fence",
        pytest.param("cleanup", marks=pytest.mark.suite("faults")),
    ],
)
def test_source_primary_killed_in_each_step(
    elastic: ElasticCluster, load: list[Counters], step: str
) -> None:
    kill_primary(elastic, load, "from", step)


@pytest.mark.suite("faults")
@pytest.mark.parametrize("step", ["copy", "fence", "cleanup"])
def test_target_primary_killed_in_each_step(
    elastic: ElasticCluster, load: list[Counters], step: str
) -> None:
    kill_primary(elastic, load, "to", step)


def kill_primary(elastic: ElasticCluster, load: list[Counters], side: str, step: str) -> None:
    """Kills the source or target primary while a migration is held in ``step``, under load."""
    with elastic.held_in(step, str(SLOT)) as migration:
        group = elastic.row(migration)[side]
        killed = elastic.wait_primary(group)
        killed.kill()
    elastic.wait_primary(group, other_than=killed.name)
    if side == "to":
        # The migration waits until all replicas of its target are in sync, but writes continue.
        for counters in load:
            counters.work(20)
        killed.start()
    elastic.finish(migration)
    for counters in load:
        counters.work(20)


@pytest.mark.suite("variants")
def test_ledger_leader_killed_during_the_fence_step(
    elastic: ElasticCluster, ledger: Cluster, load: list[Counters]
) -> None:
    with elastic.held_in("fence", str(SLOT)) as migration:
        killed = ledger.leader()
        ledger.kill(killed)
    elastic.finish(migration)
    for counters in load:
        counters.work(20)
    ledger.restart(killed)


@pytest.mark.suite("variants")
def test_shard_migrates_back_before_its_cleanup(elastic: ElasticCluster) -> None:
    with Counters(elastic, "{" + MOVED + "}", 20) as moved:
        with elastic.held_in("cleanup", str(SLOT)) as migration:
            source = elastic.row(migration)["from"]
            back = elastic.migrate(str(SLOT), source)
        elastic.finish(migration)
        assert elastic.finish(back)["end"] == "done"
        assert elastic.owner(SLOT) == source
        moved.work(50)
    check(elastic, moved)
    counted = elastic.wait_primary(source).command("CLUSTER", "COUNTKEYSINSLOT", SLOT)
    assert counted >= len(moved.keys)


def test_evacuation_hands_over_without_client_errors(
    elastic: ElasticCluster, load: list[Counters]
) -> None:
    for _ in range(2):
        evacuated = elastic.wait_primary("g1").name
        elastic.evacuate(evacuated, timeout=LIMIT)
        elastic.wait_primary("g1", other_than=evacuated)
        load[0].work(100)
        elastic.operator.servers.restore(evacuated)
    assert not load[0].errors + load[1].errors


@pytest.mark.suite("slow")
def test_restore_cancels_an_unfinished_evacuation(
    elastic: ElasticCluster, load: list[Counters]
) -> None:
    primary = elastic.wait_primary("g1")
    (other,) = elastic.replicas("g1", other_than=primary.name)
    other.kill()
    wait_until(lambda: elastic.in_sync("g1") == {primary.name}, "the replica is out of sync")
    with pytest.raises(tenure.OperationTimeout, match="g1"):
        elastic.evacuate(primary.name, timeout=0.1)  # No replica can take over.
    elastic.operator.servers.restore(primary.name)
    other.start()
    elastic.wait_in_sync("g1")
    load[0].work(20)
    assert elastic.wait_primary("g1") is primary


@pytest.mark.suite("slow")
def test_dead_node_is_decommissioned(elastic: ElasticCluster, load: list[Counters]) -> None:
    elastic.start("spare")
    primary = elastic.wait_primary("g1")
    (dead,) = elastic.replicas("g1", other_than=primary.name)
    dead.kill()
    elastic.decommission(dead.name, timeout=LIMIT)
    assert {server.name for server in elastic.replicas("g1")} == {primary.name, "spare"}
    elastic.wait_in_sync("g1")
    primary.kill()
    elastic.wait_primary("g1", other_than=primary.name)
    load[0].work(20)


def test_redis_py_sees_only_moved(elastic: ElasticCluster, load: list[Counters]) -> None:
    """During a migration, MOVED is the only redirection that clients see."""
    errors: set[str] = set()
    stop = threading.Event()

    def send_commands(server: Server) -> None:
        with server.client() as client:
            while not stop.wait(0.01):
                client.execute_command("ASKING")
                for command in (("INCR", MOVED), ("GET", MOVED), ("SET", STAYS, "1")):
                    try:
                        client.execute_command(*command)
                    except redis.ResponseError as error:
                        errors.add(type(error).__name__)

    senders = [
        threading.Thread(target=send_commands, args=(server,)) for server in elastic.running()
    ]
    for sender in senders:
        sender.start()
    for group in ("g2", "g1"):
        assert elastic.finish(elastic.migrate(f"{SLOT},0-2000", group))["end"] == "done"
    load[0].work(20)
    stop.set()
    for sender in senders:
        sender.join(LIMIT)
    assert errors == {"MovedError"}
    assert not load[0].errors + load[1].errors


def test_redis_cli_sees_no_error(elastic: ElasticCluster) -> None:
    """redis-cli sees consecutive counter values across migrations and an evacuation."""
    key = "{" + MOVED + "}:cli"
    cli = ["redis-cli", "-c", "-p", str(elastic.wait_primary("g2").port)]
    with (
        elastic.client() as client,
        subprocess.Popen(
            [*cli, "-r", "-1", "-i", "0.01", "INCR", key], stdout=subprocess.PIPE, text=True
        ) as running,
    ):

        def wait_increments() -> None:
            goal = int(client.get(key) or 0) + 5
            wait_until(lambda: int(client.get(key) or 0) >= goal, "increments")

        wait_increments()
        for group in ("g2", "g1"):
            assert elastic.finish(elastic.migrate(str(SLOT), group))["end"] == "done"
            wait_increments()
        elastic.evacuate(elastic.wait_primary("g1").name, timeout=LIMIT)
        wait_increments()
        running.terminate()
        assert running.stdout is not None
        seen = [int(line) for line in running.stdout]
    assert seen == list(range(1, len(seen) + 1))
    info = subprocess.run([*cli, "CLUSTER", "INFO"], check=True, capture_output=True).stdout
    assert b"cluster_state:ok" in info


def test_redis_benchmark_sees_no_error(elastic: ElasticCluster) -> None:
    """redis-benchmark runs through migrations, and finds the new primary after an evacuation.

    It is restarted for the evacuation because it only uses the primaries that it found at startup,
    with any cluster.
    """
    port = str(elastic.wait_primary("g2").port)
    command = ["redis-benchmark", "--cluster", "-p", port, "-q", "-t", "set", "-c", "8", "-n"]
    with subprocess.Popen(
        [*command, "1000000000"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as running:
        for group in ("g2", "g1"):
            assert elastic.finish(elastic.migrate("0-2000", group))["end"] == "done"
        exit_code = running.poll()
        running.terminate()
        assert running.stdout is not None
        output = running.stdout.read()
    assert exit_code is None, output
    assert "rror" not in output, output
    evacuated = elastic.wait_primary("g1").name
    elastic.evacuate(evacuated, timeout=LIMIT)
    successor = elastic.wait_primary("g1", other_than=evacuated)
    seed = elastic.wait_primary("g2")
    wait_until(lambda: successor.port in primary_ports(seed), "the new topology")
    again = subprocess.run([*command, "100"], capture_output=True, text=True, check=False)
    assert again.returncode == 0, again.stderr
    assert "requests per second" in again.stdout
    assert "rror" not in again.stdout


def primary_ports(server: Server) -> set[int]:
    """Returns the ports of the primaries that a server advertises."""
    return {primary[1] for _, _, primary, *_ in server.command("CLUSTER", "SLOTS")}


def test_migrating_slots_are_visible_only_on_their_owner(elastic: ElasticCluster) -> None:
    with elastic.client() as client:
        for number in range(200):
            client.set(f"k{number}", f"k{number}")
        client.hset("hash", mapping={"f": "1", "g": "2"})
        client.rpush("list", "a", "b")
        client.set(MOVED, "1")
        with elastic.held_in("fence", "0-8191") as migration:
            before = [keys_of(elastic, group) for group in ("g1", "g2")]
            assert not before[0] & before[1]
            assert {*map("k{}".format, range(200)), "hash", "list", MOVED} <= before[0] | before[1]
            assert elastic.wait_primary("g2").command("CLUSTER", "COUNTKEYSINSLOT", SLOT) == 0
        assert elastic.finish(migration)["end"] == "done"
        # The target shows the keys once its own copy of the routing table has the cutover.
        wait_until(lambda: {key.decode() for key in client.scan_iter()} == before[0] | before[1])
        assert client.hgetall("hash") == {b"f": b"1", b"g": b"2"}
        assert client.lrange("list", 0, -1) == [b"a", b"b"]
    assert not keys_of(elastic, "g1")
    primary = elastic.wait_primary("g2")
    with pytest.raises(redis.exceptions.ClusterCrossSlotError):
        primary.command("MGET", "a", "b")
    (replica,) = elastic.replicas("g2", other_than=primary.name)
    with replica.client() as reader:
        reader.readonly()
        wait_until(lambda: reader.get("k1") == b"k1", "the replica")


def keys_of(cluster: ElasticCluster, group: str) -> set[str]:
    """Returns the keys that are visible on a group's primary."""
    server = cluster.wait_primary(group)
    keys = {key.decode() for key in server.command("KEYS", "*")}
    assert server.command("DBSIZE") == len(keys)
    return keys


@pytest.mark.suite("slow")
def test_lost_group_blocks_writes_only_to_its_own_slots(elastic: ElasticCluster) -> None:
    lost = elastic.replicas("g1")
    for server in lost:
        server.kill()
    with elastic.wait_primary("g2").client() as client:
        saved_config = client.config_get("shards-wait-ms")
        client.config_set("shards-wait-ms", "100")
        wait_until(lambda: is_down(client, MOVED), "CLUSTERDOWN")
        client.config_set("shards-wait-ms", saved_config["shards-wait-ms"])
    with Counters(elastic, "{" + key_of_second_half() + "}", 5) as counters:
        counters.work(20)
        for server in lost:
            server.start()
        elastic.wait_primary("g1")
    check(elastic, counters)


def is_down(client: redis.Redis, key: str) -> bool:
    """Returns whether a write is rejected because its slot has no primary."""
    try:
        client.set(key, "1")
    except redis.exceptions.ClusterDownError:
        return True
    except redis.exceptions.MovedError:
        return False  # The dead primary's lease has not expired yet.
    return False


def key_of_second_half() -> str:
    return next(f"k{n}" for n in itertools.count() if key_slot(b"k%d" % n) > 8191)
