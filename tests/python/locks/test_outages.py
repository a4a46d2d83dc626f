"""The outage table of docs/guides/locks.md, with default settings.

Only lower bounds on time are checked here. The deployment simulator checks the upper bounds.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import tenure
import tenure.aio
from native import compile_program
from shell import COMMAND, tenure_command
from tenure.errors import RefusedError
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

CALLS = {
    "try_acquire('k')": 3,
    "lock('k').acquire(blocking=False)": 3,
    "lock('k').acquire(timeout=0.2)": 0.2,
    "acquire('k', timeout=5)": 5,
    "acquire_all(['a', 'b'], timeout=2)": 2,
    "election('e').campaign(timeout=2)": 2,
    "granter('g', timeout=2)": 2,
    "holder('k')": 3,
    "contenders('k')": 3,
    "lock('k').locked()": 3,
    "election('e').leader()": 3,
    "once('job', 1)": 3,
    "wait_ready(timeout=2)": 2,
}
"""Each call, and the seconds after which it fails."""

COMMANDS = ["lock -n k true", "lock -w 0.2 k true", "lock -w 5 k true", "lock k true"]


def call(target, text):
    result = eval(f"target.{text}", {"target": target})

    async def wait():
        return await result

    return asyncio.run(wait()) if inspect.isawaitable(result) else result


def failure(target, text):
    """Returns the error of a call and its duration."""
    start = time.monotonic()
    with pytest.raises(tenure.Error) as raised:
        call(target, text)
    return raised.value, time.monotonic() - start


@pytest.fixture
def cluster(tmp_path):
    with tenure.testing.Cluster(tmp_path, 1) as cluster:
        yield cluster


@contextlib.contextmanager
def clients(cluster):
    """Yields a thread pool, and a client of each API."""
    nodes = [cluster.connect(), call(tenure.aio, f"connect({cluster.address!r})")]
    call(nodes[1], f"wait_ready(timeout={LIMIT})")
    with ThreadPoolExecutor(64) as pool:
        try:
            yield pool, nodes
        finally:
            for node in nodes:
                with contextlib.suppress(tenure.OperationTimeout):
                    call(node, "close(timeout=0.5)")


@pytest.mark.parametrize("fault", ["kill", pytest.param("pause", marks=pytest.mark.suite("slow"))])
def test_outage_is_not_reported_as_busy(cluster, fault):
    with clients(cluster) as (pool, nodes):
        held = [call(node, f"acquire('held/{n}')") for n, node in enumerate(nodes)]
        released = [call(node, f"acquire('released/{n}')") for n, node in enumerate(nodes)]
        getattr(cluster, fault)("n1")
        results = [(text, pool.submit(failure, node, text)) for text in CALLS for node in nodes]
        results += [("release", pool.submit(failure, grant, "release()")) for grant in released]
        results += [("renew", pool.submit(failure, grant, "renew()")) for grant in held]
        waiters = [
            pool.submit(call, node, f"acquire('released/{n}')") for n, node in enumerate(nodes)
        ]

        def status(line):
            return tenure_command(*line.split(), TENURE_CONNECT=cluster.address).returncode

        assert set(pool.map(status, [*COMMANDS, "once j --every 1h -w 1 true"])) == {69}
        for text, result in results:
            error, seconds = result.result(LIMIT)
            expected = tenure.OperationTimeout if "ready" in text else tenure.UnavailableError
            assert type(error) is expected, (text, error)
            assert seconds >= 0.95 * CALLS.get(text, 3), text
        wait_until(lambda: all(grant.lost.is_set() for grant in held))
        (cluster.restart if fault == "kill" else cluster.resume)("n1")
        for waiter in waiters:
            call(waiter.result(LIMIT), "release()")


@pytest.mark.suite("variants")
def test_waiters_queue_again_after_their_sessions_expire(cluster, start):
    with clients(cluster) as (pool, nodes):
        holder = cluster.connect()
        grant = holder.acquire("k")
        waiters = [
            pool.submit(lambda n=node: call(call(n, "acquire('k')"), "release()")) for node in nodes
        ]
        command = start(command=[*COMMAND, "lock", "--connect", cluster.address, "k", "true"])
        wait_until(lambda: len(holder.contenders("k").waiters) == 3)
        cluster.partition("n1")
        with tenure.connect(cluster._network.private["n1"]) as inside:
            wait_until(lambda: grant.lost.is_set() and inside.holder("k") is None)
        cluster.heal()
        for waiter in waiters:
            waiter.result(LIMIT)
        assert command.wait().code == 0


@pytest.mark.suite("variants")
def test_rebuilt_cluster_is_a_permanent_error(cluster, tmp_path):
    with clients(cluster) as (pool, nodes):
        cluster.kill("n1")
        waiters = [pool.submit(failure, node, "acquire('k')") for node in nodes]
        for path in tmp_path.iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        cluster.restart("n1")
        errors = [waiter.result(LIMIT)[0] for waiter in waiters]
        results = [pool.submit(failure, node, text) for text in CALLS for node in nodes]
        for error in errors + [result.result(LIMIT)[0] for result in results]:
            assert isinstance(error, RefusedError), error
            assert "incarnation" in str(error)
            assert not error.retriable


def test_watch_of_a_rejected_client_fails(cluster, tmp_path):
    with cluster.connect().election("e").observe() as watch:
        assert watch.next(timeout=LIMIT) == (None,)
        cluster.kill("n1")
        for path in tmp_path.iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        cluster.restart("n1")
        with pytest.raises(RefusedError, match="incarnation"):
            watch.next(timeout=LIMIT)


@pytest.mark.suite("variants")
def test_command_tells_a_refusal_from_a_busy_lock(cluster):
    for line in COMMANDS[2:]:
        result = tenure_command(
            *line.split(), TENURE_CONNECT=cluster.address, TENURE_CLUSTER_ID="x"
        )
        assert result.returncode == 77, result


def test_command_returns_the_status_of_a_program_that_ends_in_an_outage(cluster, start):
    options = ["--connect", cluster.address, "--ttl", "600", "--set", "session_ttl_ms=600000"]
    job = start(command=[*COMMAND, "lock", *options, "k", "sh", "-c", "echo up; read x; exit 7"])
    job.expect("up")
    cluster.kill("n1")
    job.send("")
    assert job.wait().code == 7


@pytest.mark.suite("variants")
def test_status_waits_for_the_cluster(cluster, start):
    cluster.kill("n1")
    connect = ["--connect", cluster.address]
    waiting = start(command=[*COMMAND, "status", f"--wait={LIMIT}", *connect])
    groups = start(command=[*COMMAND, "group", "status", f"--wait={LIMIT}", *connect])
    assert tenure_command("status", "--wait=4", *connect).returncode == 69
    cluster.restart("n1")
    result = waiting.wait()
    assert (result.code, groups.wait().code) == (0, 0)
    assert "unreachable" not in result.out + result.err


@pytest.mark.suite("slow")
def test_outage_in_c_and_cpp(cluster, start, prefix, tmp_path):
    sources, out = ["tests/cpp/outage.cpp"], tmp_path / "outage"
    program = compile_program(prefix, sources, out, "-std=c++17", compiler="c++")
    process = start(command=[str(program), cluster.address])
    for line, change in (("stop", cluster.kill), ("start", cluster.restart)):
        process.expect(line)
        change("n1")
        process.send("")
    result = process.wait()
    assert result.code == 0, result
