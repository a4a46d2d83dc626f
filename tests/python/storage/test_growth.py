"""A standalone node and a cluster member share one disk format."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import tenure
from cluster import free_address
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

HOLDER = """
import sys, tenure
node = tenure.Node(node_id="a", data_dir=sys.argv[1], session_ttl=3600.0)
grant = node.acquire("kept", ttl=3600.0)
print(grant.token, flush=True)
sys.stdin.read()
"""


def member(root: Path, name: str, address: str, **settings: Any) -> tenure.Node:
    return tenure.Node(node_id=name, data_dir=root / name, listen=address, **settings)


def voters(node: tenure.Node) -> list[str]:
    return sorted(m["name"] for m in node.status()["cluster"]["members"] if m["voter"])


def test_standalone_node_grows_into_a_cluster_with_its_locks_and_tokens(tmp_path, start):
    standalone = start(HOLDER, str(tmp_path / "a"))
    token = int(standalone.line())
    standalone.kill()

    a = free_address()
    with ExitStack() as stack:
        first = stack.enter_context(member(tmp_path, "a", a, peers={"a": a}))
        b, c = (stack.enter_context(member(tmp_path, n, free_address(), seeds=[a])) for n in "bc")
        for node in (b, c):
            wait_until(lambda node=node: voters(node) == ["a", "b", "c"], "three voters")
        # The new members can only reach `a` at the address that it has recorded.
        assert {m["name"]: m["address"] for m in c.status()["cluster"]["members"]}["a"] == a
        first.close()

        c.wait_ready(timeout=LIMIT)
        assert wait_until(lambda: c.holder("kept"), "the remaining quorum responds").token == token
        assert b.try_acquire("kept") is None
        with b.lock("new", timeout=LIMIT) as grant:
            assert grant.token > token

    with pytest.raises(
        tenure.errors.DataForeignError, match="belongs to a cluster with the members"
    ):
        tenure.Node(data_dir=tmp_path / "a")


def test_sole_member_and_standalone_node_alternate_on_one_directory(tmp_path):
    tokens = []
    for listens in (True, False, True, False):
        a = free_address()
        cluster: dict[str, Any] = {"listen": a, "peers": {"a": a}} if listens else {}
        with tenure.Node(node_id="a", data_dir=tmp_path / "a", **cluster) as node:
            node.wait_ready(timeout=LIMIT)
            with node.lock("k", timeout=LIMIT) as grant:
                tokens.append(grant.token)
    assert tokens == sorted(set(tokens))


def test_grown_cluster_requires_join_tokens_if_configured(tmp_path):
    tenure.Node(node_id="a", data_dir=tmp_path / "a").close()
    a = free_address()
    with member(tmp_path, "a", a, peers={"a": a}, join_tokens="required") as first:
        first.wait_ready(timeout=LIMIT)
        # The rejection may arrive before the constructor returns.
        with (
            pytest.raises(tenure.errors.PoisonedError, match="join token"),
            member(tmp_path, "b", free_address(), seeds=[a]) as intruder,
        ):
            intruder.wait_ready(timeout=LIMIT)
        token = first.admin.join_token_create("c", ttl=600)
        with member(tmp_path, "c", free_address(), seeds=[a], join_token=token):
            wait_until(lambda: voters(first) == ["a", "c"], "two voters")
