"""What growth.py measures. Ten times the size of a feature is within docs/reference/limits.md."""

from __future__ import annotations

import asyncio
import os
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone

import psycopg
from trial import LONG_TTL_S, TIMEOUT_S, Trial, free_address, wait_until

import tenure
import tenure.aio
from idlehost import IdleHost

NEVER = "0 3 29 2 *"


@dataclass(frozen=True)
class Feature:
    run: Callable[[Trial], None]
    engine: str
    size: int
    """The smaller of the two sizes."""


FEATURES: dict[str, Feature] = {}


def feature(**sizes: int):
    """Registers a feature, with its size on each engine."""

    def register(run: Callable[[Trial], None]) -> None:
        for engine, size in sizes.items():
            FEATURES[f"{run.__name__}.{engine}"] = Feature(run, engine, size)

    return register


@feature(memory=10_000, durable=5_000, cluster=10_000)
def locks(t: Trial) -> None:
    with t.phase("acquire"):
        grants = t.fill()
    t.observe(fixed=True)
    with t.phase("list"):
        assert len(t.node.locks()) == t.size
    with t.phase("list_prefix", fixed=True):
        for _ in range(100):
            assert len(t.node.locks("k/000001")) == 10
    with t.phase("page", fixed=True):
        t.http("/status/locks?prefix=k/")
    t.command("list", "locks", "list")
    t.command("list_json", "--json", "locks", "list")
    t.command("list_first", "locks", "list", "--limit=10", fixed=True)
    with t.phase("release_by_key", fixed=True):
        for grant in grants[:500]:
            t.node.release(grant.key)
    t.back_up()
    with t.phase("release_all"):
        t.node.release_all()


@feature(memory=2_000, cluster=500, etcd=100)
def manual_locks(t: Trial) -> None:
    with t.phase("acquire"):
        grants = [t.node.acquire(f"k{i}", ttl=LONG_TTL_S, renew="manual") for i in range(t.size)]
    with t.phase("renew", fixed=True):
        for grant in grants[:100]:
            grant.renew()
            time.sleep(0.005)
    with t.phase("short_lock", fixed=True):
        for _ in range(100):
            t.node.acquire("short", ttl=2).release()
            time.sleep(0.005)
    with t.phase("loss_callbacks"):
        for grant in grants:
            grant.lost.add_callback(lambda _: None)
    with t.phase("release"):
        for grant in grants:
            grant.release()


@feature(memory=2_000, cluster=2_000)
def expiry(t: Trial) -> None:
    lost, grants = [], []
    t.node.on_event(lambda event: event.kind == "lost" and lost.append(event))
    with t.phase("acquire"):
        for start in range(0, t.size, 10):
            keys = [f"k{number}" for number in range(start, start + 10)]
            grants += t.node.acquire_all(keys, ttl=3 + 2 * start / t.size, renew="manual")
    with t.phase("expire"):
        wait_until(lambda: len(lost) == t.size)


# A phase that lasts ten times as long beside ten times as many sessions would include a hundred
# times as many renewals. These sessions need none, and `renewals` measures them.
@feature(memory=2_000, cluster=500)
def sessions(t: Trial) -> None:
    with t.phase("open"):
        opened = [t.node.session(f"s{number}", ttl=LONG_TTL_S) for number in range(t.size)]
    with t.phase("lock"):
        grants = [session.acquire(session.name, ttl=LONG_TTL_S) for session in opened]
    t.observe(fixed=False)
    with t.phase("close"):
        for session, grant in zip(opened, grants, strict=True):
            grant.release()
            session.close()


@feature(memory=2_000, cluster=500)
def renewals(t: Trial) -> None:
    ttl = 10
    opened = [t.node.session(f"s{number}", ttl=ttl) for number in range(t.size)]
    grants = [session.acquire(session.name, ttl=ttl) for session in opened]
    # Each session is renewed once in any period of this length.
    with t.phase("period"):
        time.sleep(ttl / 3)
    for grant in grants:
        assert not grant.lost
        grant.release()


@feature(memory=1_000, cluster=1_000)
def asyncio_waiters(t: Trial) -> None:
    async def main() -> None:
        async with tenure.aio.Node(**t.settings) as node:
            lock = node.lock("k")

            async def take_turn() -> None:
                async with lock:
                    pass

            await lock.acquire()
            with t.phase("queue"):
                tasks = [asyncio.create_task(take_turn()) for _ in range(t.size)]
                # In a cluster, only the first task has a place in the lock's queue.
                await asyncio.sleep(0)
                while (await node.holder("k")).waiters == 0:
                    assert not tasks[-1].done(), tasks[-1]
                    await asyncio.sleep(0.05)
            with t.phase("idle"):
                await asyncio.sleep(1)
            with t.phase("serve"):
                await lock.release()
                await asyncio.gather(*tasks)

    asyncio.run(main())


@feature(memory=1_000, cluster=500)
def asyncio_locks(t: Trial) -> None:
    async def main() -> None:
        async with tenure.aio.Node(**t.settings) as node:
            with t.phase("acquire"):
                grants = await asyncio.gather(*(node.acquire(f"k{i}") for i in range(t.size)))
            with t.phase("list"):
                assert len([lock async for lock in node.locks()]) == t.size
            with t.phase("release_by_key"):
                await asyncio.gather(*(node.release(grant.key) for grant in grants))

    asyncio.run(main())


