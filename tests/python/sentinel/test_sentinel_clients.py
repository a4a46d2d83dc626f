"""Unmodified Sentinel clients with real Redis servers. Stock Sentinel is the control.

Each client's recovery time is recorded as a property of the test, which ``--junitxml`` saves.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest
from kvgate import TARGET
from redis_group import GROUP, MANAGERS, MODULE, NAMES, Manager, RedisGroup, call, wait_for

import native

pytestmark = pytest.mark.suite("redis")

NODE = TARGET / "tools/node"
NODE_CLIENTS = ("ioredis", "ioredis+detector", "node-redis")
PROGRAMS = {
    **{client: [NODE / "bin/node", "writer.cjs", client] for client in NODE_CLIENTS},
    "python": [sys.executable, "writer.py"],
    "worker": [sys.executable, "-m", "celery", "--app=writer", "worker", "--pool=solo"],
}
CLIENTS = frozenset({"redis-py", "Celery", *NODE_CLIENTS})
# Under either manager, these wait on their connection to a frozen primary until it resumes.
WITHOUT_TIMEOUT = frozenset({"ioredis"})


@pytest.fixture
def group(manager, tmp_path):
    native.built(MODULE, "redis-module")
    native.built(NODE / "clients", "test-all PARTS=redis")
    with RedisGroup(tmp_path, manager) as group:
        yield group


@contextlib.contextmanager
def running_clients(group):
    sentinels = ",".join(group.sentinels)
    env = {**os.environ, "GROUP": GROUP, "SENTINELS": sentinels}
    env["NODE_PATH"] = str(NODE / "clients/node_modules")
    directory = Path(__file__).with_name("clients")
    with contextlib.ExitStack() as stack:
        for name, command in PROGRAMS.items():
            with (group.directory / f"{name}.log").open("wb") as log:
                process = subprocess.Popen(command, cwd=directory, env=env, stdout=log, stderr=log)
            stack.callback(stack.enter_context(process).kill)
        yield


def wait_for_writes(group, candidates, clients=CLIENTS):
    """Waits until every client writes to a primary among ``candidates``. Returns when each did."""
    first_seen, written_at = {}, {}

    def poll():
        for server in candidates:
            if group.info(server)["role"] == "master":
                for key, count in zip(clients, group.call(server, "MGET", *clients), strict=True):
                    if first_seen.setdefault((server, key), count) != count:
                        written_at.setdefault(key, time.monotonic())
        return written_at.keys() == clients

    with contextlib.suppress(TimeoutError):
        wait_for(poll, "writes")
    assert written_at.keys() == clients
    return written_at


@pytest.mark.parametrize("manager", [Manager.TENURE, Manager.SENTINEL])
@pytest.mark.parametrize("fault", ["switchover", "crash", "freeze"])
def test_clients_follow_the_primary(group, fault, request):
    with running_clients(group):
        wait_for_writes(group, NAMES)
        primary = group.wait_converged()
        others, clients, start = group.others(primary), CLIENTS, time.monotonic()
        with contextlib.ExitStack() as stack:
            if fault == "switchover":
                group.switch_over(others[0])
            elif fault == "crash":
                group.kill(primary)
            else:
                stack.enter_context(group.paused(primary))
                clients -= WITHOUT_TIMEOUT
            for client, written_at in wait_for_writes(group, others, clients).items():
                request.node.user_properties.append((client, round(written_at - start, 1)))
        wait_for_writes(group, others)


@pytest.mark.parametrize("manager", [Manager.TENURE])
def test_clients_connect_and_write_without_a_quorum(group):
    wait_for(lambda: group.status()["failsafe"] == "armed", "failsafe")
    group.kill(*MANAGERS[:2])
    survivor = group.sentinels[2]
    wait_for(lambda: "tenure_stale:1" in call(survivor, "INFO"), "the outage to show")
    with running_clients(group):
        wait_for_writes(group, NAMES)


@pytest.mark.parametrize("manager", [Manager.TENURE])
def test_clients_survive_the_loss_of_their_sentinel_with_the_primary(group):
    with running_clients(group):
        wait_for_writes(group, NAMES)
        primary = group.wait_converged()
        group.kill(primary, f"{primary}-manager")
        wait_for_writes(group, group.others(primary))
