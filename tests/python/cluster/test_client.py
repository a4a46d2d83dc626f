"""Clients: processes that use a cluster without being members of it."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import tenure
import tenure.aio
from cluster import (
    LONG_TTL,
    PATIENT,
    Cluster,
    acquired,
    client_process,
    connected,
    free_address,
    paused,
)
from native import compile_program, dev_prefix
from waiting import LIMIT, scaled, wait_until, wait_until_async

pytestmark = pytest.mark.suite("integration")

FAILOVER = {"request_timeout": scaled(6.0), "session_ttl": scaled(60.0)}
"""Settings for tests that pause a member. A client fails over within a third of the timeout."""


def connected_to(client):
    """Waits until the client has a connection. Returns the name of the member."""
    return wait_until(lambda: client.status()["cluster"]["connected_to"], "the client is connected")


CLOSED_CLIENTS = """
import gc, os, sys, tenure
gc.disable()
for _ in range(10):
    with tenure.connect(sys.argv[1], request_timeout=60) as client, client.lock("k"):
        pass
    print(len(os.listdir("/proc/self/fd")))
"""


def test_closed_clients_keep_no_descriptors(tmp_path):
    with Cluster(tmp_path, **PATIENT) as cluster:
        command = [sys.executable, "-c", CLOSED_CLIENTS, cluster.addresses[0]]
        counts = [int(count) for count in subprocess.check_output(command).split()]
    assert counts[-1] - counts[0] < len(counts) - 1, counts


def test_client_supports_the_node_api(tmp_path):
    # Nothing listens at the first address; one reachable address is enough.
    with (
        Cluster(tmp_path, **PATIENT) as cluster,
        tenure.connect([free_address(), *cluster.addresses], node_id="web", **PATIENT) as client,
    ):
        client.wait_ready(timeout=LIMIT)
        with client.lock("k", metadata=b"hello") as grant:
            holder = cluster[1].holder("k")
            assert (holder["node"], holder["token"]) == ("web", grant.token)
            assert cluster[2].try_acquire("k") is None
            assert [info.key for info in client.locks("k")] == [b"k"]
        assert client.holder("k") is None
        # A member's release wakes a waiting client, and vice versa.
        token = cluster[0].try_acquire("k")
        granted = []
        waiter = threading.Thread(target=lambda: granted.append(client.acquire("k", timeout=LIMIT)))
        waiter.start()
        wait_until(lambda: client.holder("k").waiters == 1, "the waiter is queued")
        cluster[0].release(token)
        waiter.join(LIMIT)
        assert granted[0].token > token
        waiting = cluster[1].start("acquire", "k")
        wait_until(lambda: client.holder("k").waiters == 1, "the waiter is queued")
        granted[0].release()
        assert waiting.result(LIMIT) > granted[0].token
        status = client.status()
        assert (status["engine"], status["cluster"]["role"]) == ("client", "client")
        assert connected_to(client) in cluster.names
        wait_until(lambda: len(client.status()["cluster"]["members"]) == 3, "the members are known")


def connections(address):
    """Returns the local ports of this machine's connections to an address."""
    host, port = address.split(":")
    to = f"{int.from_bytes(socket.inet_aton(host), sys.byteorder):08X}:{int(port):04X}"
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return {row[1] for row in rows if row[2:4] == [to, "01"]}


