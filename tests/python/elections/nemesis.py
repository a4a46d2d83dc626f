"""Injects random faults into a replica group and its cluster: ``make test-all PARTS=elections``.

Each round injects a few faults and then repairs them. The group must recover without an operator,
with equal logs. No gates may overlap, and no failover may lose more than its event says.

The seed selects the mode, failsafe, where the members run, and the faults. It does not repeat the
timing of the processes.
"""

from __future__ import annotations

import contextlib
import dataclasses
import random
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(TESTS / "rigs"), str(TESTS / "support")]

from deployment import DATA_PORT, FAILSAFE_PORT, RAFT_PORT, SPARE, Deployment  # noqa: E402
from failsafe_group import LEASE_TTL, let_pass, settle  # noqa: E402
from model_group import poll  # noqa: E402
from model_host import GROUP, Switches, in_background  # noqa: E402

import tenure  # noqa: E402
from netns import Network  # noqa: E402
from sweep import sweep  # noqa: E402
from waiting import LIMIT, wait_until  # noqa: E402

FEATURES = {"keep_alive": True, "reports_link": True}
ROUNDS = 4
COMMAND_ERRORS = (
    tenure.errors.BusyError,
    tenure.errors.CancelledError,
    tenure.errors.InvalidArgumentError,  # The server has just left the group.
    tenure.errors.OperationTimeout,
    tenure.errors.StateError,
    tenure.errors.UnavailableError,
)
"""How faults can make an operator's command fail."""


