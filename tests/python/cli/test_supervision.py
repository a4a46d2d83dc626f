"""``tenure lock`` and ``tenure once`` supervise a program and all of its descendants."""

from __future__ import annotations

import contextlib
import os
import pty
import signal
import subprocess
import uuid
from pathlib import Path

import pytest

import tenure
from cluster import Cluster
from shell import COMMAND, LONG_TIMEOUTS
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

WORKER = "sh -c 'echo ready; exec sleep 600'"
DAEMON = f"(setsid {WORKER} &)"
"""Starts a worker that leaves the session and is orphaned."""
STUBBORN_DAEMON = f"(trap '' TERM; setsid {WORKER} &)"
TREE = f"{DAEMON}; {WORKER}; echo unreachable"
"""A script with two workers, each of which prints one line."""
NO_KILL = ("--grace", 3600)
"""Options under which only SIGTERM can stop a job within the test."""


class Job:
    """A shell script under ``tenure lock`` or ``tenure once``."""

    def __init__(self, cluster, verb, script, options=(), prefix=()):
        self.name = uuid.uuid4().hex
        ticks = ["--every", "1h", "-w", LIMIT] if verb == "once" else ["--ttl", LIMIT]
        words = [*prefix, *COMMAND, verb, "--connect", cluster.addresses[0], *LONG_TIMEOUTS]
        self.process = subprocess.Popen(
            map(str, [*words, *ticks, *options, self.name, "--", "sh", "-c", script]),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
            env={**os.environ, "JOB_MARKER": self.name},
        )

    def wait_for_workers(self, count):
        for _ in range(count):
            assert self.process.stdout.readline() == "ready\n"

    def processes(self):
        """Returns the IDs of all running processes that inherited the job's environment."""
        found = []
        for path in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if f"JOB_MARKER={self.name}".encode() in (path / "environ").read_bytes():
                    found.append(int(path.name))
        return found

    def finish(self):
        """Returns the exit status, and checks that no process has outlived the command."""
        status = self.process.wait(LIMIT)
        assert self.processes() == []
        return status

    def kill(self):
        with self.process:
            for pid in self.processes():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)


def children(pid):
    listing = subprocess.run(["pgrep", "-P", str(pid)], capture_output=True, check=False)
    return list(map(int, listing.stdout.split()))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("cluster")
    with Cluster(directory, 1, request_timeout=LIMIT, session_ttl=LIMIT) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def client(cluster):
    with tenure.connect(cluster.addresses, request_timeout=LIMIT, session_ttl=LIMIT) as client:
        yield client


@pytest.fixture
def run(cluster):
    with contextlib.ExitStack() as stack:

        def run(*arguments, **options):
            job = Job(cluster, *arguments, **options)
            stack.callback(job.kill)
            return job

        yield run


@pytest.fixture(params=["lock", "once"])
def verb(request):
    return request.param


@pytest.mark.parametrize(
    ("script", "options"),
    [
        (TREE, NO_KILL),
        (f"{STUBBORN_DAEMON}; {WORKER}", ("--grace", 0.1)),
        (f"{STUBBORN_DAEMON}; {WORKER}", ("--on-loss", "kill", *NO_KILL)),
        (f"{DAEMON}; {DAEMON}; kill -STOP $$", NO_KILL),
        (f"{DAEMON}; {DAEMON}; while :; do (sleep 600 &); sleep 0.01; done", NO_KILL),
    ],
    ids=["tree", "ignores-sigterm", "kill", "stopped", "forking"],
)
def test_lock_loss_stops_every_descendant(run, client, script, options):
    job = run("lock", script, options)
    job.wait_for_workers(2)
    client.force_release(job.name)
    assert job.finish() == 75


def test_job_may_continue_after_lock_loss(run, client):
    job = run("lock", "echo ready; read line; echo $line", ("--on-loss", "continue"))
    job.wait_for_workers(1)
    client.force_release(job.name)
    assert job.process.communicate("finished\n", LIMIT)[0] == "finished\n"
    assert job.finish() == 75


