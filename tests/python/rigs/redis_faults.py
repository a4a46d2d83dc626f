"""Faults for a `RedisGroup`, and a workload that counts lost writes and detects split brain."""

from __future__ import annotations

import contextlib
import itertools
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import redis
from history import Write, lost, two_primaries_s
from redis_discovery import Discovery
from redis_group import (
    APPEND_ONLY,
    FAILURE_TIMEOUT_MS,
    GROUP,
    NAMES,
    SNAPSHOTS,
    TIMEOUT_S,
    Manager,
    RedisGroup,
    connect,
    parse_info,
    wait_for,
)
from typing_extensions import Self

KEY = "writes"
WRITE_INTERVAL_S = 0.01
RETRY_INTERVAL_S = 0.05
# All six clients that follow the primary write to the same server.
FOLLOWER_INTERVAL_S = 0.025
# How soon such a client notices that the primary has changed, or retries after an error.
REACTION_S = 0.005
# The number of acknowledged writes that counts as progress.
BATCH = 20
# Long enough for a careless switchover to complete, and below the lag limit.
LAG_S = 2.0
SLOW_COMMAND_S = 7
DEBUG_COMMANDS = ("--enable-debug-command", "yes")


@dataclass(frozen=True)
class Outcome:
    acknowledged: int
    lost: int
    confirmed: int
    confirmed_lost: int
    two_primaries_s: float
    downtime_s: float


def downtime_s(kept: Sequence[Write], start: float) -> float:
    """Returns the longest time after ``start`` without the acknowledgement of a lasting write."""
    times = sorted(write.acknowledged for write in kept if write.acknowledged > start)
    return max(later - earlier for earlier, later in itertools.pairwise([start, *times]))


class Workload:
    """Two clients per server, one of which follows each write with WAIT 1.

    Each client stays with its server, like an application that has not noticed a failover, and
    writes at most 100 times a second while that server claims to be a primary. This finds any
    split brain, but overstates what real clients lose, so comparisons use `FollowingWorkload`.
    """

    def __init__(self, group: RedisGroup) -> None:
        self.group = group
        # Other threads read this list while the clients append to it.
        self.writes: list[Write] = []
        # Sentinel has no epochs. Each promotion changes the replication ID, so the time at which
        # an ID is first seen serves as one.
        self._epochs: dict[str, int] = {}
        self._stopped = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=(name, waits), daemon=True)
            for name in NAMES
            for waits in (False, True)
        ]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        for thread in self._threads:
            thread.join()

    def _run(self, name: str, waits: bool) -> None:
        while not self._stopped.wait(RETRY_INTERVAL_S):
            with contextlib.suppress(redis.RedisError), connect(self.group.address(name)) as client:
                while not self._is_primary(client) and not self._stopped.is_set():
                    time.sleep(RETRY_INTERVAL_S)
                while not self._stopped.wait(WRITE_INTERVAL_S):
                    if name not in self.group.unreachable:
                        self._write(client, name, waits, client.read_response)

    @staticmethod
    def _is_primary(client: redis.Connection) -> bool:
        client.send_command("ROLE")
        return client.read_response()[0] == "master"

    def _write(
        self, client: redis.Connection, name: str, waits: bool, read: Callable[[], Any]
    ) -> None:
        value, sent = uuid.uuid4().hex, time.monotonic()
        commands = [("MULTI",), ("SADD", KEY, value), ("INFO", "replication"), ("EXEC",)]
        client.send_packed_command(client.pack_commands(commands))
        *_, (added, info) = [read() for _ in commands]
        if added != 1:
            raise redis.ResponseError(added)
        epoch = self._epochs.setdefault(parse_info(info)["master_replid"], time.monotonic_ns())
        write = Write(name, epoch, value, sent, time.monotonic())
        self.writes.append(write)
        if waits:
            client.send_command("WAIT", 1, 500)
            write.is_confirmed = read() >= 1

    def wait_progress(self, servers: Sequence[str] = NAMES, confirmed: bool = True) -> None:
        """Waits until these servers have acknowledged more writes, by default with WAIT 1."""
        start = len(self.writes)

        def count() -> int:
            recent = self.writes[start:]
            return sum(w.server in servers and (w.is_confirmed or not confirmed) for w in recent)

        wait_for(lambda: count() >= BATCH, f"writes on {' or '.join(servers)}")


class FollowingWorkload(Workload):
    """Two clients on each server's machine, which write to the primary that the Sentinels announce.

    A client leaves the old primary at once, even during a request. In a partition, it reaches only
    the server and the Sentinel on its own side.
    """

    def __init__(self, group: RedisGroup) -> None:
        super().__init__(group)
        self._discoveries = {name: Discovery(group, name, self._stopped) for name in NAMES}
        for discovery in self._discoveries.values():
            self._threads += discovery.threads

    def _run(self, name: str, waits: bool) -> None:
        discovery = self._discoveries[name]
        while not self._stopped.wait(REACTION_S):
            if primary := discovery.primary:
                with contextlib.suppress(redis.RedisError):
                    self._write_while_primary(discovery, primary, waits)

    def _write_while_primary(self, discovery: Discovery, primary: str, waits: bool) -> None:
        def is_current() -> bool:
            return discovery.primary == primary and not self._stopped.is_set()

        def read() -> Any:
            while not client.can_read(REACTION_S):
                if not is_current():
                    raise redis.ConnectionError("the primary has changed")
            return client.read_response()

        with connect(self.group.address(primary)) as client:
            while is_current():
                if discovery.reaches(primary) and primary not in self.group.unreachable:
                    self._write(client, primary, waits, read)
                time.sleep(FOLLOWER_INTERVAL_S)


