"""The cluster's tables as views inside PostgreSQL, as described in docs/guides/sql.md."""

from __future__ import annotations

import json

import pytest
from pgviews import PLPYTHON, printed_script, view_server

import tenure
from certs import TlsCluster
from docpages import examples
from shell import LONG_TIMEOUTS
from tenure import _core, sql
from waiting import LIMIT

pytestmark = pytest.mark.suite("sql")

NOWHERE = "127.0.0.1:1"
"""Address at which no cluster listens."""


@pytest.fixture
def server():
    if not PLPYTHON:
        pytest.skip("no PL/Python: Debian's postgresql-plpython3 is missing")
    with view_server() as server:
        yield server


@pytest.fixture
def cluster(tmp_path):
    with TlsCluster(tmp_path, 1, request_timeout=LIMIT) as cluster:
        yield cluster


@pytest.mark.suite("unit")
def test_script_defines_every_view():
    text = sql.script({"connect": "it's:1", "join_token": "secret"})
    assert "secret'" not in text
    assert "('connect', 'it''s:1')" in text
    for table in ("locks", "members", "ranges", "waiters"):
        assert f"CREATE OR REPLACE VIEW tenure.{table} AS" in text


def test_tenure_sql_in_postgresql(server, cluster):
    """Queries and commands work, and a user with the guide's grants can read every view."""
    admin = {**cluster.ca.client("admin"), "node_id": "admin"}
    config = cluster.root / "admin.conf"
    shared = admin | {name: server.share(admin[name]) for name in ("tls_ca", "tls_cert", "tls_key")}
    config.write_text("".join(f"{name} = {value}\n" for name, value in shared.items()))
    server.install("--connect", ",".join(cluster.addresses), "--config", config, *LONG_TIMEOUTS)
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
        result = server.psql(r"\pset format unaligned", r"\pset tuples_only", *queries, *roles)
        assert result.returncode == 0, result.stderr
        rows = [json.loads(line) for line in result.stdout.splitlines() if line[:1] in "[{"]
        held = {"token": grant.token, "key": "orders/it's", "mode": "exclusive", "waiters": 0}
        assert rows[:4] == [[held], [1], [0], [{"name": "n0", "leader": True}]]
        assert (rows[4]["token"], rows[5]) == (grant.token, [0])
        assert rows[len(queries + views) :] == [[0]]
    show = "SELECT tenure.execute('SHOW tenure.read_consistency')"
    queries = ["SET tenure.read_consistency = 'eventual'", show, "RESET ALL", show]
    result = server.psql(*queries, r"\dv tenure.*")
    levels = [json.loads(line) for line in result.stdout.splitlines() if line[:2] == " {"]
    assert [list(level.values()) for level in levels] == [["eventual"], ["strong"]], result.stderr
    assert "tenure | locks " in result.stdout, "psql lists the tables"
    failed = server.psql("SELECT tenure.execute('DRIAN NODE a')")
    assert failed.returncode != 0
    assert failed.stderr.startswith("ERROR:  plpy.Error: unknown statement"), failed.stderr


def test_every_function_requires_the_grant_on_its_view(server, member):
    node, address = member
    server.install("--connect", address, *LONG_TIMEOUTS)
    grants = "GRANT USAGE ON SCHEMA tenure TO guest; GRANT SELECT ON tenure.locks TO guest"
    assert server.psql("CREATE ROLE guest", grants).returncode == 0
    calls = [f"tenure.{name}()" for name, *_ in _core.tables() if name != "locks"]
    calls += ["tenure.execute('SHOW MEMBERS')", "tenure_private.rows('members') AS (name text)"]
    for call in calls:
        denied = server.psql("SET ROLE guest", f"SELECT * FROM {call}")
        assert "permission denied" in denied.stderr, call
    with node.lock("a/1", timeout=LIMIT), node.lock("b/1", timeout=LIMIT):
        # The prefix must not affect another read in the same statement.
        counts = [f"(SELECT count(*) FROM tenure.{name})" for name in ("locks('a/%')", "locks")]
        output = (r"\pset format unaligned", r"\pset tuples_only")
        result = server.psql(*output, "SET ROLE guest", f"SELECT {', '.join(counts)}")
    assert result.stdout.splitlines()[-1:] == ["1|2"], result.stderr


def test_rerunning_the_script_keeps_grants_and_views(server, tmp_path):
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
    server.install("--connect", NOWHERE)
    result = server.psql(*queries)
    assert (result.returncode, result.stderr) == (0, "")
    assert result.stdout.splitlines()[-3:] == ["kept|mine|t|t", "new|new:1", "columns|0"]


@pytest.mark.suite("integration")
def test_printed_script_takes_settings_from_every_source(tmp_path, monkeypatch):
    config = tmp_path / "client.conf"
    config.write_text("connect = file:1\ncluster_id = file\nnode_id = file\n")
    monkeypatch.setenv("TENURE_CLUSTER_ID", "variable")
    monkeypatch.setenv("TENURE_NODE_ID", "variable")
    script = printed_script("--config", config, "--set", "node_id=flag")
    for row in ("'connect', 'file:1'", "'cluster_id', 'variable'", "'node_id', 'flag'"):
        assert row in script
