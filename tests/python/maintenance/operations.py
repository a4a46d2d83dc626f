"""Performs each routine operation beside long work: ``make test-all PARTS=maintenance``.

Three database servers are members of a cluster with TLS and default settings, and a fourth member
is dedicated. Each operation follows its page in docs/operations, and must succeed. No admitted
write may fail, no job may be stopped or omitted, no lock may be lost, and there may be no failover.

The seed selects the mode and the order of the operations. The pauses are only printed; the
simulator asserts them.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import random
import shutil
import signal
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path

sys.path += [str(Path(__file__).parents[1] / name) for name in ("support", "rigs")]

from model_host import GROUP, Connection, in_background, read_log

import tenure
from cluster import free_address
from programs import Program
from sweep import sweep
from waiting import LIMIT, wait_until

SERVERS = ("a", "b", "c")
TENURE = str(Path(sys.executable).with_name("tenure"))
TOKEN = "0123456789abcdef"
LONG_WRITE = 12.0
"""Longer than ``failure_timeout``."""
JOB = 35.0
"""Longer than the default ``grace_ms``."""
JOB_PERIOD = 60
JOBS = 3
TIMEOUT = 300
"""Longer than any write or job."""
ACL = "* * read lock revoke schedule admin\n* tenure/group/* serve\n"


class Deployment:
    def __init__(self, directory: Path, rng: random.Random) -> None:
        self.directory, self.rng = directory, rng
        self.listen = {name: free_address() for name in "abcde"}
        self.ports = {name: free_address() for name in SERVERS}
        self.ops = {name: free_address() for name in SERVERS}
        self.failsafe = {name: free_address() for name in SERVERS}
        self.programs: dict[str, Program] = {}
        self.events = directory / "events"
        self.events.touch()
        (directory / "token").touch(0o600)
        (directory / "token").write_text(TOKEN)

    def command(self, *arguments: object) -> list[str]:
        connect = ",".join(self.listen[name] for name in SERVERS)
        config = self.directory / "certs/admin.conf"
        return [TENURE, "--config", str(config), "--connect", connect, *map(str, arguments)]

    def run(self, command: list[str]) -> str:
        done = subprocess.run(
            command, cwd=self.directory, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    def tenure(self, *arguments: object) -> str:
        return self.run(self.command(*arguments))

    def tls(self, name: str) -> dict[str, str]:
        files = {"tls_ca": "ca.pem", "tls_cert": f"{name}.pem", "tls_key": f"{name}.key"}
        return {key: str(self.directory / "certs" / file) for key, file in files.items()}

    def start(self, name: str, join_token: str | None = None) -> None:
        settings = {
            "node_id": name,
            "data_dir": str(self.directory / name),
            "listen": self.listen[name],
            **self.tls(name),
        }
        if join_token is None:
            settings["peers"] = ",".join(f"{peer}={self.listen[peer]}" for peer in "abcd")
        else:
            settings |= {"seeds": self.listen["a"], "join_token": join_token}
        if name not in SERVERS:
            options = [f"--set={key}={value}" for key, value in settings.items()]
            self.programs[name] = Program([TENURE, "node", "--set=ops_listen=off", *options])
            return
        settings |= {
            "ops_listen": self.ops[name],
            "ops_token_file": str(self.directory / "token"),
            "failsafe_listen": self.failsafe[name],
        }
        log = self.directory / f"{name}.records"
        log.touch()
        config = {
            "settings": settings,
            "log": str(log),
            "events": str(self.events),
            "output": str(self.directory / f"{name}.log"),
            "address": self.ports[name],
            "group": GROUP,
            "switches": {"reports_link": True},
            "options": {},
        }
        server = str(Path(__file__).with_name("server.py"))
        self.programs[name] = Program([sys.executable, server, json.dumps(config)])

    def stop(self, name: str) -> None:
        program = self.programs[name]
        if name in SERVERS:
            program.send("stop")
        else:
            program.signal(signal.SIGTERM)
        result = program.wait(TIMEOUT)
        assert result.code == 0, f"{name}: {result.err}"

    def restart(self, name: str) -> None:
        self.stop(name)
        self.start(name)
        if name in SERVERS:
            self.programs[name].expect("started")

    def group(self) -> dict:
        return json.loads(self.tenure("--json", "group", "status", GROUP))

    def members(self) -> list[dict]:
        """Returns the members, even if some are unreachable."""
        command = self.command("--json", "member", "list")
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        return [json.loads(line) for line in done.stdout.splitlines()]

    def await_health(self) -> None:
        def is_healthy() -> bool:
            time.sleep(1)
            members, group = self.members(), self.group()
            return (
                members != []
                and all(m["state"] == "healthy" and m["role"] != "learner" for m in members)
                and not group["problems"]
                and group["failsafe"] == "armed"
            )

        wait_until(is_healthy, "a healthy cluster and group", TIMEOUT)

    def server(self) -> str:
        """Chooses a server, with a bias towards the primary."""
        return self.rng.choice([self.group()["primary"], self.rng.choice(SERVERS)])

    def request_drain(self, name: str, method: str) -> None:
        url = f"http://{self.ops[name]}/health/drain?timeout={TIMEOUT}"
        headers = {"Authorization": f"Bearer {TOKEN}"}
        request = urllib.request.Request(url, method=method, headers=headers)
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request).close()

    def job_events(self, kind: str, server: str | None = None) -> list[str]:
        events = map(json.loads, self.events.read_text().splitlines())
        return [event[-1] for event in events if event[1] == kind and server in (None, event[0])]


def switchover(deployment: Deployment) -> None:
    deployment.tenure("group", "switchover", GROUP, "--timeout", TIMEOUT)


def evacuation(deployment: Deployment) -> None:
    name = deployment.group()["primary"]
    deployment.tenure("server", "evacuate", name, "--timeout", TIMEOUT)
    deployment.tenure("server", "restore", name)


def roll(deployment: Deployment) -> None:
    """The restart command has no drain of its own. It asks this process to restart the server."""
    requests = deployment.directory / "restart"
    requests.mkdir()
    restart = f"touch {requests}/$0; while [ -e {requests}/$0 ]; do sleep 0.1; done"
    arguments = ("server", "roll", "--settle", 1, "--", "sh", "-c", restart, "{node}")
    program = deployment.programs["roll"] = Program(deployment.command(*arguments))
    while program.process.poll() is None:
        for request in requests.iterdir():
            deployment.restart(request.name)
            request.unlink()
        time.sleep(0.1)
    result = program.wait()
    assert result.code == 0, result.err


def drain_and_undrain(deployment: Deployment) -> None:
    name = deployment.server()
    deployment.request_drain(name, "POST")
    time.sleep(JOB_PERIOD / JOBS)
    assert set(deployment.job_events("started", name)) == set(
        deployment.job_events("finished", name)
    )
    deployment.request_drain(name, "DELETE")


def server_restart(deployment: Deployment) -> None:
    name = deployment.server()
    deployment.request_drain(name, "POST")
    deployment.restart(name)


def member_restart(deployment: Deployment) -> None:
    deployment.tenure("member", "transfer-leadership", "d")
    deployment.restart("d")


def member_addition_and_removal(deployment: Deployment) -> None:
    join(deployment, "e")
    deployment.stop("e")
    deployment.tenure("member", "remove", "e")


def member_replacement(deployment: Deployment) -> None:
    deployment.stop("d")
    deployment.tenure("member", "remove", "d")
    shutil.rmtree(deployment.directory / "d")
    join(deployment, "d")


def join(deployment: Deployment, name: str) -> None:
    deployment.start(name, deployment.tenure("member", "join-token", name).strip())
    wait_until(lambda: name in [member["name"] for member in deployment.members()], name)
    deployment.await_health()


def replica_removal_and_addition(deployment: Deployment) -> None:
    name = deployment.server()
    deployment.tenure("group", "alter", GROUP, "--size", 2)
    deployment.tenure("group", "remove", GROUP, name, "--wait", "--timeout", TIMEOUT)
    deployment.tenure("group", "add", GROUP, name, "--wait", "--timeout", TIMEOUT)
    deployment.tenure("group", "alter", GROUP, "--size", 3)


def setting_change(deployment: Deployment) -> None:
    deployment.tenure("group", "alter", GROUP, "--lease-ttl", 3)


def acl_change(deployment: Deployment) -> None:
    (deployment.directory / "acl.txt").write_text(ACL)
    deployment.tenure("acl", "set", "acl.txt")


def certificate_renewal(deployment: Deployment) -> None:
    deployment.run([TENURE, "cert", "issue", *"abcde"])
    deployment.run([TENURE, "cert", "issue", "--client", "admin"])
    # Nodes reload the files, and recheck their connections, every 10 s.
    time.sleep(21)


def backup(deployment: Deployment) -> None:
    deployment.tenure("snapshot", "save", "backup.snapshot")


def leadership_transfer(deployment: Deployment) -> None:
    deployment.tenure("member", "transfer-leadership", deployment.rng.choice(SERVERS))


OPERATIONS: list[Callable[[Deployment], None]] = [
    switchover,
    evacuation,
    roll,
    drain_and_undrain,
    server_restart,
    member_restart,
    member_addition_and_removal,
    member_replacement,
    replica_removal_and_addition,
    setting_change,
    acl_change,
    certificate_renewal,
    backup,
    leadership_transfer,
]


class Clients:
    """A steady flow of short writes, and a long write about half of the time."""

    def __init__(self, deployment: Deployment) -> None:
        self.addresses = list(deployment.ports.values())
        self.values = itertools.count()
        self.acknowledged: list[tuple[float, int]] = []
        self.failures: list[str] = []
        self.done = threading.Event()
        self.threads = [
            in_background(self.write, 0.0, 0.05),
            in_background(self.write, LONG_WRITE, LONG_WRITE),
        ]

    def write(self, seconds: float, interval: float) -> None:
        addresses = itertools.cycle(self.addresses)
        address = next(addresses)
        while not self.done.is_set():
            value = next(self.values)
            start = time.monotonic()
            try:
                with contextlib.closing(Connection(address, TIMEOUT)) as connection:
                    reply = connection.call("transaction", value, seconds)
            except OSError as error:
                # A server that exits also resets the connections that it has not served yet.
                was_admitted = seconds > 0 and time.monotonic() > start + seconds / 2
                reply = f"failed: {error}" if was_admitted else "denied"
            if reply == "denied":
                address = next(addresses)
                time.sleep(0.01)
                continue
            if reply == "ok":
                self.acknowledged.append((time.monotonic(), value))
            else:
                self.failures.append(f"a write of {seconds} s on {address} {reply}")
            self.done.wait(interval)

    def longest_pause(self, since: float) -> float:
        times = [since, *sorted(at for at, _ in self.acknowledged if at > since), time.monotonic()]
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def stop(self) -> None:
        self.done.set()
        for thread in self.threads:
            thread.join(LIMIT)


def maintain(deployment: Deployment, mode: str) -> None:
    deployment.run([TENURE, "cert", "init", *"abcde", "--clients", "admin"])
    for name in "abcd":
        deployment.start(name)
    for name in SERVERS:
        deployment.programs[name].expect("started")
    deployment.tenure("group", "create", GROUP, "--replicas", "a,b,c", "--mode", mode, "--wait")
    deployment.await_health()
    first_tick = int(time.time()) + 10
    anchors = {f"job{n}": first_tick + n * JOB_PERIOD // JOBS for n in range(JOBS)}
    with tenure.connect(
        deployment.listen["a"], node_id="admin", **deployment.tls("admin")
    ) as admin:
        for job, anchor in anchors.items():
            admin.orchestrator().schedule(
                job,
                "job",
                every=JOB_PERIOD,
                anchor_ms=anchor * 1000,
                scope="singleton",
                params={"seconds": JOB},
            )

    clients = Clients(deployment)
    try:
        for operation in deployment.rng.sample(OPERATIONS, len(OPERATIONS)):
            start = time.monotonic()
            operation(deployment)
            deployment.await_health()
            pause = clients.longest_pause(start)
            print(f"{mode} {operation.__name__}: longest pause {pause:.2f} s", flush=True)
            assert clients.failures == []
            assert deployment.job_events("stopped") == []
    finally:
        clients.stop()

    due = {
        f"{job}//{tick * 1000}"
        for job, anchor in anchors.items()
        for tick in range(anchor, int(time.time()), JOB_PERIOD)
    }
    wait_until(lambda: due <= set(deployment.job_events("finished")), "every due job", TIMEOUT)
    started = deployment.job_events("started")
    assert len(started) == len(set(started))
    group = deployment.group()
    history = deployment.tenure("--json", "group", "history", GROUP, "--limit", 1000)
    assert "failover" not in {json.loads(line)["kind"] for line in history.splitlines()}, history
    stored = {
        record.value for record in read_log(deployment.directory / f"{group['primary']}.records")
    }
    assert clients.failures == []
    assert {value for _, value in clients.acknowledged} <= stored
    assert deployment.job_events("lost its lock") == []


def run(seed: int, directory: Path) -> None:
    deployment = Deployment(directory, random.Random(seed))
    try:
        maintain(deployment, ("sync", "async")[seed % 2])
    finally:
        for program in deployment.programs.values():
            program.kill()


if __name__ == "__main__":
    sys.exit(sweep(run, __doc__))
