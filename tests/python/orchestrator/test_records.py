"""What a user learns after a night of backups: from a webhook, and from ``tenure schedule``."""

from __future__ import annotations

import contextlib
import http.server
import json
import os
import queue
import threading

import pytest

import tenure
from docpages import examples
from shell import LONG_TIMEOUTS, tenure_command, values
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")


@pytest.fixture
def webhook(monkeypatch):
    """Returns a queue of the posted bodies. The first request fails."""
    bodies, statuses = queue.Queue(), [503]

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            status = statuses.pop() if statuses else 200
            self.send_response(status)
            self.end_headers()
            if status == 200:
                bodies.put(body)

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        monkeypatch.setenv("WEBHOOK_URL", f"http://127.0.0.1:{server.server_port}/")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        yield bodies
        server.shutdown()


def test_guide_posts_a_failed_backup_and_lists_the_night(service, webhook, tmp_path, monkeypatch):
    program = tmp_path / "pg_dumpall"
    program.write_text("#!/bin/sh\n[ ! -e all.sql ] || { echo disk full >&2; exit 1; }; echo rows")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.chdir(tmp_path)

    def command(*words):
        return tenure_command("schedule", *words, "--connect", service.address, *LONG_TIMEOUTS)

    def history(*words):
        rows = values(command("history", "--json", *words).stdout)
        return [row for row in rows if row["schedule"] == "backup"]

    with contextlib.ExitStack() as stack:
        for name in ("db1", "db2"):
            node = tenure.connect(service.address, node_id=name, request_timeout=LIMIT)
            orch = stack.enter_context(node).orchestrator()
            exec(examples("orchestrator-webhook")[0], {"orch": orch, "os": os})
        wait_until(lambda: len(orch.schedules()) == 2, "the declaration")
        assert command("run", "backup", "--target", "db1", "--wait").returncode == 0
        assert command("run", "backup", "--target", "db2", "--wait").returncode != 0

        failure = webhook.get(timeout=LIMIT)
        assert (failure["schedule"], failure["node"], failure["failures"]) == ("backup", "db2", 1)
        assert failure["task_details"][0]["error"].endswith("disk full")
        runs = [(row["node"], row["state"], row["duration"] >= 0) for row in history()]
        assert runs == [("db1", "succeeded", True), ("db2", "failed", True)]
        assert [row["note"] for row in history("--tasks")] == ["5 bytes", None]
        assert "disk full" in command("history").stdout
    assert (tmp_path / "all.sql").read_text() == "rows\n"


def test_history_says_what_keeps_a_schedule_from_running(service):
    at = ["--connect", service.address, *LONG_TIMEOUTS]
    with tenure.connect(service.address, request_timeout=LIMIT) as node:
        orch = node.orchestrator()
        orch.schedule("paused", "work", every=3600)
        orch.pause("paused", note="disk swap")
        orch.schedule("unstaffed", "work", every=3600)
        assert "waits: no worker is registered" in (
            tenure_command("schedule", "run", "unstaffed", *at).stderr
        )
    rows = values(tenure_command("schedule", "history", "--json", *at).stdout)
    assert [(row["schedule"], row["state"], row["reason"]) for row in rows] == [
        ("paused", "paused", "disk swap"),
        ("unstaffed", "due", "no worker is registered"),
        ("unstaffed", "problem", "no worker is registered"),
    ]


@pytest.mark.parametrize("reason", ["maintenance", ""])
def test_history_of_tasks_says_why_a_run_ended_between_them(service, reason):
    at = ["--connect", service.address, *LONG_TIMEOUTS]
    has_started = threading.Event()

    def dump(task):
        task.note("dumped")
        has_started.set()
        wait_until(lambda: task.stop_reason, "the cancellation")

    with tenure.connect(service.address, request_timeout=LIMIT, session_ttl=LIMIT) as node:
        orch = node.orchestrator()
        orch.task("dump")(dump)
        orch.task("upload")(lambda _: None)
        tasks = ["dump", {"kind": "upload", "after": ["dump"]}]
        orch.schedule("backup", tasks, cron="0 0 29 2 *", lease_ms=int(LIMIT * 1000))
        run = orch.run_now("backup")
        assert has_started.wait(LIMIT)
        orch.cancel(run, reason)
        wait_until(lambda: orch.history("backup"), "the end of the run")
    rows = values(tenure_command("schedule", "history", "backup", "--tasks", "--json", *at).stdout)
    assert rows[0]["note"] == "dumped"
    assert (rows[-1]["state"], rows[-1]["error"]) == ("cancelled", reason)


def test_record_has_only_what_a_handler_asks_to_store():
    with tenure.orchestrator.Simulation("2026-03-28T00:00:00+00:00") as sim:
        orch = sim.orchestrator()
        orch.task("quiet")(lambda task: task.failure or "secret")
        orch.task("long")(lambda task: task.note("é" * 1000))
        orch.schedule("job", ["quiet", "long"], cron="0 1 * * *")
        sim.run(days=1)
        (record,) = orch.history("job")
    assert [task["note"] for task in record["task_details"]] == [None, "é" * 128]
    assert record["task_details"][0]["started"] == record["tick"]
    assert "secret" not in str(record)
