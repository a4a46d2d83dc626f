"""The cluster's tables as views inside PostgreSQL, as described in docs/guides/sql.md."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import tenure
from certs import TlsCluster
from docpages import examples
from shell import LONG_TIMEOUTS
from tenure import sql
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("sql")

needs_postgresql = pytest.mark.skipif(
    not list(Path("/usr/lib/postgresql").glob("*/lib/plpython3.so")),
    reason="no PL/Python: Debian's postgresql-plpython3 is missing",
)
NOWHERE = "127.0.0.1:1"
"""Address at which no cluster listens."""


def start_psql(*arguments: object) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", "tenure.sql", *map(str, arguments)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )


def run_psql(*arguments: object) -> subprocess.CompletedProcess[str]:
    with start_psql(*arguments) as process:
        stdout, stderr = process.communicate(timeout=4 * LIMIT)
    return subprocess.CompletedProcess(process.args, process.returncode, stdout, stderr)


@pytest.fixture
def cluster(tmp_path):
    with TlsCluster(tmp_path, 1, request_timeout=LIMIT) as cluster:
        yield cluster


@pytest.mark.suite("unit")
def test_script_defines_every_view():
    text = sql.script({"connect": "it's:1"})
    assert "('connect', 'it''s:1')" in text
    for table in ("locks", "members", "ranges", "waiters"):
        assert f"CREATE OR REPLACE VIEW tenure.{table} AS" in text


@needs_postgresql
def test_tenure_sql_in_postgresql(cluster):
    """Queries and commands work, and a user with the guide's grants can read every view.

    The server's OS user cannot read the client's private key.
    """
    admin = {**cluster.ca.client("admin"), "node_id": "admin"}
    config = cluster.root / "admin.conf"
    config.write_text("".join(f"{name} = {value}\n" for name, value in admin.items()))
    with tenure.connect(
        cluster.addresses, request_timeout=LIMIT, session_ttl=LIMIT, **admin
    ) as client:
        grant = client.acquire("orders/it's", ttl=600, timeout=LIMIT)
        queries = [
            "SELECT json_agg(l) FROM (SELECT token, key, mode, waiters FROM tenure.locks) l",
            "SELECT json_agg(count) FROM (SELECT count(*) FROM tenure.locks('orders/%')) c",
            "SELECT json_agg(count) FROM (SELECT count(*) FROM tenure.locks('other/')) c",
            "SELECT json_agg(m) FROM (SELECT name, leader FROM tenure.members) m",
            "SELECT tenure.execute($$RELEASE LOCK 'orders/it''s'$$)",
            "SELECT json_agg(count) FROM (SELECT count(*) FROM tenure.locks) c",
        ]
        views = [
            f"SELECT json_agg(count) FROM (SELECT count(*) FROM tenure.{view}) c"
            for view in (
                *("callback_errors", "events", "gates", "groups", "leases", "migrations"),
                *("ranges", "replicas", "runs", "schedules", "sessions"),
            )
        ]
        (grants,) = examples("sql-grants")
        roles = [
            "CREATE ROLE grafana",
            "CREATE ROLE oncall",
            grants,
            "SET ROLE grafana",
            *views,
            "SET ROLE oncall",
            "SELECT json_agg(count) FROM (SELECT count(*) FROM tenure.execute('SHOW LOCKS')) c",
        ]
        arguments = [word for query in queries + roles for word in ("-c", query)]
        at = ("--connect", ",".join(cluster.addresses), "--config", config, *LONG_TIMEOUTS)
        result = run_psql(
            *at, "-c", r"\pset format unaligned", "-c", r"\pset tuples_only", *arguments
        )
        assert result.returncode == 0, result.stderr
        rows = [json.loads(line) for line in result.stdout.splitlines() if line[:1] in "[{"]
        held = {"token": grant.token, "key": "orders/it's", "mode": "exclusive", "waiters": 0}
        assert rows[:4] == [[held], [1], [0], [{"name": "n0", "leader": True}]]
        assert (rows[4]["token"], rows[5]) == (grant.token, [0])
        assert rows[len(queries + views) :] == [[0]]
    show = "SELECT execute('SHOW tenure.read_consistency')"
    queries = ["SET tenure.read_consistency = 'eventual'", show, "RESET ALL", show, r"\d"]
    result = run_psql(*at, *(word for query in queries for word in ("-c", query)))
    levels = [json.loads(line) for line in result.stdout.splitlines() if line[:2] == " {"]
    assert [list(level.values()) for level in levels] == [["eventual"], ["strong"]], result.stderr
    assert "tenure | locks " in result.stdout, "psql lists the tables"
    failed = run_psql(*at, "-c", "SELECT tenure.execute('DRIAN NODE a')")
    assert failed.returncode != 0
    assert failed.stderr.startswith("ERROR:  plpy.Error: unknown statement"), failed.stderr
    assert "Traceback" not in failed.stderr


@needs_postgresql
def test_missing_plpython_error_names_the_package(tmp_path, monkeypatch):
    error = 'ERROR:  extension "plpython3u" is not available'
    (tmp_path / "psql").write_text(f"#!/bin/sh\necho '{error}' >&2\nexit 3\n")
    (tmp_path / "psql").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    failed = run_psql("--connect", NOWHERE)
    assert failed.returncode == 1
    assert "Debian: postgresql-plpython3" in failed.stderr


@needs_postgresql
def test_rerunning_the_script_keeps_grants_and_views(tmp_path):
    """A second run extends the views of an older release, and replaces the settings."""
    script = tmp_path / "tenure.sql"
    script.write_text(sql.script({"connect": "new:1"}))
    queries = [
        "DROP FUNCTION tenure.locks",
        "DROP VIEW tenure.locks",
        "CREATE VIEW tenure.locks AS SELECT 1::bigint AS token",
        "CREATE VIEW mine AS SELECT token FROM tenure.locks",
        "CREATE ROLE oncall",
        "GRANT SELECT ON tenure.locks TO oncall",
        "GRANT EXECUTE ON FUNCTION tenure.execute TO oncall",
        rf"\i {script}",
        r"\pset format unaligned",
        r"\pset tuples_only",
        "SELECT 'kept', to_regclass('mine'),"
        " has_table_privilege('oncall', 'tenure.locks', 'SELECT'),"
        " has_function_privilege('oncall', 'tenure.execute(text)', 'EXECUTE')",
        "SELECT 'new', value FROM tenure_private.settings WHERE name = 'connect'",
        "SELECT 'columns', count(key) FROM tenure.locks WHERE false",
    ]
    arguments = [word for query in queries for word in ("-c", query)]
    result = run_psql("--connect", NOWHERE, *arguments)
    assert (result.returncode, result.stderr) == (0, "")
    assert result.stdout.splitlines()[-3:] == ["kept|mine|t|t", "new|new:1", "columns|0"]


SLEEPS = (
    *("-c", r"\setenv FOLDER :HOST", "-c", r"\! echo $FOLDER"),
    *("-c", "SELECT pg_sleep(600)"),
)
"""Commands that print the server's directory and then sleep."""