class Nemesis:
    """Each fault is a method that takes the name of a server."""

    def __init__(self, group: Deployment, seed: int) -> None:
        self.group = group
        self.operator = group.operator
        self.random = random.Random(seed)
        self.counts: Counter[str] = Counter()
        self.paused: set[str] = set()
        self.closing: set[str] = set()
        self.commands: list[threading.Thread] = []
        self.join_token: tuple[str, str] | None = None
        """The name and the token of the next spare member."""
        status = group.status()
        self.mode = status["mode"]
        self.delays = [0, 0.1, 1, 2.1, 3, 5, 2 * status["failure_timeout_ms"] / 1000]

    def tell(self, name: str, *request: object) -> None:
        """Sends a request, unless an earlier fault keeps the server from receiving it."""
        if name not in self.paused:
            with contextlib.suppress(ConnectionError):
                self.group[name].call(*request)

    def operate(
        self, command: Callable[..., object], *arguments: object, **options: object
    ) -> None:
        """Starts an operator's command."""

        def run() -> None:
            with contextlib.suppress(*COMMAND_ERRORS):
                command(*arguments, **options)

        self.commands.append(in_background(run))

    def cut(self, left: Sequence[str], right: Sequence[str], port: int | None = None) -> None:
        self.group.network.block(left, right, port)
        self.group.network.block(right, left, port)

    def kill(self, name: str) -> None:
        self.group.kill(name)

    def restart(self, name: str) -> None:
        self.group.start(name, **FEATURES)
        self.paused.discard(name)
        self.closing.discard(name)

    def restart_all(self, _name: str) -> None:
        self.group.start(self.group.names, **FEATURES)
        self.paused.clear()
        self.closing.clear()

    def restart_each_primary(self, _name: str) -> None:
        for _ in range(3):
            self.restart(self.group.admitted[-1].server)
            let_pass(self.random.choice([0.1, 0.5]))

    def close(self, name: str) -> None:
        handle = self.random.choice(["replica", "node"])
        if self.group[name].alive:
            self.closing.add(name)
            with contextlib.suppress(BrokenPipeError):
                self.group[name].program.send(handle)

    def pause(self, name: str) -> None:
        self.paused.add(name)
        self.group[name].program.signal(signal.SIGSTOP)

    def isolate(self, name: str) -> None:
        self.cut([name], self.group.machines)

    def cut_from_cluster(self, name: str) -> None:
        self.cut([name], self.group.machines, RAFT_PORT)

    def cut_links(self, name: str) -> None:
        self.cut([name], self.random.sample(self.group.machines, 2))

    def cut_one_way(self, name: str) -> None:
        sides = [[name], self.random.sample(self.group.machines, 2)]
        self.group.network.block(*self.random.sample(sides, 2), None)

    def cut_replication(self, name: str) -> None:
        self.cut([name], self.random.sample(self.group.names, 2), DATA_PORT)

    def cut_promises(self, name: str) -> None:
        sides = [[name], self.random.sample(self.group.names, 2)]
        self.group.network.block(*self.random.sample(sides, 2), FAILSAFE_PORT)

    def block_port(self, name: str) -> None:
        self.tell(name, "switch", {"cut_from": list(self.group.names), "cut_from_clients": True})

    def fail_member(self, _name: str) -> None:
        index, is_killed = self.random.randrange(3), self.random.random() < 0.5
        if self.group.cluster.members:
            self.group.cluster[index].signal(signal.SIGKILL if is_killed else signal.SIGSTOP)
        elif is_killed:
            self.kill(self.group.members[index])
        else:
            self.pause(self.group.members[index])

    def outage(self, _name: str) -> None:
        """Takes the cluster's quorum, and leaves the servers running."""
        number = self.random.choice([None, signal.SIGKILL, signal.SIGSTOP])
        if number is None or not self.group.cluster.members:
            self.cut([*self.group.members, SPARE], self.group.machines, RAFT_PORT)
        else:
            for member in self.group.cluster:
                member.signal(number)

    def transfer_leadership(self, _name: str) -> None:
        self.operate(self.operator.admin.transfer_leader, self.random.choice(self.group.members))

    def change_members(self, _name: str) -> None:
        """Adds a fourth member, or removes it."""
        if self.group.spare is not None:
            self.operate(self.operator.admin.remove_member, self.group.spare.name)
        else:
            self.group.start_spare(*self.join_token)
            self.join_token = None

    def change_replicas(self, name: str) -> None:
        """Removes a replica, and perhaps adds it again."""
        groups, returns = self.operator.groups, self.random.random() < 0.5

        def change() -> None:
            groups.wait(groups.remove(GROUP, name), timeout=5)
            if returns:
                groups.add(GROUP, name)

        self.operate(change)

    def evacuate(self, name: str) -> None:
        self.operate(self.operator.servers.evacuate, name)

    def pause_group(self, _name: str) -> None:
        self.operate(self.operator.groups.pause, GROUP)

    def change_lease(self, _name: str) -> None:
        self.operate(self.operator.groups.alter, GROUP, lease_ttl=self.random.choice([1, 3]))

    def switchover(self, name: str) -> None:
        self.operate(self.operator.groups.switchover, GROUP, name, timeout=3)

    def failover(self, _name: str) -> None:
        self.operate(self.operator.groups.failover, GROUP, None, timeout=3)

    def lag(self, name: str) -> None:
        self.tell(name, "switch", {"lag": self.random.choice([0.3, 2, 6])})

    def fail_storage(self, name: str) -> None:
        point = self.random.choice(["disk", "write"])
        self.tell(name, "switch", {point: self.random.choice(["hang", "error"])})

    def report_unhealthy(self, name: str) -> None:
        self.tell(name, "report_unhealthy", "an injected fault")

    def fail_promotion(self, name: str) -> None:
        point = self.random.choice(["promote", "after_promote"])
        self.tell(name, "switch", {point: self.random.choice(["exit", "error", 3])})
        self.switchover(name)

    def roll_back_disk(self, name: str) -> None:
        self.kill(name)
        length = len(self.group[name].log())
        self.group[name].truncate(max(0, length - self.random.choice([1, 3, 50, length])))
        self.restart(name)

    def reconnect(self, name: str) -> None:
        self.group[name].program.signal(signal.SIGCONT)
        self.paused.discard(name)
        self.tell(name, "switch", {"cut_from": [], "cut_from_clients": False})
        self.group.network.filter(name, {})

    def rely_on_promises(self) -> None:
        """Starts an outage, which the primary must survive."""
        primary = settle(self.group).primary
        fault = self.random.choice([self.outage, self.cut_from_cluster])
        print(f"  {fault.__name__} {primary}, until the lease has expired", flush=True)
        fault(primary)
        let_pass(1.5 * LEASE_TTL)
        self.group.wait_for_writes(3)
        self.counts["failsafe in use"] += 1

    def inject(self) -> None:
        if self.join_token is None:
            name = f"x{self.counts.total()}"
            self.join_token = name, wait_until(lambda: self.operator.admin.join_token_create(name))
        may_roll_back = True
        if self.group.failsafe and self.random.random() < 0.5:
            self.rely_on_promises()
            may_roll_back = self.mode == "sync"
        faults = [
            self.kill,
            self.restart,
            self.restart_all,
            self.restart_each_primary,
            self.close,
            self.pause,
            self.isolate,
            self.cut_from_cluster,
            self.cut_links,
            self.cut_one_way,
            self.cut_replication,
            self.cut_promises,
            self.block_port,
            self.fail_member,
            self.outage,
            self.transfer_leadership,
            *[self.change_members, self.change_replicas] * 2,
            self.evacuate,
            self.pause_group,
            self.change_lease,
            self.switchover,
            self.failover,
            self.lag,
            self.fail_storage,
            self.report_unhealthy,
            self.fail_promotion,
            self.reconnect,
        ]
        for _ in range(self.random.randint(2, 5)):
            fault = self.random.choice([*faults, self.roll_back_disk] if may_roll_back else faults)
            # A group tolerates one damaged disk, and an async group only while it is healthy.
            if fault == self.roll_back_disk or self.mode == "async":
                may_roll_back = False
            name = self.random.choice(self.group.names)
            if self.random.random() < 0.4:
                name = self.group.admitted[-1].server
            delay = self.random.choice(self.delays)
            print(f"  {fault.__name__} {name}, then {delay:g} s", flush=True)
            fault(name)
            self.counts[fault.__name__] += 1
            let_pass(delay)

    def undo_commands(self) -> None:
        """Restores the membership and the settings. Faults never need a command."""
        status = self.operator.groups.status(GROUP)
        if status["paused"]:
            self.operator.groups.resume(GROUP)
        if status["lease_ttl_ms"] != 1000 * LEASE_TTL:
            self.operator.groups.alter(GROUP, lease_ttl=LEASE_TTL)
        for server in self.operator.servers.list():
            if server["state"] != "active":
                self.operator.servers.restore(server["name"])
        for member in self.operator.admin.members():
            if member.name not in self.group.members:
                self.operator.admin.remove_member(member.name)
        for name in set(self.group.names) - {row["node"] for row in status["replicas"]}:
            self.operator.groups.add(GROUP, name)

    def repair(self) -> None:
        group = self.group
        group.network.heal()
        group.kill_spare()
        for member in group.cluster:
            member.signal(signal.SIGCONT)
        for name in group.names:
            self.reconnect(name)
            self.tell(name, "switch", dataclasses.asdict(Switches(**FEATURES)))
            self.tell(name, "report_healthy")
        while self.closing:
            group[self.closing.pop()].program.process.wait(LIMIT)
        while self.commands:
            self.commands.pop().join()

        def is_healthy() -> bool:
            for index, member in enumerate(group.cluster):
                if not member.alive:
                    member.reap()
                    assert member.process.returncode == -signal.SIGKILL, f"{member.name} exited"
                    group.cluster.restart(index, wait=False)
            for name in group.names:
                if not group[name].alive:
                    code = group[name].program.process.returncode
                    assert code in (0, -signal.SIGKILL), f"{name} exited with status {code}"
                    self.restart(name)
            try:
                self.undo_commands()
            except COMMAND_ERRORS:
                return False
            status = group.status()
            settled = [row for row in status["replicas"] if row["state"] in ("primary", "in_sync")]
            return len(settled) == len(group.names) and not status["problems"]

        poll(is_healthy, "the group has recovered")
        group.wait_for_writes(10)
        group.wait_in_sync(group.names)