@feature(memory=100, cluster=100)
def semaphore(t: Trial) -> None:
    lock = t.node.lock("k", mode="semaphore", limit=t.size)
    with t.node.watch("k"), t.phase("acquire"):
        for _ in range(t.size):
            lock.acquire()
    with t.phase("release"):
        lock.release(t.size)


@feature(memory=1_000, cluster=200)
def elections(t: Trial) -> None:
    with t.phase("campaign"):
        leaderships = [t.node.election(f"e{number}").campaign() for number in range(t.size)]
    with t.phase("proclaim", fixed=True):
        for leadership in leaderships[:200]:
            leadership.proclaim("value")
    with t.phase("resign"):
        for leadership in leaderships:
            leadership.resign()


@feature(memory=1_000, cluster=100)
def watches(t: Trial) -> None:
    with t.phase("open"):
        opened = [t.node.watch(f"k{number}") for number in range(t.size // 2)]
        opened += [t.node.watch_prefix(f"p{number}/") for number in range(t.size // 2)]
    with t.phase("lock", fixed=True):
        for _ in range(1_000):
            t.node.acquire("k1").release()
    with t.phase("close"):
        for watch in opened:
            watch.close()


@feature(memory=100, cluster=100)
def gates(t: Trial) -> None:
    with t.phase("create"):
        created = [t.node.gate(f"g{number}") for number in range(t.size)]
    with t.phase("hold"):
        for number, gate in enumerate(created):
            gate.hold(f"k{number}")
        assert all(gate.wait(timeout=TIMEOUT_S) for gate in created)
    t.observe(fixed=False)
    t.command("list", "gate", "list")
    with t.phase("write", fixed=True):
        for number in range(100_000):
            with created[number % t.size].write():
                pass
    with t.phase("close"):
        for gate in created:
            gate.close()


@feature(memory=100)
def heartbeats(t: Trial) -> None:
    created = [t.node.gate(f"g{number}") for number in range(t.size)]
    with t.phase("heartbeat", fixed=True):
        for number in range(5_000):
            gate = created[number % t.size]
            gate.heartbeat(1, ttl=30, nonce=gate.next_nonce())
    t.observe(fixed=False)


# A gate has slots for 1,024 threads, and further threads share theirs. Both sizes are beyond that.
@feature(memory=1_100)
def threads(t: Trial) -> None:
    threading.stack_size(256 << 10)
    gate, wrote = t.node.gate(), threading.Semaphore(0)
    gate.hold("k")
    gate.wait()

    def write() -> None:
        with gate.write():
            pass
        wrote.release()
        time.sleep(LONG_TTL_S)

    with t.phase("start"):
        for _ in range(t.size):
            threading.Thread(target=write, daemon=True).start()
            wrote.acquire()
    t.observe(fixed=True)
    with t.phase("grace", fixed=True):
        for _ in range(20):
            gate.grace()


@feature(memory=2_000, cluster=500)
def issued_leases(t: Trial) -> None:
    with t.node.granter("controller") as granter:
        with t.phase("promote"):
            for number in range(t.size):
                granter.promote(f"k{number}", "server")
        with t.phase("heartbeat", fixed=True):
            for number in range(500):
                granter.heartbeat(f"k{number}", ttl=5, nonce=1)
        with t.phase("list"):
            assert len(t.node.issued_leases()) == t.size


@feature(memory=100)
def fence(t: Trial) -> None:
    path = t.directory / "fence"
    tenure.EpochFence.create(path)
    with tenure.EpochFence(path) as epochs:
        with t.phase("raise_epoch"):
            for number in range(t.size):
                epochs.enter(1, f"r{number}").leave()
        with t.phase("enter", fixed=True):
            for _ in range(100_000):
                epochs.enter(1, "r0").leave()


@feature(memory=1_500, cluster=500)
def once(t: Trial) -> None:
    with t.phase("claim"):
        for number in range(t.size):
            assert t.node.once(f"job{number}", 1)
    with t.phase("list"):
        assert len(t.node.job_ticks()) == t.size
    t.command("list", "schedule", "jobs")


def worker(t: Trial):
    """Returns an orchestrator with the task "t", and a function that waits for its calls."""
    orchestrator, done = t.node.orchestrator(), threading.Semaphore(0)
    orchestrator.task("t")(lambda _: done.release())

    def wait(calls: int) -> None:
        for _ in range(calls):
            assert done.acquire(timeout=TIMEOUT_S)

    return orchestrator, wait


@feature(memory=1_000, cluster=1_000)
def schedules(t: Trial) -> None:
    orchestrator, wait = worker(t)
    with t.phase("define"):
        for number in range(t.size):
            orchestrator.schedule(f"s{number}", "t", cron=NEVER)
    t.observe(fixed=True)
    with t.phase("list"):
        assert len(orchestrator.schedules()) == t.size
    t.command("list", "schedule", "list")
    with t.phase("run", fixed=True):
        for number in range(100):
            orchestrator.run_now(f"s{number}")
        wait(100)
    t.back_up()


@feature(memory=6, cluster=6)
def dag(t: Trial) -> None:
    orchestrator, wait = worker(t)
    names = [f"warehouse-load-step-{number:02}" for number in range(t.size)]
    tasks = [
        {"kind": "t", "name": name, "after": names[max(0, at - 4) : at]}
        for at, name in enumerate(names)
    ]
    orchestrator.schedule("s", tasks, cron=NEVER)
    with t.phase("run"):
        for _ in range(30):
            orchestrator.run_now("s")
            wait(t.size)


@feature(memory=500, cluster=250)
def backfill(t: Trial) -> None:
    orchestrator, wait = worker(t)
    orchestrator.schedule("s", "t", cron="0 3 * * *")
    start = datetime(2001, 1, 1, tzinfo=timezone.utc)
    with t.phase("run"):
        wait(len(orchestrator.backfill("s", start, start + timedelta(days=t.size))))
    with t.phase("history", fixed=True):
        orchestrator.history("s")


@feature(memory=400)
def targets(t: Trial) -> None:
    orchestrator, wait = worker(t)
    topology = {f"t{number}": [t.node.node_id] for number in range(t.size)}
    orchestrator.set_topology(lambda *_: topology)
    with t.phase("tick"):
        orchestrator.schedule("s", "t", every=5, scope="each_target")
        wait(t.size)


@feature(memory=2_000, cluster=2_000)
def catalog(t: Trial) -> None:
    with t.node.catalog(kinds=["table"], apply=lambda _: None) as host:
        with t.phase("create"):
            for start in range(0, t.size, 500):
                with host.change() as change:
                    for number in range(start, start + 500):
                        change.create("table", f"o{number}", b"x" * 100)
        with t.phase("alter", fixed=True):
            for number in range(100):
                with host.change() as change:
                    change.alter("table", f"o{number}", b"y")
        with t.phase("lease", fixed=True):
            for _ in range(10_000):
                with host.lease() as lease:
                    assert lease["table", "o1"]
        t.observe(fixed=True)
        t.back_up()


@feature(cluster=25)
def groups(t: Trial) -> None:
    names = [f"g{number}" for number in range(t.size)]
    servers = [t.enter_context(tenure.connect(t.address, node_id=name)) for name in ("s1", "s2")]
    with t.phase("register"):
        replicas = [server.replica(name, IdleHost()) for server in servers for name in names]
        for replica in replicas:
            replica.start()
        for replica in replicas:
            replica.wait_registered()
    # A replica reads its position 20 times per lag limit. As with renewals, only `idle` has those.
    with t.phase("create"):
        for name in names:
            t.node.groups.create(name, ["s1", "s2"], primary="s1", lag_limit=600)
        wait_until(lambda: all(replica.role() == "primary" for replica in replicas[: t.size]))
    for name in names:
        t.node.groups.alter(name, lag_limit=5)
    t.observe(fixed=False)
    with t.phase("list"):
        assert len(t.node.groups.list()) == t.size
    t.command("list", "group", "list")


@feature(cluster=100_000)
def shards(t: Trial) -> None:
    service = t.node.shards()
    with t.phase("define"):
        service.define(t.size)
    with t.phase("ranges", fixed=True):
        service.ranges()
    t.command("list", "shard", "list", fixed=True)
    t.observe(fixed=True)


@feature(cluster=300)
def acl(t: Trial) -> None:
    rules = "".join(f"c{number} p{number}/ lock\n" for number in range(t.size))
    with t.phase("set"):
        t.node.admin.set_acl(f"* * read lock admin\n{rules}")
    with t.phase("lock", fixed=True):
        for _ in range(500):
            t.node.acquire("k").release()


@feature(cluster=9_000)
def sql(t: Trial) -> None:
    t.fill()
    with t.phase("statement"):
        t.node.admin.execute("SHOW LOCKS")
    t.command("exec", "exec", "SHOW LOCKS")
    host, port = (address := free_address()).split(":")
    server = [os.environ["TENURE_BENCH_SQL"], "serve", f"--connect={t.address}"]
    t.serve(address, *server, f"--listen={address}")
    with psycopg.connect(host=host, port=port, user="bench", autocommit=True) as connection:
        for name, query, fixed in (
            ("count", "SELECT count(*) FROM tenure.locks", False),
            ("sort", "SELECT key FROM tenure.locks ORDER BY token DESC LIMIT 5", False),
            ("first", "SELECT key FROM tenure.locks LIMIT 1", True),
            ("by_key", "SELECT token FROM tenure.locks WHERE key = 'k/0000001'", True),
        ):
            with t.phase(name, fixed=fixed):
                connection.execute(query).fetchall()


@feature(memory=5_000)
def cpp(t: Trial) -> None:
    output = subprocess.check_output([os.environ["TENURE_BENCH_GROWTH"], str(t.size)], text=True)
    for name, seconds, calls in map(str.split, output.splitlines()):
        t.phases[name] = (float(seconds), calls == "fixed")
