"""``task.run_program``: a program ends with its handler, and its failure is the task's."""

from __future__ import annotations

import asyncio
import fcntl
import os
import queue
import shlex
import signal
import subprocess
import sys

import pytest

import tenure
import tenure.aio
from docpages import examples
from shell import LONG_TIMEOUTS, tenure_command
from tenure.orchestrator import ProgramError
from tenure.testing import Cluster
from waiting import LIMIT, scaled, wait_until, wait_until_async

pytestmark = pytest.mark.suite("integration")

LONG_GRACE = 10 * LIMIT


class Script:
    """A shell script with a child. They lock a file for as long as one of them is alive."""

    def __init__(self, directory, trap="true"):
        self.directory = directory
        child = f"{trap}; touch started; while :; do sleep 0.1; done"
        # `timeout` moves the child to another process group.
        command = f"timeout 1h sh -c {shlex.quote(child)}"
        self.text = f"cd {directory}; exec 9>lock; flock 9; {command}; true"
        self.argv = ["bash", "-c", self.text]

    def has_started(self):
        return (self.directory / "started").exists()

    def has_ended(self):
        with (self.directory / "lock").open() as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return False
        return True


def start(orch, argv, options=None, **fields):
    """Starts a run of the program. Returns the run, and a queue that gets its error or ``None``."""
    results = queue.Queue()

    @orch.task("job")
    def job(task):
        try:
            results.put(task.run_program(argv, **options or {}))
        except Exception as error:
            results.put(error)
            raise

    orch.schedule("job", "job", **fields)
    return orch.run_now("job"), results


def ended(orch, run):
    wait_until(lambda: orch.run(run)["state"] not in ("due", "running", "cancelling"), "the end")
    return orch.run(run)


@pytest.mark.parametrize(
    ("script", "report_stderr", "returncode", "message"),
    [
        ("echo secret >&2; exit 3", False, 3, "sh exited with status 3"),
        ("echo disk full >&2; exit 3", True, 3, "sh exited with status 3: disk full"),
        (r"printf '\377full' >&2; exit 1", True, 1, "sh exited with status 1: full"),
        ("kill $$", True, -15, "sh was killed by signal 15"),
    ],
)
def test_failure_names_only_the_program_and_what_was_asked_for(
    node, script, report_stderr, returncode, message
):
    orch = node.orchestrator()
    run, results = start(orch, ["/bin/sh", "-c", script], {"report_stderr": report_stderr})
    error = results.get(timeout=LIMIT)
    assert (type(error), error.returncode, str(error)) == (ProgramError, returncode, message)
    assert ended(orch, run)["reason"].endswith(message)


def test_record_keeps_the_end_of_a_long_error_output(node):
    orch = node.orchestrator()
    run, _ = start(orch, ["sh", "-c", "seq 300000 >&2; exit 1"], {"report_stderr": True})
    assert ended(orch, run)["reason"].endswith("300000")


def test_task_succeeds_only_when_the_programs_children_have_finished(node, tmp_path):
    orch = node.orchestrator()
    options = {"cwd": tmp_path, "env": {**os.environ, "TEXT": "rows"}}
    run, results = start(orch, ["sh", "-c", "{ sleep 0.5; echo $TEXT >dump; } &"], options)
    assert results.get(timeout=LIMIT) is None
    assert (tmp_path / "dump").read_text() == "rows\n"
    assert ended(orch, run)["state"] == "succeeded"


def test_daemon_that_leaves_the_group_does_not_keep_the_task_running(node, tmp_path):
    (tmp_path / "alive").touch()
    daemon = "setsid sh -c 'while [ -e alive ]; do sleep 0.1; done' &"
    _, results = start(node.orchestrator(), ["sh", "-c", daemon], {"cwd": tmp_path})
    try:
        assert results.get(timeout=LIMIT) is None
    finally:
        (tmp_path / "alive").unlink()


@pytest.mark.parametrize(
    ("argv", "expected"), [("ls -l", TypeError), ([], TypeError), (["/none"], FileNotFoundError)]
)
def test_program_that_cannot_start_fails_the_task(node, argv, expected):
    _, results = start(node.orchestrator(), argv)
    assert isinstance(results.get(timeout=LIMIT), expected)


def test_program_is_not_started_if_its_status_would_be_lost(node):
    previous = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    try:
        _, results = start(node.orchestrator(), ["false"])
        assert "SIGCHLD" in str(results.get(timeout=LIMIT))
    finally:
        signal.signal(signal.SIGCHLD, previous)