@pytest.mark.suite("slow")
def test_responses_larger_than_a_frame_arrive_complete(tmp_path):
    """A response over 1 MiB arrives in chunks, and the connection stays open."""
    waits, held, text = 12_000, 2_500, b"m" * 1_000
    names = [f"{n:05}-".encode() + b"k" * 1_000 for n in range(held)]
    settings = {"request_timeout": LIMIT, "session_ttl": 10 * LIMIT}

    def read(address):
        with tenure.connect(address, **settings) as client:
            client.wait_ready(timeout=LIMIT)
            wait_until(lambda: client.holder("busy").waiters == waits, "all waiters are queued")
            before = connections(address)
            assert len(before) == 2
            found = client.contenders("busy").waiters
            assert [len(waiter.metadata) for waiter in found] == [100] * waits
            locks = list(client.locks())
            assert [lock.key for lock in locks] == [*names, b"busy"]
            assert {lock.holders[0].metadata for lock in locks[:held]} == {text}
            assert len(client.admin.execute("SHOW WAITERS").rows) == waits
            assert len(client.admin.execute("SHOW LOCKS").rows) == held + 1
            assert connections(address) == before, "a connection was replaced"

    async def fill(address):
        async with tenure.aio.connect(address, **settings) as client:
            await client.wait_ready(timeout=LIMIT)
            # A session has at most 64 shared waits in the queue, and only one exclusive wait.
            sessions = [await client.session(f"s{n}", ttl=600) for n in range(waits // 60)]
            holder = await client.acquire("busy", ttl=600)
            options = {"mode": "shared", "ttl": 600, "metadata": b"w" * 100}
            busy = [session.acquire("busy", **options) for session in sessions for _ in range(60)]
            queue = [asyncio.create_task(wait) for wait in busy]
            try:
                grants = [client.acquire(name, ttl=600, metadata=text) for name in names]
                grants = await asyncio.gather(*grants)
                await asyncio.to_thread(read, address)
                assert len(grants) == held
                assert (await client.holder("busy")).token == holder.token
            finally:
                for wait in queue:
                    wait.cancel()
                await asyncio.gather(*queue, return_exceptions=True)
                await client.close(timeout=LIMIT)

    with Cluster(tmp_path, 1, max_waiters_per_key=waits, **settings) as cluster:
        asyncio.run(fill(cluster.addresses[0]))


def test_client_can_administer_the_cluster(tmp_path):
    # An idle client learns of a new leader when it renews its session.
    with (
        Cluster(tmp_path, join_tokens="required", **PATIENT) as cluster,
        connected(cluster, session_ttl=scaled(10.0)) as client,
    ):
        assert {m.name for m in client.admin.members()} == set(cluster.names)
        to = cluster.others(cluster.leader())[0]

        def try_transfer():
            client.admin.transfer_leader(f"n{to}")
            return cluster[to].view()["role"] == "leader"

        # Another member may win the election if this one is slow.
        wait_until(try_transfer, "the target is the leader")
        wait_until(
            lambda: client.status()["cluster"]["leader"] == f"n{cluster.leader()}",
            "the client reports the new leader",
        )
        with pytest.raises(tenure.NotFoundError, match="nobody"):
            client.admin.remove_member("nobody")
        token = client.admin.join_token_create("n3", ttl=600)
        seeds = cluster.addresses[:1]
        new = cluster.start_member(
            "n3", free_address(), peers=None, join_tokens=None, seeds=seeds, join_token=token
        )
        cluster.members.append(new)
        new.wait_ready(timeout=LIMIT)
        client.admin.remove_member("n0" if to != 0 else "n1")
        # A client that was connected to the removed member connects to another one.
        wait_until(lambda: len(client.admin.members()) == 3, "the member is removed")
        with client.lock("k"):
            pass


@pytest.mark.suite("variants")
def test_watch_fails_over_to_another_member(tmp_path):
    with (
        Cluster(tmp_path, **FAILOVER) as cluster,
        connected(cluster, **FAILOVER) as client,
        client.watch("k") as watch,
        client.watch_prefix("k") as prefix_watch,
    ):
        assert watch.next(timeout=LIMIT).held is False
        token = cluster[0].acquire("k", ttl=LONG_TTL, timeout=LIMIT)
        assert watch.next(timeout=LIMIT).token == prefix_watch.next(timeout=LIMIT).token == token
        # Pause the connected member, so that another member has to deliver the changes.
        connected_index = int(connected_to(client)[1:])
        cluster.pause(connected_index)
        others = cluster.others(connected_index)

        def freed():
            cluster[others[0]].force_release("k")
            return cluster[others[0]].holder("k") is None

        wait_until(freed, "the lock is free")
        assert watch.next(timeout=LIMIT).held is prefix_watch.next(timeout=LIMIT).held is False
        with client.lock("k") as grant:
            assert (
                watch.next(timeout=LIMIT).token
                == prefix_watch.next(timeout=LIMIT).token
                == grant.token
            )
        cluster.resume(connected_index)


def test_client_gate_holds_a_lease(tmp_path):
    with (
        Cluster(tmp_path, 1, **PATIENT) as cluster,
        connected(cluster) as client,
        # The maximum refresh window keeps the gate open if a busy machine stalls the process.
        client.gate("writes", refresh_window=10.0) as gate,
    ):
        gate.hold("lease")
        wait_until(gate.check, "the gate opens")
        with gate.write() as permit:
            assert permit.epoch == client.holder("lease").token
        client.force_release("lease")
        wait_until(lambda: not gate.check(), "the gate closes")


def test_client_is_notified_of_a_lost_lock(tmp_path):
    with Cluster(tmp_path, 1, **PATIENT) as cluster, connected(cluster) as client:
        grant = client.try_acquire("k")
        cluster[0].force_release("k")
        assert grant.lost.wait(LIMIT)
        assert grant.lost.reason == "forced"


def test_client_keeps_locks_and_waits_across_a_leader_crash(tmp_path):
    with Cluster(tmp_path, **PATIENT) as cluster, connected(cluster) as client:
        held = client.acquire("held", ttl=LONG_TTL, timeout=LIMIT)
        blocked = client.session("other", ttl=LONG_TTL)
        granted = []
        waiter = threading.Thread(
            target=lambda: granted.append(blocked.acquire("held", timeout=None))
        )
        waiter.start()
        wait_until(lambda: client.holder("held").waiters == 1, "the waiter is queued")
        seen = []
        stop = threading.Event()

        def work():
            while not stop.is_set():
                # Only this thread takes the lock, so a grant whose response was lost would block
                # it.
                grant = client.acquire("work", ttl=LONG_TTL, timeout=LIMIT)
                seen.append(grant.token)
                grant.release()

        worker = threading.Thread(target=work, daemon=True)
        worker.start()
        wait_until(lambda: len(seen) > 20, "the worker makes progress")
        cluster.kill(cluster.leader())
        before = len(seen)
        wait_until(lambda: len(seen) > before + 20, "the worker makes progress again")
        stop.set()
        worker.join(LIMIT)
        assert seen == sorted(set(seen)), "tokens must be unique and increasing"
        assert not held.lost
        held.release()
        waiter.join(LIMIT)
        assert granted[0].token > held.token


@pytest.mark.parametrize(
    "how",
    ["release", *(pytest.param(how, marks=pytest.mark.suite("slow")) for how in ("block", "aio"))],
)
def test_unacknowledged_release_is_retried(tmp_path, how):
    # The release is retried after the next session renewal.
    settings = {"request_timeout": scaled(3.0), "session_ttl": scaled(12.0)}
    with Cluster(tmp_path, 1, **PATIENT) as cluster:

        async def release():
            async with tenure.aio.connect(cluster.addresses, **settings) as client:
                await client.wait_ready(timeout=LIMIT)
                grant = await client.acquire("k", ttl=LONG_TTL, timeout=LIMIT)
                cluster.kill(0)
                with pytest.raises(tenure.UnavailableError):
                    await grant.release()
                await asyncio.to_thread(freed)

        def freed():
            member = cluster.restart(0)
            wait_until(lambda: member.holder("k") is None, "the lock is free")

        if how == "aio":
            asyncio.run(release())
            return
        with connected(cluster, **settings) as client:
            if how == "block":
                block = contextlib.ExitStack()
                wait_until(lambda: block.enter_context(client.lock("k", ttl=LONG_TTL)))
                unlock = block.close
            else:
                unlock = wait_until(lambda: client.acquire("k", ttl=LONG_TTL)).release
            cluster.kill(0)
            with pytest.raises(tenure.UnavailableError):
                unlock()
            freed()


def test_client_fails_over_from_a_paused_leader(tmp_path):
    with Cluster(tmp_path, **FAILOVER) as cluster, connected(cluster, **FAILOVER) as client:
        leader = cluster.leader()
        with paused(cluster[leader]):
            grant = wait_until(lambda: client.acquire("k", ttl=LONG_TTL, timeout=LIMIT))
        wait_until(
            lambda: cluster[leader].holder("k")["token"] == grant.token,
            "the old leader reports the grant",
        )


def test_request_to_an_unreachable_cluster_fails_as_retriable():
    with tenure.connect(free_address(), request_timeout=0.5) as client:
        with pytest.raises(tenure.UnavailableError) as raised:
            client.try_acquire("k")
        assert raised.value.retriable
        assert client.status()["state"] == "running"


@pytest.mark.suite("unit")
@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"connect": "here"}, "connect: "),
        ({"connect": "10.1.2.3:7001"}, "connect: "),
        ({"connect": "127.0.0.1:7001", "data_dir": "/x"}, "data_dir: "),
        ({"connect": "127.0.0.1:7001", "listen": "127.0.0.1:7002"}, "listen: "),
    ],
)
def test_invalid_client_settings_are_named_in_the_error(settings, named):
    with pytest.raises(tenure.InvalidArgumentError, match=f"^{named}"):
        tenure.Node(**settings)