def run_rounds(group: Deployment, mode: str, seed: int) -> None:
    group.form(mode)
    group.switch(group.names, **FEATURES)
    nemesis = Nemesis(group, seed)
    for _ in range(ROUNDS):
        group.wait_for_writes(3)
        nemesis.inject()
        start = time.monotonic()
        nemesis.repair()
        print(f"healthy after {time.monotonic() - start:.1f} s", flush=True)
        group.quiesce()
        group.check()
        if mode == "sync":
            assert not group.lost(), "a sync group lost acknowledged writes"
    failovers = [event for event in group.promotions() if event["kind"] == "failover"]
    unbounded = [event for event in failovers if event["max_loss_ms"] is None]
    print(
        f"{mode}: passed; {len(failovers)} failovers ({len(unbounded)} without a bound) lost "
        f"{len(group.lost())} of {len(group.acknowledged())} writes; faults: {dict(nemesis.counts)}"
    )


def run(seed: int, root: Path) -> None:
    # Any twelve consecutive seeds cover each combination of the first three choices.
    mode = "sync" if seed % 4 < 2 else "async"
    options = {"embedded": seed % 2 == 1, "failsafe": seed % 3 != 0}
    names = "abcde" if seed % 5 == 0 else "abc"
    print(f"seed {seed}: {mode}, {len(names)} servers, {options}", flush=True)
    with contextlib.closing(Network()) as network:
        if reason := network.cannot_filter:
            print(f"SKIPPED the random faults of a replica group: {reason}")
            sys.exit(0)
        with Deployment(root, network, names, **options) as group:
            try:
                run_rounds(group, mode, seed)
            except Exception:
                print(group.describe(), file=sys.stderr)
                raise


if __name__ == "__main__":
    sys.exit(sweep(run, __doc__))
