"""Every call that is waiting for the cluster ends when its node closes."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

import tenure
import tenure.aio
from cluster import PATIENT, Cluster, paused
from waiting import LIMIT

pytestmark = pytest.mark.suite("integration")

CALLS = {
    "release": lambda node, grant: grant.release(),
    "try_acquire": lambda node, grant: node.try_acquire("free"),
    "acquire": lambda node, grant: node.acquire("other"),
    "acquire with a timeout": lambda node, grant: node.acquire("timed", timeout=LIMIT),
    "acquire_all": lambda node, grant: node.acquire_all(["a", "b"]),
    "acquire_all at once": lambda node, grant: node.acquire_all(["c", "d"], timeout=0),
    "holder": lambda node, grant: node.holder("held"),
    "revoke": lambda node, grant: node.revoke("absent"),
    "once": lambda node, grant: node.once("job", 1),
}


def open_client(cluster):
    return tenure.aio.connect(cluster.addresses, **PATIENT)


def open_member(cluster):
    """Replaces the last member with one in this process."""
    name, address = cluster.names[-1], cluster.addresses[-1]
    cluster[-1].shutdown()
    settings = {**cluster.settings, **PATIENT, "data_dir": str(cluster.root / name)}
    return tenure.aio.Node(node_id=name, listen=address, **settings)


@pytest.mark.parametrize("open_node", [open_client, open_member])
def test_close_ends_the_calls_that_the_cluster_has_not_answered(tmp_path, open_node):
    async def close_during_calls(cluster):
        node = await open_node(cluster)
        await node.wait_ready(timeout=LIMIT)
        grant = await node.acquire("held", timeout=LIMIT)
        with paused(*(member for member in cluster if member.alive)):
            calls = {asyncio.ensure_future(call(node, grant)): name for name, call in CALLS.items()}
            # Let the requests be sent. The close itself waits for a while too.
            await asyncio.wait(calls, timeout=0.2)
            with contextlib.suppress(TimeoutError):
                await node.close(timeout=0.2)
            ended, hung = await asyncio.wait(calls, timeout=LIMIT)
        assert [calls[task] for task in hung] == []
        for task in ended:
            assert isinstance(task.exception(), tenure.Error | None), calls[task]

    with Cluster(tmp_path) as cluster:
        asyncio.run(close_during_calls(cluster))