def _outlast_failover(load: Workload, primary: str, seconds: float) -> None:
    end = time.monotonic() + seconds
    load.wait_progress(load.group.others(primary))
    time.sleep(max(0.0, end - time.monotonic()))


# A fault takes the workload, the current primary and the minimum duration of an outage.
Fault = Callable[[Workload, str, float], None]


def partition(load: Workload, primary: str, seconds: float) -> None:
    with load.group.partitioned(primary):
        _outlast_failover(load, primary, seconds)


def pause(load: Workload, primary: str, seconds: float) -> None:
    with load.group.paused(primary):
        _outlast_failover(load, primary, seconds)


def _switch_over(group: RedisGroup, primary: str) -> None:
    """Moves the primary without losing a write. A bare SENTINEL FAILOVER treats it as failed."""
    replicas = group.others(primary)
    if group.manager is Manager.TENURE:
        group.switch_over(replicas[0])
        return

    def wait_for_replicas() -> None:
        end = int(group.info(primary)["master_repl_offset"])
        wait_for(
            lambda: all(int(group.info(name)["slave_repl_offset"]) >= end for name in replicas),
            "the replicas to catch up",
            REACTION_S,
        )

    def promoted() -> str | None:
        return next((name for name in replicas if group.info(name)["role"] == "master"), None)

    # The first wait keeps the replicas' lag out of the pause.
    wait_for_replicas()
    if int(group.info(primary, "server").get("valkey_version", "0").partition(".")[0]) >= 9:
        request = ("SENTINEL", "FAILOVER", GROUP, "COORDINATED")
        wait_for(lambda: group.call(group.managers[0], *request), "a switchover")
        return
    group.call(primary, "CLIENT", "PAUSE", int(TIMEOUT_S * 1000), "WRITE")
    wait_for_replicas()
    group.switch_over(replicas[0])
    successor = wait_for(promoted, "a promotion", REACTION_S)
    group.call(primary, "REPLICAOF", *group.network.public[successor].split(":"))
    group.call(primary, "CLIENT", "UNPAUSE")


def switchover(load: Workload, primary: str, _: float) -> None:
    _switch_over(load.group, primary)
    load.wait_progress(load.group.others(primary))


def lagging_switchover(load: Workload, primary: str, _: float) -> None:
    # Both replicas lag, because Sentinel chooses the successor itself.
    replicas = load.group.others(primary)
    with ThreadPoolExecutor() as pool:
        with load.group.lagging(replicas, primary):
            load.wait_progress(confirmed=False)
            request = pool.submit(_switch_over, load.group, primary)
            time.sleep(LAG_S)
        request.result()
    load.wait_progress(replicas)


def empty_restart(load: Workload, primary: str, _: float) -> None:
    load.group.kill(primary)
    load.group.wipe(primary)
    load.group.start(primary)


def crash_with_lagging_replica(load: Workload, primary: str, _: float) -> None:
    # The first replica lags, because it would win an election that ignored the positions.
    replicas = load.group.others(primary)
    with load.group.lagging(replicas[:1], primary):
        load.wait_progress()
        load.group.kill(primary)
        load.wait_progress(replicas)


def crash(load: Workload, primary: str, _: float) -> None:
    load.group.kill(primary)


def manager_outage(load: Workload, primary: str, seconds: float) -> None:
    with load.group.managers_down():
        time.sleep(max(seconds, 2 * FAILURE_TIMEOUT_MS / 1000))
        load.wait_progress([primary])


def manager_outage_and_replica_crash(load: Workload, primary: str, seconds: float) -> None:
    with load.group.managers_down():
        load.group.kill(load.group.others(primary)[0])
        time.sleep(seconds)


def disk_failure(load: Workload, primary: str, _: float) -> None:
    load.group.fail_disk(primary)
    load.wait_progress(load.group.others(primary))
    load.group.kill(primary)


def port_unreachable(load: Workload, primary: str, seconds: float) -> None:
    with load.group.port_blocked(primary):
        _outlast_failover(load, primary, seconds)


def _start_everything(group: RedisGroup) -> None:
    group.start_managers()
    for name in NAMES:
        group.start(name)


def clean_restart(load: Workload, primary: str, _: float) -> None:
    load.group.stop(*load.group.others(primary), primary, *load.group.managers)
    _start_everything(load.group)


def power_cycle(load: Workload, _primary: str, _: float) -> None:
    load.group.kill(*NAMES, *load.group.managers)
    _start_everything(load.group)


