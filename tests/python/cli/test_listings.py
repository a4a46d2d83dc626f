"""Listings that are longer than a page."""

from __future__ import annotations

import json
import subprocess

import pytest

from shell import COMMAND, tenure_command
from waiting import LIMIT

pytestmark = pytest.mark.suite("integration")

KEYS = [f"k{number:05}" for number in range(9_000)]


@pytest.fixture
def filled(member):
    node, address = member
    with node.session("holder", ttl=600) as session:
        grants = [
            session.acquire_all(KEYS[at : at + 250], ttl=600) for at in range(0, len(KEYS), 250)
        ]
        yield session, ["--connect", address, "--set", f"request_timeout_ms={LIMIT * 1000:.0f}"]
        session.release_all()
        del grants


def test_every_lock_is_listed_once(filled):
    _, at = filled
    heading, *lines = tenure_command("locks", "list", *at).stdout.splitlines()
    assert heading.split()[:3] == ["KEY", "HOLDER", "TOKEN"]
    assert [line.split()[:2] for line in lines] == [[key, "holder"] for key in KEYS]
    assert {line.index("exclusive") for line in lines} == {heading.index("MODE")}
    lines = tenure_command("locks", "list", "--json", "--limit=5000", *at).stdout.splitlines()
    assert [json.loads(line)["key"] for line in lines] == KEYS[:5000]


def test_locks_are_read_only_as_fast_as_they_are_printed(filled):
    """A listing that held all locks in memory would have read the last one before it printed."""
    session, at = filled
    with subprocess.Popen([*COMMAND, "locks", "list", *at], stdout=subprocess.PIPE) as listing:
        assert listing.stdout.readline().startswith(b"KEY")
        session.release(KEYS[-1])
        assert listing.stdout.readlines()[-1].split()[0].decode() == KEYS[-2]
