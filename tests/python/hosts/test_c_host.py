"""The example host in C."""

from __future__ import annotations

import functools
import runpy
from types import SimpleNamespace

import pytest

import tenure
from cluster import free_address
from native import compile_program, run
from paths import ROOT
from shell import COMMAND
from tenure import host_conformance
from waiting import LIMIT, wait_until

EXAMPLE = ROOT / "examples/c/log_store"
Store = runpy.run_path(str(EXAMPLE / "conformance.py"))["Store"]


@pytest.fixture
def store(prefix, tmp_path_factory):
    program = tmp_path_factory.mktemp("build") / "log_store"
    return Store(compile_program(prefix, [str(EXAMPLE / "main.c")], program, "-std=c11"))


def test_successor_has_the_write_of_a_killed_primary(store, service, start, tmp_path):
    servers = {}
    for name in "abc":
        (tmp_path / name).mkdir()
        address = free_address()
        host, port = address.split(":")
        process = start(command=[store.program, service.address, name, tmp_path / name, address])
        servers[name] = SimpleNamespace(host=host, port=int(port), process=process)
    create = ["group", "create", "g1", "--replicas", "a,b,c", "--wait"]
    run([*COMMAND, *create, "--connect", service.address])

    def write_to_primary(key):
        for name, server in servers.items():
            try:
                store.write(server, key, "value")
            except OSError:
                continue
            return name
        return None

    # Only a proven in-sync replica can take over from a server that never returns.
    with tenure.connect(service.address) as node:
        status = functools.partial(node.groups.status, "g1")
        wait_until(lambda: {r["state"] for r in status()["replicas"]} == {"primary", "in_sync"})
        assert status()["persistence"] == "fsync"
    servers.pop(wait_until(lambda: write_to_primary("before"))).process.kill()
    successor = servers[wait_until(lambda: write_to_primary("after"))]
    assert store.read(successor, "before") == "value"


@pytest.mark.suite("slow")
@pytest.mark.parametrize("check", host_conformance.checks(Store(None)), ids=str)
def test_example_conforms(store, check, tmp_path):
    host_conformance.run(store, check, tmp_path, timeout=2 * LIMIT)
