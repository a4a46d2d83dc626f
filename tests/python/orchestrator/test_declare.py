"""A worker declares its schedules, and is configured like the command."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import queue
import shutil
import threading

import pytest

import tenure
import tenure.aio
from certs import CertificateAuthority
from cluster import PATIENT, TIMING, free_address
from shell import tenure_command
from tenure._runtime import declarations
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")


def write_settings(path, settings):
    path.write_text("".join(f"{name} = {value}\n" for name, value in settings.items()))
    return path


class Site:
    """A member with TLS that is not yet running, and the settings file of its client `app`."""

    def __init__(self, directory):
        self.address, self.ca = free_address(), CertificateAuthority(directory / "certs")
        self.config = write_settings(directory / "app.conf", self.ca.client("app"))
        self.data_dir = directory / "a"

    @contextlib.contextmanager
    def running(self, timing=PATIENT):
        settings = {"data_dir": self.data_dir, "listen": self.address, **self.ca.member("a")}
        with tenure.Node(node_id="a", peers={"a": self.address}, **settings, **timing) as node:
            node.wait_ready(timeout=LIMIT)
            yield node


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path)
    monkeypatch.setenv("TENURE_CONNECT", site.address)
    monkeypatch.setenv("TENURE_CONFIG", str(site.config))
    return site


def logged(caplog, level, text):
    return any(r.levelno == level and text in r.getMessage() for r in caplog.records)


def schedule_ids(node):
    with node.orchestrator() as orch:
        return [schedule["definition"]["id"] for schedule in orch.schedules()]


def test_both_apis_take_the_file_and_the_name_of_its_certificate(site):
    async def lock():
        async with tenure.aio.connect(**PATIENT) as node, node.lock("k"):
            return (await node.holder("k")).node

    with site.running(), tenure.connect(**PATIENT) as node, node.lock("other"):
        assert node.holder("other").node == asyncio.run(lock()) == "app"


def test_arguments_override_the_environment_and_the_file(member, tmp_path, monkeypatch):
    dead = {"connect": free_address(), "node_id": "file"}
    monkeypatch.setenv("TENURE_CONFIG", str(write_settings(tmp_path / "dead.conf", dead)))
    live = write_settings(tmp_path / "live.conf", {"connect": member[1], "node_id": "live"})

    def holder(*addresses, **options):
        with tenure.connect(*addresses, **options, **PATIENT) as node, node.lock("k"):
            return node.holder("k").node

    assert holder(config=live) == "live"
    assert holder(member[1], node_id="argument") == "argument"
    monkeypatch.setenv("TENURE_CONNECT", member[1])
    monkeypatch.setenv("TENURE_NODE_ID", "variable")
    assert holder() == "file"


def test_settings_of_a_member_or_a_server_are_ignored(member, tmp_path):
    address = member[1]
    settings = {"node_id": "a", "data_dir": tmp_path / "a", "listen": address, "connect": address}
    settings |= {"failsafe_listen": address, "sentinel_listen": address}
    config = write_settings(tmp_path / "a.conf", settings)
    with tenure.connect(config=config, **PATIENT) as node, node.lock("k"):
        assert node.holder("k").node != "a"


def test_mistake_in_the_file_is_named(tmp_path):
    config = write_settings(tmp_path / "app.conf", {"# A comment": "", "tls_crt": "app.pem"})
    with pytest.raises(tenure.InvalidArgumentError, match=r"app.conf, line 2.*tls_cert"):
        tenure.connect("127.0.0.1:1", config=config)
    with pytest.raises(tenure.errors.IoError, match="missing"):
        tenure.connect("127.0.0.1:1", config=tmp_path / "missing")


def test_name_of_a_certificate_keeps_its_tick_while_no_worker_is_up(site):
    ticks = queue.Queue()
    with site.running():
        with tenure.connect(**PATIENT) as node, node.orchestrator() as orch:
            orch.task("work")(lambda task: ticks.put(task.tick))
            orch.declare("s", "work", scope="each_node", every=1, misfire={"run_all": 1000})
            ticks.get(timeout=LIMIT)
            node.drain(timeout=LIMIT)
            run = orch.run_now("s", target="app")
        with tenure.connect(**PATIENT) as node, node.orchestrator() as orch:
            orch.task("work")(print)
            wait_until(lambda: orch.run(run)["state"] == "succeeded", "the waiting run")


def test_declaration_is_checked_at_once_and_written_when_the_cluster_is_up(site, caplog):
    ticks = queue.Queue()
    with contextlib.ExitStack() as stack, tenure.connect() as node, node.orchestrator() as orch:
        orch.task("work")(lambda task: ticks.put(task.params))
        with pytest.raises(tenure.InvalidArgumentError, match="22-2"):
            orch.declare("s", "work", cron="0 22-2 * * *")
        orch.declare("s", "work", every=1, params="old")
        orch.declare("s", "work", every=1, params="new")
        wait_until(lambda: logged(caplog, logging.WARNING, "cannot write schedule s"))
        stack.enter_context(site.running())
        assert ticks.get(timeout=LIMIT) == "new"


def test_script_that_only_declares_writes_its_schedules(site):
    with site.running() as member:
        with tenure.connect(**PATIENT) as node:
            orch = node.orchestrator()
            for name in "abc":
                orch.declare(name, "work")
            orch.declare("withdrawn", "work")
            with contextlib.suppress(tenure.NotFoundError):
                orch.remove("withdrawn")
            node.close(timeout=LIMIT)
        assert schedule_ids(member) == ["a", "b", "c"]


@pytest.mark.parametrize("over_http", [False, True])
def test_draining_worker_does_not_write_its_old_definition_later(site, caplog, tmp_path, over_http):
    token, token_file = "0123456789abcdef", tmp_path / "token"
    token_file.touch(0o600)
    token_file.write_text(token)
    options = {"request_timeout": 0.2, "ops_token_file": token_file}
    with tenure.connect(**options) as node, node.orchestrator() as orch:
        orch.declare("s", "work")
        if over_http:
            headers = {"Authorization": f"Bearer {token}"}
            assert node.ops("/health/drain", "POST", headers).status == 200
        else:
            node.drain(timeout=LIMIT)
        wait_until(lambda: logged(caplog, logging.WARNING, "schedule s was not written"))
        with site.running() as member:
            node.wait_ready(timeout=LIMIT)
            assert schedule_ids(member) == []


def test_refusal_is_logged_and_holds_up_no_other_schedule(site, caplog):
    with site.running() as member:
        member.admin.set_acl("admin * admin\napp app/* schedule\n")
        with tenure.connect(**PATIENT) as node, node.orchestrator() as orch:
            orch.declare("foreign", "work")
            orch.declare("app/own", "work")
            wait_until(lambda: logged(caplog, logging.ERROR, "cannot write schedule foreign"))
            assert wait_until(lambda: schedule_ids(member)) == ["app/own"]


@pytest.mark.parametrize("is_driver", [True, False])
def test_worker_runs_no_definition_that_it_is_replacing(member, monkeypatch, is_driver):
    may_write, calls = threading.Event(), []

    def start_late(run, *arguments, start=declarations.start):
        start(lambda end: may_write.wait(LIMIT) and run(end), *arguments)

    def count(schedule):
        return sum(name == schedule for name, _ in calls)

    monkeypatch.setattr(declarations, "start", start_late)
    with (
        member[0].orchestrator(drive=not is_driver) as old,
        tenure.connect(member[1], **PATIENT) as node,
        node.orchestrator(drive=is_driver) as orch,
    ):
        for name in ("changed", "disabled", "other"):
            old.schedule(name, "work", every=0.2, params="old")
        orch.declare("changed", "work", every=0.2, params="new")
        orch.declare("disabled", "work", every=0.2, enabled=False)
        orch.task("work")(lambda task: calls.append((task.schedule, task.params)))
        wait_until(lambda: count("other") >= 3, "the schedule that is not declared")
        may_write.set()
        wait_until(lambda: count("changed") >= 3, "the new definition")
        assert set(calls) == {("other", "old"), ("changed", "new")}
        if is_driver:
            assert old.get("disabled")["runs"] == old.history("disabled") == []

        old.schedule("changed", "work", every=0.2, params="newer")
        wait_until(lambda: ("changed", "newer") in calls, "the definition of a successor")


def test_refused_declaration_holds_up_no_run(site, caplog):
    params = queue.Queue()
    with site.running() as member, member.orchestrator() as driver:
        member.admin.set_acl("admin * admin\napp app/* schedule\n")
        driver.schedule("app/s", "work", every=1, params="old")
        with tenure.connect(**PATIENT) as node, node.orchestrator() as orch:
            # A budget needs the permission on all names.
            orch.declare("app/s", "work", every=1, params="new", budgets={"disk": 1})
            orch.task("work")(lambda task: params.put(task.params))
            wait_until(lambda: logged(caplog, logging.ERROR, "cannot write schedule app/s"))
            assert params.get(timeout=LIMIT) == "old"


@pytest.mark.parametrize("has_registered", [False, True])
def test_idle_worker_without_permission_drains_at_once(site, has_registered):
    with site.running() as member, tenure.connect(**PATIENT) as node:
        orch, started = node.orchestrator(), queue.Queue()
        if has_registered:
            orch.task("work")(started.put)
            orch.schedule("s", "work")
            orch.run_now("s")
            started.get(timeout=LIMIT)
        member.admin.set_acl("admin * admin\napp * lock\n")
        orch.task("other")(print)
        # The test's own timeout would end a drain that waits.
        node.drain(timeout=86_400)


INTERRUPTED = """
import signal, sys, threading, tenure
from tenure._runtime import declarations

