"""Starts a Tenure cluster and three database servers, kills the primary, and checks every write."""

from __future__ import annotations

import argparse
import contextlib
import itertools
import logging
import os
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import tenure
from tenure.demo.store import GROUP, call

MEMBERS = ("tenure-1", "tenure-2", "tenure-3")
SERVERS = ("db-1", "db-2", "db-3")
WRITES = 100
"""Number of writes before the failover, and after it."""
TIMEOUT_S = 60.0
POLL_INTERVAL_S = 0.01
RESTART_DELAY_S = 5.0
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class DemoError(Exception):
    """The demo cannot continue."""


def say(text: str = "") -> None:
    """Prints a line at once, even into a pipe."""
    print(text, flush=True)


def free_addresses(count: int) -> list[str]:
    """Returns distinct loopback addresses on which nothing listens."""
    with contextlib.ExitStack() as stack:
        sockets = [
            stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)
        ]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in sockets]


class Deployment:
    """The processes of the members and the servers. Their files are in ``directory``."""

    def __init__(self, directory: Path, exit_dir: str) -> None:
        self._directory = directory
        self._exit_dir = exit_dir
        self.page, *addresses = free_addresses(1 + len(MEMBERS))
        self._members = dict(zip(MEMBERS, addresses, strict=True))
        self.connect = ",".join(addresses)
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def _spawn(self, name: str, *arguments: str) -> None:
        # The user's settings may be meant for a real cluster.
        environment = {k: v for k, v in os.environ.items() if not k.startswith("TENURE_")}
        environment["TENURE_CONNECT"] = self.connect
        command = [sys.executable, "-m", *arguments, f"--set=exit_dir={self._exit_dir}"]
        with (self._directory / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def start(self, name: str) -> None:
        """Starts a member or a server."""
        data = str(self._directory / name)
        if name in SERVERS:
            self._spawn(name, "tenure.demo.store", name, data, "127.0.0.1:0")
            return
        peers = ",".join(f"{peer}={address}" for peer, address in self._members.items())
        page = self.page if name == MEMBERS[0] else "off"
        options = [f"--node-id={name}", f"--data-dir={data}", f"--listen={self._members[name]}"]
        self._spawn(
            name, "tenure", "node", *options, f"--peers={peers}", f"--set=ops_listen={page}"
        )

    def kill(self, *names: str) -> None:
        """Kills processes, as a crash would."""
        for name in names:
            self.processes[name].kill()
        for name in names:
            self.processes.pop(name).wait()

    def exited(self) -> list[str]:
        """Returns the processes that have exited by themselves."""
        return [name for name, process in self.processes.items() if process.poll() is not None]

    def attempts(self, goal: str) -> Iterator[None]:
        """Paces a loop that waits for ``goal``, and fails once the goal is out of reach."""
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            for name in self.exited():
                log = (self._directory / f"{name}.log").read_text(errors="replace")
                raise DemoError(f"{name} has exited:\n{log}")
            yield
            time.sleep(POLL_INTERVAL_S)
        raise DemoError(f"timed out waiting for {goal}")


@contextlib.contextmanager
def deploy() -> Iterator[Deployment]:
    """Starts all processes. At the end, kills them and deletes their files."""
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="tenure-demo-"))
        # A proof of exit needs a local file system, and /tmp may be another kind.
        parent = "/dev/shm" if os.access("/dev/shm", os.W_OK) else directory
        exit_dir = stack.enter_context(
            tempfile.TemporaryDirectory(prefix="tenure-demo-", dir=parent)
        )
        deployment = Deployment(Path(directory), exit_dir)
        try:
            for name in (*MEMBERS, *SERVERS):
                deployment.start(name)
            yield deployment
        finally:
            for number in STOP_SIGNALS:
                signal.signal(number, signal.SIG_IGN)
            deployment.kill(*deployment.processes)


class Client:
    """Writes to the primary, and remembers what was acknowledged."""

    def __init__(self, node: tenure.Node) -> None:
        self._node = node
        self._keys = (f"key-{number}" for number in itertools.count(1))
        self.acknowledged: list[str] = []
        self.primary = ""
        """The server that acknowledged the last write."""
        self._address: str | None = None

    def _find_primary(self) -> str:
        for replica in self._node.groups.status(GROUP)["replicas"]:
            if replica["state"] == "primary":
                self.primary = replica["node"]
                return replica["address"]
        raise OSError("the group has no primary")

    def try_write(self) -> bool:
        """Writes a new key. Returns whether that was acknowledged."""
        key = next(self._keys)
        try:
            self._address = self._address or self._find_primary()
            call(self._address, "set", key, key)
        except (OSError, tenure.Error):
            self._address = None
            return False
        self.acknowledged.append(key)
        return True

    def count_survivors(self) -> int:
        """Returns how many of the acknowledged writes the primary has."""
        address = self._find_primary()
        return sum(call(address, "get", key) == key for key in self.acknowledged)


