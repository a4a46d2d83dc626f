"""Runs the conformance suite against every engine and every kind of lock service."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import etcdserver
import tenure
from cluster import TIMING, free_address
from locktable import Fenced, Plain, Polled, Table
from nativeservice import NativeService, compiled
from tenure.conformance import BEHAVIOURS, Parties, plugged, run, skip_reason
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("variants")

HERE = Path(__file__).parents[1]
SERVICE_SETTINGS = {"service_poll": 0.02, "request_timeout": LIMIT}


@contextlib.contextmanager
def one_node(**settings):
    """Yields three sessions of one node."""
    with tenure.Node(**settings) as node:
        yield Parties(node.session("a"), node.session("b"), node.session("c"))


def memory(directories):
    return one_node()


def durable(directories):
    return one_node(data_dir=directories.mktemp("durable") / "node", request_timeout=LIMIT)


def close_member(node):
    # The last members to close have no quorum, so they cannot commit their session close.
    with contextlib.suppress(tenure.OperationTimeout):
        node.close(timeout=0.5)


@contextlib.contextmanager
def members(directories):
    """Opens three nodes of one cluster in this process."""
    peers = {name: free_address() for name in ("a", "b", "c")}
    base = directories.mktemp("members")
    settings = {**TIMING, "request_timeout": LIMIT}
    with contextlib.ExitStack() as stack:
        nodes = [
            tenure.Node(node_id=name, data_dir=base / name, listen=address, peers=peers, **settings)
            for name, address in peers.items()
        ]
        for node in nodes:
            stack.callback(close_member, node)
        for node in nodes:
            node.wait_ready(timeout=LIMIT)
        yield Parties(*nodes, ttl=scaled(3.0))


@contextlib.contextmanager
def clients(directories):
    """Opens three clients of a cluster, each seeded with the address of a different member."""
    with members(directories) as cluster, contextlib.ExitStack() as stack:
        opened = []
        for member in cluster.all:
            address = next(m.address for m in member.admin.members() if m.name == member.node_id)
            opened.append(
                stack.enter_context(
                    tenure.connect(
                        address, node_id=f"client-{member.node_id}", request_timeout=LIMIT
                    )
                )
            )
        for client in opened:
            client.wait_ready(timeout=LIMIT)
        yield Parties(*opened, ttl=scaled(3.0))


def plain(directories):
    table = Table()
    return plugged(lambda name: Plain(table, name), **SERVICE_SETTINGS)


def polled(directories):
    table = Table()
    return plugged(lambda name: Polled(table, name), **SERVICE_SETTINGS)


def fenced(directories):
    table = Table()
    return plugged(lambda name: Fenced(table, name), request_timeout=LIMIT)


@contextlib.contextmanager
def native(plugin, opener="plugin_open"):
    """Opens nodes backed by a compiled lock service, through the C API."""
    services = []

    def service(name):
        services.append(NativeService(plugin, name, opener))
        return services[-1]

    with plugged(service, **SERVICE_SETTINGS) as parties:
        yield parties
    for opened in services:
        opened.close()


def c(directories):
    return native(compiled("c", directories))


def cpp(directories):
    return native(compiled("c++", directories))


def distributed(directories):
    """Opens nodes backed by a lock that implements ThemisDB's four-method interface."""
    return native(compiled("c++", directories), "plugin_open_distributed")


@contextlib.contextmanager
def etcd(directories):
    """Opens nodes backed by a real etcd server."""
    with contextlib.ExitStack() as stack:
        address = stack.enter_context(etcdserver.etcd(directories.mktemp("etcd")))
        nodes = [
            stack.enter_context(tenure.Node(etcd=address, node_id=name, request_timeout=LIMIT))
            for name in ("a", "b", "c")
        ]
        caps = tenure.plug.Capabilities(
            fencing=True, renew=True, wait=True, linearizable_reads=True
        )
        yield Parties(*nodes, caps, ttl=scaled(2.0))


PROVIDERS = [memory, durable, members, clients, plain, polled, fenced, c, cpp, distributed, etcd]
IN_PROCESS = {memory, durable, plain, polled, fenced}
WAITS_FOR_TTL = {
    "tokens_increase": {memory, fenced, c},
    "grant_expires": {memory, durable, plain, fenced, clients, c, cpp, distributed},
    "loss_is_reported_once": {memory, plain, fenced, clients},
    "grant_is_renewed_automatically": {memory, fenced},
}
"""Behaviours that wait for a TTL to elapse, and the providers that run them in ``make test``."""


def provider_case(provider):
    suite = "etcd" if provider is etcd else "unit" if provider in IN_PROCESS else "integration"
    return pytest.param(provider, id=provider.__name__, marks=pytest.mark.suite(suite))


def ttl_case(provider, behaviour):
    routine = provider in WAITS_FOR_TTL[behaviour.name]
    suite = "etcd" if provider is etcd else "integration" if routine else "slow"
    name = f"{provider.__name__}-{behaviour.name}"
    return pytest.param(provider, behaviour, id=name, marks=pytest.mark.suite(suite))


def check(parties, behaviour):
    if reason := skip_reason(behaviour, parties):
        pytest.skip(reason)
    run(parties, behaviour)


@pytest.fixture(scope="module", params=[provider_case(provider) for provider in PROVIDERS])
def parties(request, tmp_path_factory):
    with request.param(tmp_path_factory) as parties:
        yield parties


@pytest.mark.parametrize(
    "behaviour", [b for b in BEHAVIOURS if b.name not in WAITS_FOR_TTL], ids=lambda b: b.name
)
def test_behaviour(parties, behaviour):
    check(parties, behaviour)


@pytest.mark.parametrize(
    ("provider", "behaviour"),
    [ttl_case(p, b) for p in PROVIDERS for b in BEHAVIOURS if b.name in WAITS_FOR_TTL],
)
def test_behaviour_that_waits_for_a_ttl(provider, behaviour, tmp_path_factory):
    with provider(tmp_path_factory) as parties:
        check(parties, behaviour)


def run_conformance(factory: str, *arguments: str):
    return subprocess.run(
        [sys.executable, "-X", "dev", "-m", "tenure.conformance", factory, *arguments],
        capture_output=True,
        text=True,
        timeout=4 * LIMIT,
        check=False,
        cwd=HERE,
        env={**os.environ, "PYTHONPATH": str(HERE / "support")},
    )


def test_command_passes_a_conforming_service():
    result = run_conformance("locktable:factory", "--only", "lock")
    assert result.returncode == 0, result.stdout + result.stderr
    assert "ok    held_lock_is_exclusive" in result.stdout
    assert result.stdout.endswith("all checks passed\n")


def test_command_fails_a_broken_service():
    result = run_conformance("locktable:broken", "--only", "held_lock_is_exclusive")
    assert result.returncode == 1, result.stdout + result.stderr
    assert "FAIL  held_lock_is_exclusive" in result.stdout


def test_closed_node_leaks_no_thread():
    table, before = Table(), set(threading.enumerate())
    with plugged(lambda name: Fenced(table, name)) as parties:
        parties.a.acquire("k").release()
    # A thread stays listed briefly after its function returns.
    wait_until(lambda: "tenure-plug" not in {t.name for t in set(threading.enumerate()) - before})