def interrupt_once(*arguments, start=declarations.start):
    declarations.start = start
    signal.raise_signal(signal.SIGUSR1)
    start(*arguments)

with tenure.connect(sys.argv[1], request_timeout=60) as node, node.orchestrator() as orch:
    ran = {name: threading.Event() for name in ("main", "handler")}
    orch.task("work")(lambda task: ran[task.schedule].set())
    signal.signal(signal.SIGUSR1, lambda *_: orch.declare("handler", "work", every=1))
    declarations.start = interrupt_once
    orch.declare("main", "work", every=1)
    for event in ran.values():
        event.wait()
"""


def test_signal_handler_may_declare_while_it_interrupts_a_declaration(program, member):
    result = program(INTERRUPTED, member[1])
    assert result.returncode == 0, result.stderr


@pytest.mark.suite("variants")
def test_worker_declares_again_after_a_restore_but_not_after_a_reconnection(site, tmp_path):
    def restore():
        shutil.rmtree(site.data_dir)
        target = ("--node-id", "a", "--data-dir", site.data_dir)
        result = tenure_command("snapshot", "restore", backup, *target)
        assert result.returncode == 0, result.stderr

    def has_run(schedule_id):
        run = orch.run_now(schedule_id)
        wait_until(lambda: orch.run(run)["state"] == "succeeded", "the run")

    backup = tmp_path / "backup"
    # A restore waits for the longest TTL of a session.
    timing = {**PATIENT, "session_ttl": TIMING["session_ttl"]}
    patience = f"--set=request_timeout_ms={LIMIT * 1000:.0f}"
    with contextlib.ExitStack() as stack:
        with site.running(timing) as member:
            orch = stack.enter_context(tenure.connect(**timing)).orchestrator()
            orch.task("work")(print)
            orch.declare("changed", "work", params=1)
            orch.declare("removed", "work")
            wait_until(lambda: len(schedule_ids(member)) == 2, "the first declarations")
            assert tenure_command("schedule", "remove", "removed", patience).returncode == 0
            assert tenure_command("snapshot", "save", backup, patience).returncode == 0
            orch.declare("changed", "work", params=2)
            orch.declare("new", "work")
            wait_until(lambda: len(schedule_ids(member)) == 2, "the other declarations")
            with member.orchestrator() as operator:
                operator.schedule("new", "work", params="edited")
        with site.running():
            has_run("new")
            assert "edited" in orch.get("new")["definition"]["params"]
        restore()
        with site.running() as member:
            wait_until(lambda: "new" in schedule_ids(member), "the lost schedule")
            wait_until(lambda: orch.get("changed")["definition"]["params"] == "2", "the change")
            has_run("new")
            assert schedule_ids(member) == ["changed", "new"]
