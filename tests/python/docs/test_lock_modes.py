"""The lock guide's semaphore and read-write lock admit and exclude whom the guide says."""

from __future__ import annotations

import contextlib
from unittest import mock

import pytest

import tenure
from docpages import examples
from waiting import LIMIT

EXPORTS = {"mode": "semaphore", "limit": 3}


@pytest.fixture
def guide(capsys):
    """Runs the guide's program on an in-memory node, and returns its functions."""
    (text,) = examples("lock-modes")
    functions = {}
    with mock.patch("tenure.connect", tenure.Node):
        exec(text, functions)
    assert capsys.readouterr().out == "exporting\nsearching\nrebuilding\n"
    return functions


@pytest.fixture
def admits(node):
    """Returns how many further holders of a key are admitted, up to five."""

    def count(key, **options):
        with contextlib.ExitStack() as stack:
            grants = [node.try_acquire(key, ttl=LIMIT, **options) for _ in range(5)]
            for grant in filter(None, grants):
                stack.callback(grant.release)
            return sum(grant is not None for grant in grants)

    return count


def during(function, node, observe):
    seen = []
    function(node, lambda: seen.append(observe()))
    return seen[0]


def test_export_leaves_room_for_two_more(guide, node, admits):
    assert during(guide["export"], node, lambda: admits("exports", **EXPORTS)) == 2


def test_export_rejects_another_limit(guide, node, admits):
    with pytest.raises(tenure.InvalidArgumentError, match="different limit"):
        guide["export"](node, lambda: admits("exports", mode="semaphore", limit=4))


@pytest.mark.parametrize(("function", "readers"), [("search", 5), ("rebuild", 0)])
def test_only_readers_share_the_index(guide, node, admits, function, readers):
    def observe():
        return admits("index", mode="shared"), admits("index")

    assert during(guide[function], node, observe) == (readers, 0)


def test_fence_would_reject_valid_holders_of_a_semaphore(node):
    with contextlib.ExitStack() as stack:
        locks = [node.lock("exports", ttl=LIMIT, **EXPORTS) for _ in range(3)]
        *older, newest = map(stack.enter_context, locks)
        stored = tenure.admit_epoch(b"", newest.token).record
        for grant in older:
            assert grant.held
            with pytest.raises(tenure.FencedError):
                tenure.admit_epoch(stored, grant.token)
