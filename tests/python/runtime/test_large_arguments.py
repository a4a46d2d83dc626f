"""An argument is read only up to its limit."""

from __future__ import annotations

import asyncio
import itertools

import pytest

import tenure
import tenure.aio
from shell import tenure_command
from waiting import LIMIT

pytestmark = pytest.mark.suite("integration")


def acquire_all_async(_, keys):
    async def acquire():
        async with tenure.aio.Node() as node:
            await node.acquire_all(keys)

    asyncio.run(acquire())


def schedule(node, tasks="t", **fields):
    node.orchestrator().schedule("s", tasks, **fields)


CALLS = [
    ("keys", 256, lambda node, items: node.acquire_all(items)),
    ("keys", 256, acquire_all_async),
    ("tasks", 64, schedule),
    ("after", 64, lambda node, items: schedule(node, {"kind": "t", "after": items})),
    ("windows", 64, lambda node, items: schedule(node, windows=items)),
    ("blackouts", 64, lambda node, items: schedule(node, blackouts=items)),
    ("replicas", 16, lambda node, items: node.groups.create("g", items)),
    ("nodes", 1024, lambda node, items: node.servers.decommission(items)),
    ("decommission", 4096, lambda node, items: node.shards().plan(decommission=items)),
    ("kinds", 64, lambda node, items: node.catalog(position=None, kinds=items, apply=print)),
    ("addresses", 256, lambda _, items: tenure.connect(items)),
    ("seeds", 256, lambda _, items: tenure.Node(seeds=items)),
]


@pytest.mark.parametrize(("argument", "limit", "call"), CALLS, ids=[row[0] for row in CALLS])
def test_iterable_is_read_up_to_its_limit(node, argument, limit, call):
    numbers = iter(range(100_000))
    with pytest.raises(tenure.InvalidArgumentError, match=f"^{argument}: .* limit of {limit}$"):
        call(node, (f"n{number}" for number in numbers))
    assert next(numbers) == limit + 1


def test_iterable_at_its_limit_is_read_whole(node):
    keys = itertools.islice(map(str, itertools.count()), 256)
    with node.acquire_all(keys, timeout=LIMIT) as grants:
        assert len(grants) == 256


def test_large_json_is_not_parsed(node):
    with pytest.raises(tenure.InvalidArgumentError, match="bytes of JSON exceeds the limit"):
        schedule(node, attributes={"a": "x" * (5 << 20)})


def test_cron_expression_of_a_job_has_the_limit_of_a_schedule():
    tenure.due(cron="1," * 507 + "10 * * * *")
    with pytest.raises(tenure.InvalidArgumentError, match="cron: 1025 bytes exceeds"):
        tenure.due(cron="1," * 508 + "1 * * * *")


def test_more_peers_than_a_cluster_can_have_are_rejected(tmp_path):
    peers = ",".join(f"m{n}=127.0.0.1:0" for n in range(257))
    member = ("--node-id=m0", "--listen=127.0.0.1:0", "--data-dir", tmp_path / "m0")
    result = tenure_command("node", *member, "--peers", peers, "--set=ops_listen=off")
    assert "peers: 257 items exceeds the limit of 256" in result.stderr
