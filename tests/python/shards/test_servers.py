"""Migrations, evacuations and failovers under load lose no data on real servers.

``make test`` kills the source primary in the fence step of a migration. ``make test-faults`` covers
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
from ledger import Ledger
from redis.crc import key_slot

import tenure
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


def test_a_frozen_shard_stops_no_other(elastic: ElasticCluster) -> None:
    answers: list[int] = []

    def increment() -> None:
        with elastic.client() as client:
            answers.append(int(client.incr("{" + MOVED + "}:frozen")))

    writers = [threading.Thread(target=increment) for _ in range(20)]
    with Counters(elastic, "{" + STAYS + "}", 10) as others:
        with elastic.held_in("fence", str(SLOT)) as move:
            server = elastic.wait_leader(elastic.row(move)["from"])
            for writer in writers:
                writer.start()
            wait_until(lambda: server.info("shards")["parked"] >= 20, "parked requests")
            others.work(100)
            assert elastic.step(move) == "fence"
            assert not answers
        elastic.finish(move)
        for writer in writers:
            writer.join(LIMIT)
    assert sorted(answers) == list(range(1, 21)), "each waited, and none was refused"
    assert not others.errors
    check(elastic, others)


# Scenario F43 of docs/evidence.md.
@pytest.mark.parametrize(
    "step",
    [
        pytest.param("copy", marks=pytest.mark.suite("faults")),
        "fence",
        pytest.param("cleanup", marks=pytest.mark.suite("faults")),
    ],
)
def test_source_leader_killed_in_each_step(
    elastic: ElasticCluster, load: list[Counters], step: str
) -> None:
    kill_leader(elastic, load, "from", step)


@pytest.mark.suite("faults")
@pytest.mark.parametrize("step", ["copy", "fence", "cleanup"])
def test_target_leader_killed_in_each_step(
    elastic: ElasticCluster, load: list[Counters], step: str
) -> None:
    kill_leader(elastic, load, "to", step)


def kill_leader(elastic: ElasticCluster, load: list[Counters], part: str, step: str) -> None:
    """Kills a leader while a move is held in a step. Clients write before and after it."""
    with elastic.held_in(step, str(SLOT)) as move:
        group = elastic.row(move)[part]
        killed = elastic.wait_leader(group)
        killed.kill()
    elastic.wait_leader(group, other_than=killed.name)
    elastic.finish(move)
    for counters in load:
        counters.work(20)


def test_ledger_leader_killed_in_the_pause(
    elastic: ElasticCluster, ledger: Ledger, load: list[Counters]
) -> None:
    with elastic.held_in("fence", str(SLOT)) as move:
        killed = ledger.leader(elastic.operator)
        ledger.kill(killed)
    elastic.finish(move)
    for counters in load:
        counters.work(20)
    ledger.start(killed)


def test_shard_returns_before_its_clean_up(elastic: ElasticCluster) -> None:
    with Counters(elastic, "{" + MOVED + "}", 20) as moved:
        with elastic.held_in("cleanup", str(SLOT)) as move:
            source = elastic.row(move)["from"]
            back = elastic.move(str(SLOT), source)
        elastic.finish(move)
        assert elastic.finish(back)["end"] == "done"
        assert elastic.owner(SLOT) == source
        moved.work(50)
    check(elastic, moved)
    counted = elastic.wait_leader(source).command("CLUSTER", "COUNTKEYSINSLOT", SLOT)
    assert counted >= len(moved.keys)


def test_drain_hands_over_without_an_error_to_clients(
    elastic: ElasticCluster, load: list[Counters]
) -> None:
    for _ in range(2):
        drained = elastic.wait_leader("g1").name
        elastic.shards.evacuate(drained, timeout=LIMIT)
        elastic.wait_leader("g1", other_than=drained)
        load[0].work(100)
        elastic.shards.restore(drained)
    assert not load[0].errors + load[1].errors


@pytest.mark.suite("slow")
def test_undrain_half_way(elastic: ElasticCluster, load: list[Counters]) -> None:
    leader = elastic.wait_leader("g1")
    (other,) = elastic.members("g1", other_than=leader.name)
    other.kill()
    wait_until(lambda: elastic.in_sync("g1") == {leader.name}, "the exclusion")
    with pytest.raises(tenure.OperationTimeout, match="g1"):
        elastic.shards.evacuate(leader.name, timeout=0.1)  # there is nobody to hand over to
    elastic.shards.restore(leader.name)
    other.start()
    elastic.wait_in_sync("g1")
    load[0].work(20)
    assert elastic.wait_leader("g1") is leader


@pytest.mark.suite("slow")
def test_dead_node_leaves(elastic: ElasticCluster, load: list[Counters]) -> None:
    elastic.start("spare")
    leader = elastic.wait_leader("g1")
    (dead,) = elastic.members("g1", other_than=leader.name)
    dead.kill()
    elastic.shards.decommission(dead.name, timeout=LIMIT)
    assert {server.name for server in elastic.members("g1")} == {leader.name, "spare"}
    elastic.wait_in_sync("g1")
    leader.kill()
    elastic.wait_leader("g1", other_than=leader.name)
    load[0].work(20)


def test_redis_py_sees_only_moved(elastic: ElasticCluster, load: list[Counters]) -> None:
    """Clients that know nothing of a move are redirected by MOVED, and by nothing else."""
    refusals: set[str] = set()
    stop = threading.Event()

    def ask(server: Server) -> None:
        with server.client() as client:
            while not stop.wait(0.01):
                client.execute_command("ASKING")
                for command in (("INCR", MOVED), ("GET", MOVED), ("SET", STAYS, "1")):
                    try:
                        client.execute_command(*command)
                    except redis.ResponseError as error:
                        refusals.add(type(error).__name__)

    askers = [threading.Thread(target=ask, args=(server,)) for server in elastic.running()]
    for asker in askers:
        asker.start()
    for group in ("g2", "g1"):
        assert elastic.finish(elastic.move(f"{SLOT},0-2000", group))["end"] == "done"
    load[0].work(20)
    stop.set()
    for asker in askers:
        asker.join(LIMIT)
    assert refusals == {"MovedError"}
    assert not load[0].errors + load[1].errors


def test_redis_cli_sees_no_error(elastic: ElasticCluster) -> None:
    """redis-cli sees consecutive counter values across migrations and an evacuation."""
    key = "{" + MOVED + "}:cli"
    cli = ["redis-cli", "-c", "-p", str(elastic.wait_leader("g2").port)]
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
            assert elastic.finish(elastic.move(str(SLOT), group))["end"] == "done"
            wait_increments()
        elastic.shards.evacuate(elastic.wait_leader("g1").name, timeout=LIMIT)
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
    port = str(elastic.wait_leader("g2").port)
    command = ["redis-benchmark", "--cluster", "-p", port, "-q", "-t", "set", "-c", "8", "-n"]
    with subprocess.Popen(
        [*command, "1000000000"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as running:
        for group in ("g2", "g1"):
            assert elastic.finish(elastic.move("0-2000", group))["end"] == "done"
        ended = running.poll()
        running.terminate()
        assert running.stdout is not None
        said = running.stdout.read()
    assert ended is None, said
    assert "rror" not in said, said
    elastic.shards.evacuate(elastic.wait_leader("g1").name, timeout=LIMIT)
    again = subprocess.run([*command, "100"], capture_output=True, text=True, check=False)
    assert again.returncode == 0, again.stderr
    assert "requests per second" in again.stdout
    assert "rror" not in again.stdout


def test_moved_slots_are_shown_by_their_owner_only(elastic: ElasticCluster) -> None:
    with elastic.client() as client:
        for number in range(200):
            client.set(f"k{number}", f"k{number}")
        client.hset("hash", mapping={"f": "1", "g": "2"})
        client.rpush("list", "a", "b")
        client.set(MOVED, "1")
        with elastic.held_in("fence", "0-8191") as move:
            before = [keys_of(elastic, group) for group in ("g1", "g2")]
            assert not before[0] & before[1]
            assert {*map("k{}".format, range(200)), "hash", "list", MOVED} <= before[0] | before[1]
            assert elastic.wait_leader("g2").command("CLUSTER", "COUNTKEYSINSLOT", SLOT) == 0
        assert elastic.finish(move)["end"] == "done"
        assert {key.decode() for key in client.scan_iter()} == before[0] | before[1]
        assert client.hgetall("hash") == {b"f": b"1", b"g": b"2"}
        assert client.lrange("list", 0, -1) == [b"a", b"b"]
    assert not keys_of(elastic, "g1")
    leader = elastic.wait_leader("g2")
    with pytest.raises(redis.exceptions.ClusterCrossSlotError):
        leader.command("MGET", "a", "b")
    (replica,) = elastic.members("g2", other_than=leader.name)
    with replica.client() as reader:
        reader.readonly()
        wait_until(lambda: reader.get("k1") == b"k1", "the replica")


def keys_of(cluster: ElasticCluster, group: str) -> set[str]:
    """Returns the keys that the leader of a group shows."""
    server = cluster.wait_leader(group)
    keys = {key.decode() for key in server.command("KEYS", "*")}
    assert server.command("DBSIZE") == len(keys)
    return keys


@pytest.mark.suite("slow")
def test_a_lost_group_stops_writes_only_there(elastic: ElasticCluster) -> None:
    lost = elastic.members("g1")
    for server in lost:
        server.kill()
    with elastic.wait_leader("g2").client() as client:
        patience = client.config_get("shards-wait-ms")
        client.config_set("shards-wait-ms", "100")
        wait_until(lambda: is_down(client, MOVED), "CLUSTERDOWN")
        client.config_set("shards-wait-ms", patience["shards-wait-ms"])
    with Counters(elastic, "{" + key_of_second_half() + "}", 5) as counters:
        counters.work(20)
        for server in lost:
            server.start()
        elastic.wait_leader("g1")
    check(elastic, counters)


def is_down(client: redis.Redis, key: str) -> bool:
    """Returns whether a write is rejected because its slot has no primary."""
    try:
        client.set(key, "1")
    except redis.exceptions.ClusterDownError:
        return True
    except redis.exceptions.MovedError:
        return False  # the dead leader's office has not run out yet
    return False


def key_of_second_half() -> str:
    return next(f"k{n}" for n in itertools.count() if key_slot(b"k%d" % n) > 8191)
