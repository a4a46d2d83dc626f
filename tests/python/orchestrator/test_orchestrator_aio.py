"""The orchestrator with asyncio."""

from __future__ import annotations

import asyncio
import inspect

import pytest

import tenure
import tenure.aio
from waiting import LIMIT, wait_until_async


def test_asyncio_orchestrator_mirrors_the_blocking_api():
    plain, awaitable = tenure.orchestrator.Orchestrator, tenure.aio.Orchestrator
    for name, member in inspect.getmembers(plain):
        if not name.startswith("_"):
            mirrored = getattr(awaitable, name, None)
            assert mirrored is not None, f"tenure.aio.Orchestrator has no {name}"
            if inspect.isfunction(member):
                assert list(inspect.signature(member).parameters) == list(
                    inspect.signature(mirrored).parameters
                ), name


def run_on_node(scenario, **settings):
    async def main():
        async with tenure.aio.Node(**settings) as node, await node.orchestrator() as orch:
            await asyncio.wait_for(scenario(node, orch), LIMIT)

    asyncio.run(main())


async def wait_for_state(orch, run, state):
    await wait_until_async(lambda: orch._sync.run(run)["state"] == state, f"the state {state}")
    return await orch.run(run)


def test_coroutine_handlers_run_on_the_loop_that_registered_them(tmp_path):
    async def scenario(_node, orch):
        loop, seen, started = asyncio.get_running_loop(), [], asyncio.Event()

        @orch.task("work")
        async def work(task):
            assert asyncio.get_running_loop() is loop
            await task.save_checkpoint(b"half")
            assert await task.pace(1)
            seen.append((task.checkpoint, task.params))

        @orch.task("long")
        async def long(task):
            started.set()
            assert await task.wait_cancelled(LIMIT)
            raise RuntimeError(task.stop_reason)

        @orch.task("plain")
        def plain(task):
            raise ValueError(task.kind)

        assert orch.handlers == ["long", "plain", "work"]
        await orch.schedule("s", "work", scope="singleton")
        await wait_for_state(orch, await orch.run_now("s", params={"n": 1}), "succeeded")
        assert seen == [(b"half", {"n": 1})]
        await orch.schedule("l", "long", scope="singleton")
        run = await orch.run_now("l")
        await started.wait()
        await orch.cancel(run, "by hand")
        await wait_for_state(orch, run, "cancelled")
        await orch.schedule("p", "plain", scope="singleton")
        record = await wait_for_state(orch, await orch.run_now("p"), "failed")
        assert record["reason"] == "plain: ValueError: plain"
        assert [s["definition"]["id"] async for s in orch.schedules()] == ["l", "p", "s"]

    run_on_node(scenario, data_dir=str(tmp_path / "d"), node_id="n1")


@pytest.mark.suite("integration")
def test_coroutines_work_as_precondition_and_topology_callbacks():
    async def scenario(node, orch):
        loop, done = asyncio.get_running_loop(), asyncio.Event()

        @orch.task("work")
        async def work(task):
            assert task.target == "x"
            done.set()

        @orch.add_precondition
        async def precondition(schedule, target):
            assert asyncio.get_running_loop() is loop
            if schedule == "held":
                return "not yet"
            assert target == "x"
            return None

        async def topology(schedule):
            assert asyncio.get_running_loop() is loop
            assert schedule == "e"
            return {"x": [node.node_id], "y": ["elsewhere"]}

        orch.set_topology(topology)
        # With ticks, the target that no worker holds would soon miss one, and spoil the health.
        await orch.schedule("e", "work", scope={"each_target": {}})
        await orch.run_now("e", target="x")
        await done.wait()
        assert (await orch.status())["targets"] == {"e": {"count": 2, "failure": None}}
        assert (await orch.health())["status"] == "healthy"
        await orch.remove("e")
        with pytest.raises(tenure.errors.NotFoundError):
            await orch.history("e")
        await orch.schedule("held", "work", scope="singleton")
        run = await orch.run_now("held")
        await wait_until_async(lambda: orch._sync.run(run)["reason"] == "not yet")
        with pytest.raises(tenure.InvalidArgumentError, match="scope"):
            await orch.schedule("bad", "work", scope="everywhere")

    run_on_node(scenario)


class Query:
    """An awaitable that is no coroutine, as database drivers return."""

    def __init__(self, coroutine):
        self.coroutine = coroutine

    def __await__(self):
        return self.coroutine.__await__()


WRAPPERS = {
    "lambda": lambda function: lambda *arguments: function(*arguments),
    "awaitable": lambda function: lambda *arguments: Query(function(*arguments)),
}


@pytest.mark.parametrize("wrap", WRAPPERS.values(), ids=WRAPPERS)
def test_result_of_any_callback_runs_on_the_loop(wrap):
    async def scenario(node, orch):
        loop, seen = asyncio.get_running_loop(), set()

        def callback(name, result=None):
            async def body(*arguments):
                if name == "handler":
                    await arguments[0].save_checkpoint(b"half")
                assert asyncio.get_running_loop() is loop
                seen.add(name)
                return result

            return wrap(body)

        orch.set_topology(callback("topology", {"x": [node.node_id]}))
        orch.add_precondition(callback("precondition"))
        orch.task("work")(callback("handler"))
        orch.declare("s", "work", scope="each_target", every=1)
        node.on_event(callback("event"))
        grant = await node.acquire("k")
        grant.lost.add_callback(callback("lost"))
        await node.force_release("k")
        expected = {"topology", "precondition", "handler", "event", "lost"}
        await wait_until_async(lambda: seen == expected, "all callbacks")

    run_on_node(scenario)


def test_task_blocks_on_the_thread_that_a_handler_hands_it_to():
    def work(task):
        task.save_checkpoint(b"half")
        assert (task.checkpoint, task.wait_cancelled(0), task.pace()) == (b"half", False, True)

    async def scenario(_node, orch):
        orch.task("work")(lambda task: asyncio.to_thread(work, task))
        orch.declare("s", "work")
        await wait_for_state(orch, await orch.run_now("s"), "succeeded")

    run_on_node(scenario)


def test_handler_whose_loop_is_closed_fails_its_task():
    with tenure.Node() as node, node.orchestrator() as plain:

        async def register():
            orch = tenure.aio.Orchestrator(plain, False)

            @orch.task("work")
            async def work(_task):
                raise AssertionError("the handler ran on a closed loop")

        asyncio.run(register())
        plain.schedule("s", "work", scope="singleton")
        run = plain.run_now("s")

        async def failed():
            return await wait_for_state(tenure.aio.Orchestrator(plain, False), run, "failed")

        assert "Event loop is closed" in asyncio.run(failed())["reason"]


def test_run_that_the_loop_cancels_at_shutdown_is_retried(tmp_path):
    async def serve():
        async with (
            await tenure.aio.Node(data_dir=tmp_path) as node,
            await node.orchestrator() as orch,
        ):
            started = asyncio.Queue()

            @orch.task("work")
            async def work(task):
                started.put_nowait((asyncio.current_task(), task.attempt))
                await asyncio.Event().wait()

            await orch.schedule("s", "work", scope="singleton", lost_retries=1)
            await orch.run_now("s", key="only")
            handler, attempt = await asyncio.wait_for(started.get(), LIMIT)
            handler.cancel()
            await asyncio.wait([handler])
            await orch.get("s")
            return attempt

    assert [asyncio.run(serve()) for _ in range(2)] == [1, 2]