def restart_while_replica_down(load: Workload, primary: str, _: float) -> None:
    group = load.group
    group.stop(group.others(primary)[-1])
    for stop in (group.stop, group.kill):
        load.wait_progress()
        current = group.wait_converged()
        stop(current)
        group.start(current)


def slow_command(load: Workload, primary: str, _: float) -> None:
    # A primary that was deposed meanwhile closes the connection.
    with contextlib.suppress(redis.ConnectionError):
        load.group.call(primary, "DEBUG", "SLEEP", SLOW_COMMAND_S)


def never_promote(load: Workload, primary: str, _: float) -> None:
    # The first replica would win an election among equals.
    group = load.group
    barred, successor = group.others(primary)
    # After a full sync, Redis can take a second to start streaming, although the link is up.
    group.write("SET", "streaming", 1)
    group.call(barred, "CONFIG", "SET", "replica-priority", 0)
    if group.manager is Manager.TENURE:
        wait_for(lambda: group.replica_status(barred)["priority"] == 0, "the priority")
    group.kill(primary)
    load.wait_progress([successor])


@dataclass(frozen=True)
class Scenario:
    """A fault, and the configuration of the `RedisGroup` that it is injected into.

    ``timeout_ms`` is both Sentinel's ``down-after-milliseconds`` and Tenure's ``failure_timeout``.
    """

    fault: Fault
    options: Sequence[str] = ()
    failsafe: bool = True
    proves_exits: bool = True
    timeout_ms: int = FAILURE_TIMEOUT_MS

    def run(self, manager: Manager, seconds: float) -> Outcome:
        with tempfile.TemporaryDirectory(prefix="tenure-redis-") as directory:
            settings = {"failsafe": self.failsafe, "proves_exits": self.proves_exits}
            settings["timeout_ms"] = self.timeout_ms
            with RedisGroup(Path(directory), manager, *self.options, **settings) as group:
                return measure(group, self.fault, seconds, FollowingWorkload)


FAILOVERS = {
    "primary partitioned": Scenario(partition, failsafe=False),
    "primary paused": Scenario(pause),
    "planned switchover": Scenario(switchover),
    "switchover to a lagging replica": Scenario(lagging_switchover),
    "primary restarts empty": Scenario(empty_restart),
    "replica lags, primary dies": Scenario(crash_with_lagging_replica),
}
SCENARIOS = FAILOVERS | {
    "primary dies": Scenario(crash),
    "primary's machine is lost": Scenario(crash, proves_exits=False),
    "primary dies, a replica has priority 0": Scenario(never_promote),
    "all managers down": Scenario(manager_outage),
    "all managers and a replica down": Scenario(manager_outage_and_replica_crash),
    "primary's disk fails": Scenario(disk_failure, SNAPSHOTS),
    "primary's port unreachable": Scenario(port_unreachable),
    "clean restart of everything, AOF": Scenario(clean_restart, APPEND_ONLY),
    "crash of everything, AOF": Scenario(power_cycle, APPEND_ONLY),
    "power failure of everything, AOF": Scenario(power_cycle, APPEND_ONLY, proves_exits=False),
    "crash of everything, default snapshots": Scenario(power_cycle, SNAPSHOTS),
    "primary restarts while a replica is down, AOF": Scenario(
        restart_while_replica_down, APPEND_ONLY
    ),
    f"command of {SLOW_COMMAND_S} s": Scenario(slow_command, DEBUG_COMMANDS),
    f"command of {SLOW_COMMAND_S} s, timeouts of 30 s": Scenario(
        slow_command, DEBUG_COMMANDS, timeout_ms=30_000
    ),
}


def measure(
    group: RedisGroup, fault: Fault, seconds: float = 0.0, workload: type[Workload] = Workload
) -> Outcome:
    """Injects a fault under load, waits for recovery, and reads every acknowledged write back."""
    with workload(group) as load:
        load.wait_progress()
        primary, start = group.wait_converged(), time.monotonic()
        fault(load, primary, seconds)
        group.wait_converged()
        load.wait_progress()
    kept = wait_for(lambda: set(group.call(group.wait_converged(), "SMEMBERS", KEY)), "the data")
    missing = lost(load.writes, kept)
    return Outcome(
        acknowledged=len(load.writes),
        lost=len(missing),
        confirmed=sum(write.is_confirmed for write in load.writes),
        confirmed_lost=sum(write.is_confirmed for write in missing),
        two_primaries_s=two_primaries_s(load.writes),
        downtime_s=downtime_s([write for write in load.writes if write.key in kept], start),
    )


def compare(
    scenarios: dict[str, Scenario], managers: Sequence[Manager], seconds: float
) -> Iterator[tuple[str, dict[Manager, Outcome]]]:
    """Yields the name of each fault with its outcomes. The managers are measured concurrently."""
    with ProcessPoolExecutor(len(managers)) as pool:
        runs = {
            fault: {m: pool.submit(scenario.run, m, seconds) for m in managers}
            for fault, scenario in scenarios.items()
        }
        try:
            for fault, outcomes in runs.items():
                yield fault, {manager: run.result() for manager, run in outcomes.items()}
        finally:
            pool.shutdown(cancel_futures=True)