def write(deployment: Deployment, client: Client, count: int) -> None:
    """Waits until ``count`` more writes have been acknowledged."""
    for _ in range(count):
        for _ in deployment.attempts("a write"):
            if client.try_write():
                break


def wait_in_sync(deployment: Deployment, node: tenure.Node) -> None:
    """Waits until all servers are in sync, and a member would notice the primary's exit."""
    watch_deadline = time.monotonic() + 2.0
    for _ in deployment.attempts("the replicas"):
        with contextlib.suppress(tenure.UnavailableError):
            status = node.groups.status(GROUP)
            states = {replica["state"] for replica in status["replicas"]}
            # Some machines cannot prove an exit. The failover then waits for the lease.
            is_watched = (
                status["exit_detection"] == "immediate" or time.monotonic() > watch_deadline
            )
            if states == {"primary", "in_sync"} and is_watched:
                return


def show_failover(deployment: Deployment, node: tenure.Node, client: Client) -> None:
    """Kills the primary between two series of writes, and reports the result."""
    for _ in deployment.attempts("the servers"):
        # The group can be created once the servers have registered.
        with contextlib.suppress(tenure.NotFoundError, tenure.UnavailableError):
            node.groups.create(GROUP, SERVERS, mode="sync")
            break
    wait_in_sync(deployment, node)
    say(f"Status page: http://{deployment.page}/")
    write(deployment, client, WRITES)
    old = client.primary
    say(f"The primary {old} has acknowledged {WRITES} writes. Killing it with SIGKILL.")

    killed_at = time.monotonic()
    deployment.kill(old)
    write(deployment, client, 1)
    pause = time.monotonic() - killed_at
    say(f"Failover: {client.primary} took over. Writes paused for {pause:.2f} s.")
    write(deployment, client, WRITES - 1)
    survivors, total = client.count_survivors(), len(client.acknowledged)
    say(f"{survivors} of {total} acknowledged writes survived.")
    if survivors != total:
        raise DemoError("acknowledged writes were lost")

    deployment.start(old)
    wait_in_sync(deployment, node)
    say(f"{old} has restarted, and has caught up as a replica.")


def keep_running(deployment: Deployment, client: Client) -> None:
    """Keeps writing, reports each new primary, and restarts the processes that the user kills."""
    program = shlex.quote(str(Path(sys.executable).with_name("tenure")))
    if not Path(sys.executable).with_name("tenure").exists():
        program = f"{shlex.quote(sys.executable)} -m tenure"
    say("\nThe client keeps writing until you press Ctrl-C. In another terminal, try:\n")
    say(f"  export TENURE_CONNECT={deployment.connect}")
    for command in ("status", "switchover", "history"):
        say(f"  {program} group {command} {GROUP}")
    say(f"  kill -9 {deployment.processes[client.primary].pid}   # the primary, {client.primary}")
    members = " ".join(str(deployment.processes[name].pid) for name in MEMBERS[1:])
    say(f"  kill -9 {members}   # Tenure's quorum; writes continue\n")

    restart_at: dict[str, float] = {}
    primary, written_at = client.primary, time.monotonic()
    while True:
        time.sleep(10 * POLL_INTERVAL_S)
        if client.try_write():
            if client.primary != primary:
                pause = time.monotonic() - written_at
                say(f"{client.primary} is the primary. Writes paused for at most {pause:.2f} s.")
            primary, written_at = client.primary, time.monotonic()
        for name in deployment.exited():
            if time.monotonic() > restart_at.setdefault(name, time.monotonic() + RESTART_DELAY_S):
                del restart_at[name]
                deployment.start(name)
                say(f"Restarted {name} as process {deployment.processes[name].pid}.")


def main() -> int:
    """Runs the demo, and returns its exit status."""
    parser = argparse.ArgumentParser(prog="python -m tenure.demo", description=__doc__)
    parser.add_argument("--keep", action="store_true", help="keep running, and suggest commands")
    options = parser.parse_args()
    # The client's warnings about an outage would interrupt the output.
    logging.getLogger("tenure").setLevel(logging.ERROR)
    for number in STOP_SIGNALS:
        signal.signal(number, signal.default_int_handler)

    say(f"Starting a Tenure cluster, and the SQLite servers {', '.join(SERVERS)}.")
    try:
        with deploy() as deployment:
            node = tenure.connect(deployment.connect, config=os.devnull, node_id="demo")
            try:
                client = Client(node)
                show_failover(deployment, node, client)
                if options.keep:
                    keep_running(deployment, client)
            finally:
                # The members may be gone.
                with contextlib.suppress(tenure.Error):
                    node.close(timeout=0.1)
    except KeyboardInterrupt:
        say("\nStopped.")
        return 0 if options.keep else 130
    except (DemoError, OSError, tenure.Error) as error:
        print(f"tenure.demo: {error}", file=sys.stderr)
        return 1
    say("To explore the status page and the `tenure` command, run this again with --keep.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
