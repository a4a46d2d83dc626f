"""Injects random faults into a replica group and its cluster: ``make test-all PARTS=elections``.

Each round injects a few faults and then repairs them. The group must recover without an operator,
with equal logs. No gates may overlap, and no failover may lose more than its event says.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import random
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(TESTS / "rigs"), str(TESTS / "support")]

from model_group import ModelGroup, poll  # noqa: E402
from model_host import GROUP, Switches, in_background  # noqa: E402

import tenure  # noqa: E402
from waiting import LIMIT  # noqa: E402

FEATURES = {"keep_alive": True, "reports_link": True}


class Nemesis:
    """Each fault is a method that takes the name of a server."""

    def __init__(self, group: ModelGroup, seed: int) -> None:
        self.group = group
        self.random = random.Random(seed)
        self.counts: Counter[str] = Counter()
        self.paused: set[str] = set()
        self.closing: set[str] = set()
        self.commands: list[threading.Thread] = []
        status = group.status()
        self.mode = status["mode"]
        self.delays = [0, 0.1, 1, 2.1, 3, 5, 2 * status["failure_timeout_ms"] / 1000]

    def tell(self, name: str, *request: object) -> None:
        """Sends a request, unless an earlier fault keeps the server from receiving it."""
        if name not in self.paused:
            with contextlib.suppress(ConnectionError):
                self.group[name].call(*request)

    def operate(self, command, to: str | None) -> None:
        """Starts an operator's command, which the faults may cause to fail."""

        def run() -> None:
            errors = tenure.errors
            with contextlib.suppress(
                errors.BusyError,
                errors.CancelledError,
                errors.OperationTimeout,
                errors.StateError,
                errors.UnavailableError,
            ):
                command(GROUP, to, timeout=3)

        self.commands.append(in_background(run))

    def kill(self, name: str) -> None:
        self.group.kill(name)

    def restart(self, name: str) -> None:
        self.group.start(name, **FEATURES)
        self.paused.discard(name)
        self.closing.discard(name)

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
        self.tell(name, "switch", {"cut_from": list(self.group.names)})
        self.cut_from_cluster(name)

    def cut_from_cluster(self, name: str) -> None:
        for proxy in self.group.proxies[name]:
            proxy.is_stalled = True

    def cut_links(self, name: str) -> None:
        self.tell(name, "switch", {"cut_from": self.random.sample(self.group.names, 2)})
        self.random.choice(self.group.proxies[name]).is_stalled = True

    def block_port(self, name: str) -> None:
        self.tell(name, "switch", {"cut_from": list(self.group.names), "cut_from_clients": True})

    def fail_member(self, _name: str) -> None:
        member = self.random.choice(self.group.cluster.members)
        if self.random.random() < 0.5:
            member.kill()
        else:
            member.signal(signal.SIGSTOP)

    def pause_cluster(self, _name: str) -> None:
        for member in self.group.cluster:
            member.signal(signal.SIGSTOP)

    def switchover(self, name: str) -> None:
        self.operate(self.group.operator.groups.switchover, name)

    def failover(self, _name: str) -> None:
        self.operate(self.group.operator.groups.failover, None)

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
        for proxy in self.group.proxies[name]:
            if proxy.is_stalled:
                # The connections have lost data, which TCP would not allow.
                proxy.disconnect()
                proxy.is_stalled = False

    def inject(self) -> None:
        faults = [
            self.kill,
            self.restart,
            self.close,
            self.pause,
            self.isolate,
            self.cut_from_cluster,
            self.cut_links,
            self.block_port,
            self.fail_member,
            self.pause_cluster,
            self.switchover,
            self.failover,
            self.lag,
            self.fail_storage,
            self.report_unhealthy,
            self.fail_promotion,
            self.reconnect,
        ]
        may_roll_back = True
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
            time.sleep(delay)

    def repair(self) -> None:
        group = self.group
        for index, member in enumerate(group.cluster):
            member.signal(signal.SIGCONT)
            if not member.alive:
                group.cluster.restart(index, wait=False)
        for name in group.names:
            self.reconnect(name)
            self.tell(name, "switch", dataclasses.asdict(Switches(**FEATURES)))
            self.tell(name, "report_healthy")
        while self.closing:
            group[self.closing.pop()].program.process.wait(LIMIT)
        while self.commands:
            self.commands.pop().join()

        def is_healthy() -> bool:
            for name in group.names:
                if not group[name].alive:
                    code = group[name].program.process.returncode
                    assert code in (0, -signal.SIGKILL), f"{name} exited with status {code}"
                    self.restart(name)
            return not group.problems()

        poll(is_healthy, "the group has recovered")
        group.wait_for_writes(10)
        group.wait_in_sync(group.names)


def run(group: ModelGroup, mode: str, seconds: float, seed: int) -> None:
    group.form(mode)
    group.switch(group.names, **FEATURES)
    nemesis = Nemesis(group, seed)
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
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


def main() -> None:
    modes = ["sync", "async"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=10, help="duration for each mode")
    parser.add_argument("--modes", nargs="+", choices=modes, default=modes)
    parser.add_argument("--replicas", type=int, choices=[3, 4, 5], default=3)
    parser.add_argument(
        "--failsafe", action="store_true", help="set failsafe_listen; partitions spare its links"
    )
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    options = parser.parse_args()
    for mode in options.modes:
        root = Path(tempfile.mkdtemp(prefix="tenure-elections-"))
        print(f"{mode}: seed {options.seed}; a failed run leaves its logs in {root}", flush=True)
        names = "abcde"[: options.replicas]
        with ModelGroup(root, names, members=3, proxied=True, failsafe=options.failsafe) as group:
            try:
                run(group, mode, 60 * options.minutes, options.seed)
            except Exception:
                print(group.describe(), file=sys.stderr)
                raise
        shutil.rmtree(root)


if __name__ == "__main__":
    main()