def test_dead_clients_locks_expire(tmp_path):
    with (
        Cluster(tmp_path, 1, **PATIENT) as cluster,
        connected(cluster) as client,
        client_process(cluster, "holder", session_ttl=scaled(3.0)) as holder,
    ):
        token = acquired(holder, "k", ttl=scaled(3.0))
        holder.kill()
        with client.lock("k", timeout=LIMIT) as grant:
            assert grant.token > token


@pytest.mark.suite("variants")
def test_cpp_client(tmp_path):
    prefix = dev_prefix()
    program = compile_program(
        prefix, ["tests/cpp/client.cpp"], tmp_path / "client", "-std=c++17", compiler="c++"
    )
    with Cluster(tmp_path, **PATIENT) as cluster:
        before = cluster[0].try_acquire("k")
        client = subprocess.Popen(
            [program, ",".join(cluster.addresses), "k"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        wait_until(lambda: cluster[1].holder("k")["waiters"] == 1, "the waiter is queued")
        cluster[0].release(before)
        token = int(client.stdout.readline())
        assert token > before
        assert (cluster[2].holder("k")["node"], cluster[2].holder("k")["token"]) == ("cpp", token)
        client.communicate("\n", timeout=LIMIT)
        assert client.returncode == 0
        wait_until(lambda: cluster[1].holder("k") is None, "the lock is free")


def test_asyncio(tmp_path):
    async def main(addresses):
        async with tenure.aio.connect(addresses, **PATIENT) as client:
            await client.wait_ready(timeout=LIMIT)
            async with client.lock("k") as grant:
                holder = await client.holder("k")
                assert holder.token == grant.token
            grants = await asyncio.gather(*(client.acquire(f"k{i}") for i in range(20)))
            assert len({g.token for g in grants}) == 20

    with Cluster(tmp_path, 1, **PATIENT) as cluster:
        asyncio.run(main(cluster.addresses))


LEAK_CHECK = """
import gc, os, sys, tempfile, time, tenure

limit = float(sys.argv[3])

def open_and_close(number):
    with tenure.connect(sys.argv[1], request_timeout=limit) as client:
        client.acquire('k').release()
    address = sys.argv[2]
    with tempfile.TemporaryDirectory() as root:
        settings = dict(node_id='n0', listen=address, data_dir=root + '/n0')
        with tenure.Node(peers={'n0': address}, request_timeout=limit, **settings) as member:
            member.wait_ready(timeout=limit)

def usage():
    gc.collect()
    return len(os.listdir('/proc/self/fd')), len(os.listdir('/proc/self/task'))

open_and_close(0)
before = usage()
for n in range(5):
    open_and_close(n)
# A thread that was joined stays in /proc until the kernel has removed it.
end = time.monotonic() + limit
while any(now > was for now, was in zip(usage(), before)) and time.monotonic() < end:
    time.sleep(0.01)
now = usage()
print(all(now <= was for now, was in zip(now, before)) or (before, now))
"""


def test_closed_nodes_leak_no_descriptors_or_threads(tmp_path, program):
    with Cluster(tmp_path, 1, **PATIENT) as cluster:
        result = program(
            LEAK_CHECK, cluster.addresses[0], free_address(), str(LIMIT), seconds=4 * LIMIT
        )
    # An empty stderr also shows that nothing wrote to the removed directory.
    assert (result.returncode, result.stdout, result.stderr) == (0, "True\n", "")


def test_newly_bootstrapped_cluster_reports_its_leader(tmp_path):
    for number in range(12):
        address = free_address()
        with (
            tenure.Node(
                node_id="a", data_dir=tmp_path / str(number), listen=address, peers={"a": address}
            ),
            tenure.connect(address, **PATIENT) as client,
        ):
            client.wait_ready(timeout=LIMIT)
            assert [member.leader for member in client.admin.members()] == [True]


def test_waiters_beyond_the_queue_limit_are_rejected(tmp_path):
    # A session has up to 64 slots in a queue, so it fills only a shorter one.
    limit, attempts = 20, 3000

    async def flood(cluster):
        async with tenure.aio.connect(cluster.addresses, **PATIENT) as client:
            await client.wait_ready(timeout=LIMIT)
            waits = [
                asyncio.create_task(client.acquire("k", mode="shared")) for _ in range(attempts)
            ]
            try:
                await wait_until_async(lambda: sum(w.done() for w in waits) >= attempts - limit)
                errors = [type(wait.exception()) for wait in waits if wait.done()]
                assert errors == [tenure.errors.LimitError] * (attempts - limit)
                assert cluster[0].holder("k")["waiters"] == limit
            finally:
                for wait in waits:
                    wait.cancel()
                await asyncio.gather(*waits, return_exceptions=True)
            await client.close(timeout=LIMIT)

    with Cluster(tmp_path, max_waiters_per_key=limit, **PATIENT) as cluster:
        token = acquired(cluster[0], "k", ttl=LONG_TTL)
        asyncio.run(flood(cluster))
        assert cluster[0].holder("k")["token"] == token
        assert acquired(cluster[0], "other") > token
