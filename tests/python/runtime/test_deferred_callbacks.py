"""A callback whose body has not run never counts as a success, whatever hides that from Tenure."""

from __future__ import annotations

import pytest

import tenure
from locktable import Plain, Table
from waiting import LIMIT, wait_until

MESSAGE = "calling it does not run its body"


async def coroutine():
    pass


def generator():
    yield


def lose_a_lock(node, callback):
    grant = node.acquire("k")
    grant.lost.add_callback(callback)
    node.force_release("k")
    assert grant.lost.wait(LIMIT)


def send_an_event(node, callback):
    node.on_event(callback)
    lose_a_lock(node, bool)


def check_a_precondition(node, callback):
    orch = node.orchestrator()
    orch.add_precondition(callback)
    orch.task("work")(print)
    orch.declare("s", "work", every=1)


def list_targets(node, callback):
    orch = node.orchestrator()
    orch.set_topology(callback)
    orch.task("work")(print)
    orch.declare("s", "work", every=1, scope="each_target")


def release_a_run_lock(node, callback):
    service, orch = Plain(Table(), "a"), node.orchestrator()
    service.release = callback
    orch.set_distributed_lock(service)
    orch.task("work")(print)
    orch.declare("s", "work", every=1, max_runtime=5)


def apply_a_batch(node, callback):
    catalog = node.catalog(kinds=["table"], apply=callback)
    with catalog.change(wait=0) as change:
        change.create("table", "t")


@pytest.mark.parametrize("body", [coroutine, generator])
@pytest.mark.parametrize(
    "use",
    [
        lose_a_lock,
        send_an_event,
        check_a_precondition,
        list_targets,
        release_a_run_lock,
        apply_a_batch,
    ],
)
def test_blocking_api_reports_a_callback_that_did_nothing(node, caplog, use, body):
    use(node, lambda *_: body())
    wait_until(lambda: MESSAGE in caplog.text, "the error")


def test_handler_that_returns_a_generator_fails():
    with tenure.orchestrator.Simulation("2026-01-01T00:00:00+00:00") as sim:
        orch = sim.orchestrator()
        orch.task("work")(lambda _: generator())
        orch.declare("s", "work", every=60)
        sim.run(seconds=90)
        assert [MESSAGE in record["reason"] for record in orch.history("s")] == [True]