def test_lock_is_held_until_the_last_descendant_exits(run, client):
    job = run("lock", "exec 3<&0; setsid cat <&3 & echo $$; exit 7")
    script = Path("/proc", job.process.stdout.readline().strip())
    wait_until(lambda: not script.exists(), "the script is reaped")
    print("echo", file=job.process.stdin, flush=True)
    assert job.process.stdout.readline() == "echo\n"
    assert client.holder(job.name) is not None
    job.process.stdin.close()
    assert job.finish() == 7
    assert client.holder(job.name) is None


def test_sigterm_stops_what_the_program_leaves_behind(run, client, verb):
    job = run(verb, TREE, NO_KILL)
    job.wait_for_workers(2)
    job.process.terminate()
    assert job.finish() == 128 + signal.SIGTERM
    assert client.holder(job.name) is None


def test_sigterm_at_the_start_of_the_program_is_forwarded(run, verb):
    """The program's first action is to signal the command, which its shell has replaced."""
    remember_command = ["sh", "-c", 'export COMMAND_PID=$$; exec "$@"', "sh"]
    for _ in range(5):
        job = run(verb, "kill $COMMAND_PID; exec sleep 600", NO_KILL, remember_command)
        assert job.finish() == 128 + signal.SIGTERM


@pytest.mark.parametrize("victim", ["command", "process group", "supervisor"])
def test_sigkill_leaves_no_descendant(run, verb, victim):
    job = run(verb, TREE, NO_KILL)
    job.wait_for_workers(2)
    command = job.process.pid
    (supervisor,) = children(command)
    wait_until(lambda: os.getpgid(supervisor) != command, "the supervisor leaves the group")
    pids = {"command": command, "process group": -command, "supervisor": supervisor}
    os.kill(pids[victim], signal.SIGKILL)
    assert job.process.wait(LIMIT) == -signal.SIGKILL
    wait_until(lambda: not job.processes(), "the job exits")


def test_killed_command_holds_the_lock_until_the_job_has_stopped(run, client):
    job = run("lock", "trap 'echo stopping; exec cat' TERM; echo ready; read line", NO_KILL)
    job.wait_for_workers(1)
    job.process.kill()
    assert job.process.stdout.readline() == "stopping\n"
    assert client.holder(job.name) is not None
    job.process.stdin.close()
    wait_until(lambda: client.holder(job.name) is None, "the lock is released")


def test_program_reads_the_terminal_and_ctrl_c_stops_the_job(run, verb):
    controller, terminal = pty.openpty()
    take_terminal = ["sh", "-c", f'exec "$@" <>{os.ttyname(terminal)}', "sh"]
    try:
        job = run(verb, f"read line </dev/tty; {TREE}", NO_KILL, take_terminal)
        os.write(controller, b"\n")
        job.wait_for_workers(2)
        os.write(controller, b"\x03")
        assert job.finish() == 128 + signal.SIGINT
    finally:
        os.close(controller)
        os.close(terminal)


@pytest.fixture(params=[["--mount-proc"], []], ids=["own-proc", "outer-proc"])
def as_init(request):
    """A command prefix that runs the command as PID 1 of a new namespace."""
    prefix = ["unshare", "--map-root-user", "--pid", "--fork", *request.param]
    if subprocess.run([*prefix, "true"], capture_output=True, check=False).returncode != 0:
        pytest.skip("cannot create a PID namespace")
    return prefix


def test_sigterm_stops_the_job_as_pid_1(run, verb, as_init):
    job = run(verb, TREE, NO_KILL, as_init)
    job.wait_for_workers(2)
    os.kill(*children(job.process.pid), signal.SIGTERM)
    assert job.finish() == 128 + signal.SIGTERM


def test_sigterm_cancels_the_wait_as_pid_1(run, client, as_init):
    with client.lock("busy"):
        # The job's own key becomes an argument of `true`.
        job = run("lock", "", ("busy", "true"), as_init)
        wait_until(lambda: client.contenders("busy").waiters, "the waiter is queued")
        os.kill(*children(job.process.pid), signal.SIGTERM)
        assert job.finish() == 128 + signal.SIGTERM
        assert not client.contenders("busy").waiters


def test_orphans_are_reaped_while_the_job_runs(run, verb):
    job = run(verb, "(true & echo $!); read line")
    orphan = Path("/proc", job.process.stdout.readline().strip())
    wait_until(lambda: not orphan.exists(), "the orphan is reaped")