@needs_postgresql
def test_killed_command_leaves_no_server_or_directory():
    command = start_psql("--connect", NOWHERE, *SLEEPS)
    directory = Path(command.stdout.readline().strip())
    server = (directory / "data/postmaster.pid").read_text().split()[0]
    assert _is_running(server)
    command.kill()
    command.communicate(timeout=LIMIT)
    wait_until(lambda: not directory.exists(), "the directory is removed")
    wait_until(lambda: not _is_running(server), "the server has exited")


def _is_running(pid: str) -> bool:
    """Returns whether a process is running. A zombie has an empty command line."""
    try:
        return bool(Path(f"/proc/{pid}/cmdline").read_bytes())
    except (FileNotFoundError, ProcessLookupError):
        return False


@needs_postgresql
def test_interrupt_cancels_the_query():
    """SIGINT reaches psql, which determines the exit status."""
    command = start_psql("--connect", NOWHERE, *SLEEPS)
    directory = Path(command.stdout.readline().strip())
    running = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
    psql = ["psql", "-X", "-h", directory, "-U", "postgres", "-At", "-c", running]
    wait_until(lambda: subprocess.check_output(psql, timeout=LIMIT) == b"1\n", "the query runs")
    command.send_signal(signal.SIGINT)
    assert "canceling statement due to user request" in command.communicate(timeout=LIMIT)[1]
    assert command.returncode == 1
    wait_until(lambda: not directory.exists(), "the directory is removed")


@pytest.mark.suite("integration")
def test_printed_script_takes_settings_from_every_source(tmp_path, monkeypatch):
    config = tmp_path / "client.conf"
    config.write_text("connect = file:1\ncluster_id = file\nnode_id = file\n")
    monkeypatch.setenv("TENURE_CLUSTER_ID", "variable")
    monkeypatch.setenv("TENURE_NODE_ID", "variable")
    script = run_psql("--print", "--config", config, "--set", "node_id=flag").stdout
    for row in ("'connect', 'file:1'", "'cluster_id', 'variable'", "'node_id', 'flag'"):
        assert row in script
