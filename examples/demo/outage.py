"""Failsafe: a primary keeps serving without Tenure, for as long as all of its replicas answer."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import redis
from elected import GROUP, LEASE_TTL_MS, NAMES
from kvgate import Server, start_all, wait_until
from ledger import Ledger
from output import Checks, echo

import tenure

TTL_S = LEASE_TTL_MS / 1000
OUTAGE_S = 2 * TTL_S


@dataclass
class Result(Checks):
    """Write counts while Tenure is down and the replicas answer."""

    acknowledged: int = 0
    rejected: int = 0


def write(client: redis.Redis) -> bool:
    """Returns whether the server acknowledges a write."""
    try:
        client.incr("counter")
    except redis.ResponseError:
        return False
    return True


class Outage:
    """Runs the scenarios on three servers that are clients of a separate Tenure cluster."""

    def __init__(self, directory: Path, *, failsafe: bool = True) -> None:
        self.failsafe = failsafe
        self.ledger = Ledger(directory / "tenure")
        settings = [f"connect={','.join(self.ledger.addresses)}"]
        if failsafe:
            settings.append("failsafe_listen=127.0.0.1:0")
        self.servers = [
            Server(
                directory / name,
                name,
                [f"node_id={name}", *settings],
                replica_group=GROUP,
                # By default a write waits for a closed gate, which would hide a short closure.
                shards_wait_ms="0",
            )
            for name in NAMES
        ]
        self.primary, *self.replicas = self.servers
        self.result = Result()

    @contextlib.contextmanager
    def serving(self) -> Iterator[redis.Redis]:
        """Starts the cluster and the group, and yields a client of the primary."""
        with self.ledger, contextlib.ExitStack() as cleanup:
            for server in self.servers:
                cleanup.callback(server.kill)
            start_all(self.servers)
            self.create_group()
            client = cleanup.enter_context(self.primary.client())
            wait_until(lambda: write(client), 60, "the first write")
            yield client

    def run(self) -> Result:
        with self.serving() as client:
            echo(f"    {self.primary.name} is the primary, and failsafe is armed.")
            echo()
            echo("  1. Outage: all three Tenure members are killed (SIGKILL).")
            self.kill_members(client)
            echo()
            echo(
                "  2. Isolation: the primary also loses contact with its replicas. They are "
                "stopped (SIGSTOP), which the primary cannot tell from a partition."
            )
            self.isolate_primary(client)
        return self.result

    def create_group(self) -> None:
        with tenure.connect(self.ledger.addresses, request_timeout=30.0) as operator:
            operator.wait_ready(timeout=60)
            wait_until(lambda: len(operator.servers.list()) == len(NAMES), 60, "the servers")
            # An asynchronous write waits for no replica, so only the gate can stop it.
            operator.groups.create(GROUP, NAMES, primary=self.primary.name, mode="async")
            state = "armed" if self.failsafe else "off"
            wait_until(lambda: operator.groups.status(GROUP)["failsafe"] == state, 60, "failsafe")

    def kill_members(self, client: redis.Redis) -> None:
        for name in list(self.ledger.processes):
            self.ledger.kill(name)
        end = time.monotonic() + OUTAGE_S
        while time.monotonic() < end:
            if write(client):
                self.result.acknowledged += 1
            else:
                self.result.rejected += 1
        echo(
            f"    In the next {OUTAGE_S:.0f} s, {self.primary.name} acknowledged "
            f"{self.result.acknowledged} writes and rejected {self.result.rejected}. Its "
            f"{TTL_S:.0f} s lease from Tenure has expired, but both replicas keep promising not to "
            "elect another primary."
        )
        self.result.expect(self.result.rejected == 0, "writes continued without Tenure")

    def isolate_primary(self, client: redis.Redis) -> None:
        for replica in self.replicas:
            replica.freeze()
        isolated = last_write = time.monotonic()
        rejected = 0
        while (sent := time.monotonic()) < isolated + TTL_S + 0.5:
            if write(client):
                last_write = sent
            else:
                rejected += 1
        echo(
            f"    {self.primary.name} acknowledged writes for another "
            f"{(last_write - isolated) * 1000:.0f} ms, and then rejected {rejected}."
        )
        self.result.expect(
            rejected > 0 and last_write < isolated + TTL_S,
            f"{self.primary.name} stopped by itself within the {TTL_S:.0f} s that a promise lasts",
        )