def test_cancellation_lets_the_children_clean_up(node, tmp_path):
    # `timeout` repeats the signal, which could kill a `touch`.
    orch, script = (
        node.orchestrator(),
        Script(tmp_path, "trap 'trap : TERM; sleep 0.3; echo >clean; exit' TERM"),
    )
    run, results = start(orch, script.argv, grace=LONG_GRACE)
    wait_until(script.has_started, "the program")
    orch.cancel(run)
    assert str(results.get(timeout=LIMIT)) == "bash was stopped: cancelled"
    assert (tmp_path / "clean").exists()
    wait_until(script.has_ended, "the end of the program")
    assert ended(orch, run)["state"] == "cancelled"


def test_child_that_ignores_sigterm_is_killed_when_the_grace_ends(node, tmp_path):
    orch, script = node.orchestrator(), Script(tmp_path, "trap '' TERM")
    run, _ = start(orch, script.argv, grace=1)
    wait_until(script.has_started, "the program")
    orch.cancel(run)
    wait_until(script.has_ended, "the end of the program")


WORKER = """
import os, sys, tenure
os.environ["WORKER"] = str(os.getpid())
with tenure.Node() as node, node.orchestrator() as orch:
    orch.task("job")(lambda task: task.run_program(sys.argv[1:]))
    orch.schedule("job", "job")
    orch.run_now("job")
    sys.stdin.readline()
"""


def test_program_does_not_outlive_a_worker_whose_close_is_interrupted(tmp_path):
    # The close sends SIGTERM, which this program answers with a Ctrl-C for the worker.
    script = Script(tmp_path, "trap 'trap : TERM; kill -INT $WORKER' TERM")
    command = [sys.executable, "-c", WORKER, *script.argv]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as worker:
        wait_until(script.has_started, "the program")
        worker.communicate(timeout=LIMIT)
    wait_until(script.has_ended, "the end of the program")


def test_lost_lease_kills_the_program_without_grace(tmp_path):
    script = Script(tmp_path, "trap '' TERM")
    with Cluster(tmp_path / "cluster", size=1) as cluster:
        orch = cluster.connect(request_timeout=LIMIT).orchestrator()
        _, results = start(orch, script.argv, lease=scaled(3.0), grace=LONG_GRACE)
        wait_until(script.has_started, "the program")
        cluster.kill("n1")
        assert str(results.get(timeout=LIMIT)) == "bash was stopped: lost"
        wait_until(script.has_ended, "the end of the program")


@pytest.mark.parametrize("cancelled", ["run", "coroutine"])
async def test_program_of_a_coroutine_ends_with_a_cancellation(tmp_path, cancelled):
    script, handlers = Script(tmp_path), []
    async with tenure.aio.Node() as node, await node.orchestrator() as orch:

        @orch.task("job")
        async def job(task):
            handlers.append(asyncio.create_task(task.run_program(script.argv)))
            await asyncio.gather(*handlers, return_exceptions=True)

        await orch.schedule("job", "job", grace=LONG_GRACE)
        run = await orch.run_now("job")
        await wait_until_async(script.has_started, "the program")
        if cancelled == "run":
            await orch.cancel(run)
        else:
            handlers[0].cancel()
        await wait_until_async(script.has_ended, "the end of the program")


def test_guide_runs_and_cancels_the_maintenance_of_one_server(service, tmp_path, monkeypatch):
    script, program = Script(tmp_path), tmp_path / "vacuumdb"
    program.write_text(f"#!/bin/bash\n{script.text}\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    trigger, cancel, history = examples("orchestrator-each-node-commands")[0].splitlines()

    def command(line):
        return tenure_command(
            *line.split()[1:], *LONG_TIMEOUTS, TENURE_CONNECT=service.address
        ).stdout

    with tenure.connect(service.address, node_id="db1", request_timeout=LIMIT) as node:
        orch = node.orchestrator()
        exec(examples("orchestrator-each-node")[0], {"orch": orch})
        run = int(wait_until(lambda: command(trigger), "the declaration").split()[-1])
        wait_until(script.has_started, "the program")
        command(cancel.replace("7", str(run)))
        ended(orch, run)
        assert "cancelled" in command(history)
        wait_until(script.has_ended, "the end of the program")
