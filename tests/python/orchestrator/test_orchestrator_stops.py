"""Drains and closes while handlers are running."""

from __future__ import annotations

import asyncio
import threading

import pytest

import tenure
import tenure.aio
from waiting import LIMIT, wait_until, wait_until_async

TOKEN = "0123456789abcdef"


def start_dump(orch, **fields):
    """Starts a run that ignores the stop signal. Returns it, and the event that ends it."""
    started, may_end = threading.Event(), threading.Event()

    @orch.task("dump")
    def dump(_task):
        started.set()
        may_end.wait(LIMIT)

    orch.schedule("dump", "dump", scope="singleton", **fields)
    run = orch.run_now("dump")
    assert started.wait(LIMIT)
    return run, may_end


@pytest.mark.parametrize("lock_only", [False, True])
def test_drain_names_the_running_job_and_starts_no_other(tmp_path, lock_only):
    token_file = tmp_path / "token"
    token_file.touch(0o600)
    token_file.write_text(TOKEN)
    with tenure.Node(ops_token_file=token_file) as node:

        def drain(method, timeout=0):
            headers = {"Authorization": f"Bearer {TOKEN}"}
            return node.ops(f"/health/drain?timeout={timeout}", method, headers)

        orch = node.orchestrator(lock_only=lock_only)
        run, may_end = start_dump(orch)
        response = drain("POST")
        assert response.status == 503
        assert f"job dump: run {run} is still running" in response.body
        later = orch.run_now("dump")
        may_end.set()
        assert drain("POST", int(LIMIT)).status == 200
        assert [orch.run(number)["state"] for number in (run, later)] == ["succeeded", "due"]
        drain("DELETE")
        wait_until(lambda: orch.run(later)["state"] == "succeeded", "the run after the drain")


def test_node_drains_itself_and_says_what_remains():
    with tenure.Node() as node:
        orch = node.orchestrator()
        run, may_end = start_dump(orch)
        with pytest.raises(tenure.OperationTimeout, match=f"job dump: run {run} is still running"):
            node.drain(timeout=0)
        later = orch.run_now("dump")
        may_end.set()
        node.drain(timeout=LIMIT)
        assert [orch.run(number)["state"] for number in (run, later)] == ["succeeded", "due"]


@pytest.mark.parametrize("wait", ["wait_cancelled", "pace"])
async def test_more_waiting_coroutines_than_threads_do_not_delay_a_close(wait):
    started, stopped = [], []
    async with tenure.aio.Node() as node:
        orch = await node.orchestrator()

        @orch.task
        async def idle(task):
            started.append(task.run)
            await (task.pace(1 << 30) if wait == "pace" else task.wait_cancelled(10 * LIMIT))
            stopped.append(task.stop_reason)

        for number in range(70):
            await orch.schedule(
                f"s{number}", "idle", scope="singleton", throttle={"bytes_per_s": 1}
            )
            await orch.run_now(f"s{number}")
        await wait_until_async(lambda: len(started) == 70, "the handlers")
        await asyncio.wait_for(orch.close(timeout=LIMIT), LIMIT)
    assert stopped == ["closing"] * 70


def test_close_outlasts_the_grace_period_and_records_the_result():
    with tenure.Node() as node:
        orch = node.orchestrator()
        run, may_end = start_dump(orch, grace=0.01)
        threading.Timer(0.3, may_end.set).start()
        orch.close(timeout=LIMIT)
        assert node.orchestrator().run(run)["state"] == "succeeded"


def test_node_closes_but_reports_the_handler_that_remains():
    node = tenure.Node()
    run, may_end = start_dump(node.orchestrator())
    with pytest.raises(tenure.OperationTimeout, match=f"job dump: run {run} is still running"):
        node.close(timeout=0.2)
    may_end.set()
    assert node.closed


@pytest.mark.parametrize("method", ["close", "drain"])
def test_handler_cannot_wait_for_its_node(method):
    with tenure.Node() as node:
        orch = node.orchestrator()
        orch.task("quit")(lambda _task: getattr(node, method)(timeout=10 * LIMIT))
        orch.schedule("quit", "quit", scope="singleton")
        run = orch.run_now("quit")
        wait_until(lambda: "WouldDeadlockError" in orch.run(run)["reason"], "the error")


def hang(seen):
    async def handler(task):
        seen.append("started")
        try:
            await asyncio.sleep(10 * LIMIT)
        finally:
            seen.append(task.stop_reason)

    return handler


@pytest.mark.parametrize(
    "fields", [{"grace": 0.5}, pytest.param({}, marks=pytest.mark.suite("slow"))]
)
def test_coroutine_is_signaled_and_then_cancelled_at_its_time_limit(fields):
    seen = []
    with tenure.Node() as node, node.orchestrator() as orch:
        orch.task("poll")(hang(seen))
        # The limit of a whole attempt could expire before the handler is called.
        orch.schedule("poll", {"kind": "poll", "max_runtime": 0.1}, scope="singleton", **fields)
        orch.run_now("poll")
        wait_until(lambda: seen == ["started", "timed_out"], "the cancellation")


async def test_coroutine_on_the_applications_loop_is_cancelled_by_a_close():
    seen = []
    async with tenure.aio.Node() as node:
        orch = await node.orchestrator()
        orch.task("poll")(hang(seen))
        await orch.schedule("poll", "poll", scope="singleton")
        await orch.run_now("poll")
        await wait_until_async(lambda: seen, "the handler")
        # A slow machine may not finish the cancellation in time.
        await asyncio.gather(orch.close(timeout=1), return_exceptions=True)
        await wait_until_async(lambda: len(seen) == 2, "the cancellation")


def test_lock_only_node_whose_peer_runs_every_tick_has_no_problem():
    with tenure.Node() as node, node.session("peer") as peer, peer.lock("job"):
        orch = node.orchestrator(lock_only=True)
        orch.task("job")(lambda _task: None)
        orch.schedule("job", "job", scope="singleton")
        for _ in range(3):
            run = orch.run_now("job")
            wait_until(lambda run=run: orch.run(run)["state"] == "skipped", "the skip")
        assert orch.status()["problems"] == {}
