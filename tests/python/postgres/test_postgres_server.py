"""The PostgreSQL extension on one server: what it rejects, and how it survives process failures."""

from __future__ import annotations

import contextlib
import functools
import os
import shutil
import signal
import subprocess
import sys
import time

import psycopg
import pytest
from pgviews import AS_OWNER

import native
from cluster import free_address, host
from paths import ROOT
from pgservers import Workload, paused, retry
from waiting import wait_until

pytestmark = pytest.mark.suite("postgres")
on_all_versions = pytest.mark.parametrize(
    "installation", ["system", "16", "17", "18"], indirect=True
)
on_both_services = pytest.mark.parametrize("lease_service", ["tenure", "etcd"], indirect=True)

PGBOUNCER = "/usr/sbin/pgbouncer"
# For the tests in which no write may fail, even on a slow machine.
VERY_LONG_LEASE = {"tenure.lease_ttl": "120s"}
FORCE_PARALLEL = (
    "SELECT set_config(name, 'on', false) FROM pg_settings "
    "WHERE name IN ('force_parallel_mode', 'debug_parallel_query')"
)
REJECTED = [
    "INSERT INTO t VALUES (1)",
    "SET synchronous_commit = off; INSERT INTO t VALUES (1)",
    "BEGIN READ WRITE; SAVEPOINT s; INSERT INTO t VALUES (1); COMMIT",
    "DO $$ BEGIN INSERT INTO t VALUES (1); COMMIT; END $$",
    "BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'new'",
    "COMMIT PREPARED 'old'",
    "ROLLBACK PREPARED 'old'",
    "CREATE TABLE u ()",
    "CREATE TEMPORARY TABLE u ()",
    "CREATE INDEX CONCURRENTLY ON t (id)",
    "CREATE DATABASE d",
    "TRUNCATE other",
    "DELETE FROM t WHERE false",
    "WITH gone AS (DELETE FROM t WHERE false RETURNING id) SELECT * FROM gone",
    "COPY t FROM '/dev/null'",
    "SELECT * FROM t FOR UPDATE",
    "SELECT pg_logical_emit_message(true, 'prefix', 'text')",
    f"{FORCE_PARALLEL}; CREATE TABLE u AS SELECT * FROM t",
]
PASSING = [
    "SELECT count(*) FROM t",
    f"{FORCE_PARALLEL}; SELECT count(*) FROM t",
    "SELECT nextval('numbers')",
    "EXPLAIN DELETE FROM t",
    "NOTIFY channel",
    "VACUUM other",
    "CHECKPOINT",
    "ALTER SYSTEM SET work_mem = '8MB'",
    "SELECT pg_logical_emit_message(false, 'prefix', 'text')",
]


def begin(server, query):
    """Returns a session whose open transaction has run ``query``."""
    with contextlib.ExitStack() as cleanup:
        session = cleanup.enter_context(server.connect())
        session.execute(f"BEGIN; {query}")
        cleanup.pop_all()
    return session


@contextlib.contextmanager
def pooler(server):
    """Runs PgBouncer in front of a server, and yields a function that connects to it."""
    if not os.path.exists(PGBOUNCER):
        pytest.skip("no PgBouncer (scripts/setup.sh VENV pgbouncer)")
    address, port = free_address().split(":")
    config = server.data / "pgbouncer.ini"
    config.write_text(
        f"[databases]\npostgres = host={server.host} port={server.port} user=postgres\n"
        f"[pgbouncer]\nlisten_addr = {address}\nlisten_port = {port}\nunix_socket_dir =\n"
        "auth_type = any\npool_mode = transaction\n"
    )
    config.chmod(0o644)
    with subprocess.Popen([PGBOUNCER, config], cwd=server.data, **AS_OWNER) as process:
        try:
            yield functools.partial(
                psycopg.connect, host=address, port=port, user="postgres", autocommit=True
            )
        finally:
            process.kill()


@pytest.fixture
def server(start_postgres):
    server = start_postgres("a")
    server.wait_writable()
    return server


@on_all_versions
def test_fenced_server_rejects_exactly_the_documented_statements(server):
    server.retry("CREATE TABLE IF NOT EXISTS other (); CREATE SEQUENCE IF NOT EXISTS numbers")
    server.retry("SELECT nextval('numbers')")
    prepared = "SELECT gid FROM pg_prepared_xacts"
    prepare = "BEGIN; INSERT INTO t VALUES (2); PREPARE TRANSACTION 'old'"
    retry(lambda: server.execute(prepared) or server.execute(prepare), "a prepared transaction")
    with paused([server.worker()]):
        server.wait_fenced()
        assert server.execute("SHOW transaction_read_only") == ["on"]
        assert [query for query in REJECTED if not server.rejects(query)] == []
        for query in PASSING:
            server.execute(query)
    assert server.execute(prepared) == ["old"]
    retry(lambda: server.execute(prepared) and server.execute("COMMIT PREPARED 'old'"), "a commit")
    assert server.rows() & {1, 2} == {2}


@on_all_versions
def test_rejected_transaction_changes_no_foreign_table(server, start_postgres):
    remote = start_postgres("remote", stock=True)
    server.retry(f"""
        CREATE EXTENSION IF NOT EXISTS postgres_fdw;
        CREATE SERVER IF NOT EXISTS r FOREIGN DATA WRAPPER postgres_fdw
          OPTIONS (host '{remote.host}', port '{remote.port}');
        CREATE USER MAPPING IF NOT EXISTS FOR postgres SERVER r OPTIONS (user 'postgres');
        CREATE FOREIGN TABLE IF NOT EXISTS far (id bigint) SERVER r OPTIONS (table_name 't')
    """)
    remote.execute("INSERT INTO t VALUES (1)")
    with retry(lambda: begin(server, "DELETE FROM far"), "a transaction") as open_transaction:
        with paused([server.worker()]):
            server.wait_fenced()
            with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
                open_transaction.execute("COMMIT")
            for query in "DELETE FROM far", "TRUNCATE far", "COPY far FROM PROGRAM 'echo 2'":
                assert server.rejects(f"BEGIN; {query}; INSERT INTO t VALUES (1); COMMIT")
        assert remote.rows() == {1}
    server.retry("BEGIN; DELETE FROM far; COMMIT")
    assert remote.rows() == set()


def test_fenced_server_does_not_acknowledge_an_insert_that_finds_its_row(server):
    server.retry("CREATE UNIQUE INDEX IF NOT EXISTS once ON t (id) WHERE id > 0")
    insert = "INSERT INTO t VALUES (1) ON CONFLICT DO NOTHING"
    server.retry(insert)
    open_transaction = retry(lambda: begin(server, insert), "a transaction")
    with open_transaction, paused([server.worker()]):
        server.wait_fenced()
        assert server.rejects(insert)
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            open_transaction.execute("COMMIT")


@on_all_versions
def test_pooler_that_first_meets_a_fenced_server_becomes_writable(server):
    with pooler(server) as connect:
        with paused([server.worker()]):
            server.wait_fenced()
            retry(connect, "the pooler responds").close()
            with pytest.raises(psycopg.OperationalError, match="read-only"):
                connect(target_session_attrs="read-write")
            session = server.connect()

        def write():
            with connect(target_session_attrs="read-write") as pooled:
                pooled.execute("INSERT INTO t VALUES (1)")

        retry(write, "a commit through the pooler")
    # A pooler resets the settings that the server has reported.
    with session:
        session.execute("SET default_transaction_read_only = on")
        assert session.info.parameter_status("default_transaction_read_only") == "on"


@on_both_services
def test_reload_changes_the_address_of_the_lease_service(start_postgres, lease_service):
    primary = start_postgres("a", **VERY_LONG_LEASE)
    primary.wait_writable()
    standby = start_postgres("b", primary, **VERY_LONG_LEASE)
    with Workload(primary) as load:
        load.wait(primary, acknowledged=True)
        for server in primary, standby:
            server.wait_state("holding" if server is primary else "standby")
            address = lease_service.config(lease_service.address)
            server.reload_settings(f"node_id = {server.name}\n{address}\n")
            server.wait_logged("reloaded")
            server.links["lease"].close()
        load.wait(primary, acknowledged=True)
    assert not load.failures()
    primary.stop()
    standby.execute("SELECT tenure_pre_promote()")
    standby.promote()
    standby.wait_writable()
    assert not load.lost(standby)


@on_both_services
def test_reload_of_a_wrong_file_keeps_the_settings(start_postgres, lease_service):
    server = start_postgres("a", **VERY_LONG_LEASE)
    server.wait_writable()
    correct = server.config_file.read_text()
    mistakes = [
        (f"{correct}nonsense\n", "line 3"),
        (f"{correct}node_id = b\n", "only a restart"),
        (f"{correct}{lease_service.config(free_address())}\n", "refused"),
        (f"{correct}etcd_prefix = other/\n", "only a restart"),
    ]
    with Workload(server) as load:
        for text, reason in mistakes:
            server.reload_settings(text)
            assert "reload" in server.wait_state("holding", reason)["remedy"]
            load.wait(server, acknowledged=True)
        server.reload_settings(correct)
        wait_until(lambda: server.status()["remedy"] is None)
    assert not load.failures()


@on_both_services
def test_long_lease_outlasts_a_stall_of_the_lease_service(start_postgres):
    server = start_postgres("a", **VERY_LONG_LEASE)
    server.wait_writable()
    with Workload(server) as load:
        with server.disconnected("lease"):
            # Longer than the default TTL of a lease, and of a session.
            time.sleep(11)
        load.wait(server, acknowledged=True)
    assert not load.failures()


def test_session_from_a_fenced_period_can_write_after_the_gate_reopens(server):
    insert = "INSERT INTO t VALUES (1)"

    def write_in_old_session():
        with paused([server.worker()]):
            server.wait_fenced()
            session = server.connect()
        with session:

            def is_committed():
                try:
                    return session.execute(insert)
                except psycopg.errors.ReadOnlySqlTransaction:
                    return None

            wait_until(is_committed)

    # An uncertain commit ends the session.
    retry(write_in_old_session, "a commit")


@pytest.mark.parametrize("lease_service", ["tenure", "etcd"], indirect=True)
def test_gate_reopens_after_an_outage_of_the_lease_service(server):
    # The last holder needs no manager.
    server.configure({"tenure.manager_command": "false"})
    with server.disconnected("lease"):
        wait_until(lambda: server.log.count("cannot read the handover record"))
        server.wait_fenced()
    server.wait_writable()


@pytest.mark.parametrize(
    ("process", "how"),
    [("worker", signal.SIGTERM), ("worker", signal.SIGKILL), ("backend", signal.SIGKILL)],
    ids=["worker-restart", "worker-crash", "backend-crash"],
)
def test_gate_reopens_after_a_process_is_killed(server, process, how):
    worker = server.worker()
    with Workload(server) as load, server.connect() as victim:
        load.wait(server, acknowledged=True)
        os.kill(worker if process == "worker" else victim.info.backend_pid, how)
        wait_until(lambda: server.worker() != worker)
        load.wait(server, acknowledged=True)
    assert not load.lost(server)


@on_all_versions
def test_backend_that_is_terminated_with_a_permit_does_not_block_the_drain(start_postgres):
    server = start_postgres("a", synchronous_standby_names="absent", **{"tenure.lease_ttl": "10s"})
    terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event='SyncRep'"
    with Workload(server) as load:
        wait_until(lambda: server.execute(terminate))
        server.wait_logged("cannot acknowledge a commit")
        server.stop()
    assert not load.acknowledged(server)
    assert "releasing the lease" in server.log


def test_commit_that_fails_after_it_took_a_permit_does_not_block_the_drain(start_postgres):
    server = start_postgres("a", max_prepared_transactions=0, **{"tenure.lease_ttl": "10s"})

    def prepare():
        with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState) as failure:
            server.execute("BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'p'")
        return failure

    retry(prepare, "an error after the permit")
    server.stop()
    assert "releasing the lease" in server.log


@pytest.mark.parametrize("is_prepared", [False, True])
def test_logical_replication_stops_while_fenced(server, start_postgres, is_prepared):
    publisher = start_postgres("publisher", stock=True, wal_level="logical")
    create = "CREATE TABLE IF NOT EXISTS published (id int)"
    server.retry(create)
    publisher.execute(f"{create}; CREATE PUBLICATION p FOR TABLE published")
    publisher.execute("SELECT pg_create_logical_replication_slot('s', 'pgoutput', false, true)")
    source = f"host={publisher.host} port={publisher.port} user=postgres"
    subscribe = (
        f"CREATE SUBSCRIPTION s CONNECTION '{source}' PUBLICATION p "
        "WITH (create_slot = false, copy_data = false, two_phase = true)"
    )
    exists = "SELECT 1 FROM pg_subscription"
    retry(lambda: server.execute(exists) or server.execute(subscribe), "a subscription")
    publisher.execute("BEGIN; INSERT INTO published VALUES (1); PREPARE TRANSACTION 'p'")
    wait_until(lambda: server.execute("SELECT 1 FROM pg_prepared_xacts"))
    with paused([server.worker()]):
        server.wait_fenced()
        start = len(server.log)
        publisher.execute(
            "COMMIT PREPARED 'p'" if is_prepared else "INSERT INTO published VALUES (2)"
        )
        wait_until(lambda: "does not hold the lease" in server.log[start:])
        assert 2 not in server.execute("SELECT id FROM published")
    wait_until(lambda: server.execute("SELECT id FROM published") == [1 if is_prepared else 2])


@pytest.mark.parametrize("config", ["node_id = a\n", "connect = 127.0.0.1:1\n"])
def test_incomplete_configuration_keeps_the_gate_closed(server, config):
    complete = server.config_file.read_text()
    server.stop()
    server.config_file.write_text(config)
    server.start()
    server.wait_logged("set node_id, and either connect or etcd")
    assert server.rejects()
    server.config_file.write_text(f"{complete}gate.mode = disabled\n")
    server.wait_state("misconfigured", "use tenure.mode")
    assert server.rejects()
    server.config_file.write_text(complete)
    server.wait_writable()


def test_mode_changes_without_the_worker(server):
    with paused([server.worker()]):
        for mode in "disabled", "log-only":
            server.wait_fenced()
            server.configure({"tenure.mode": mode})
            server.wait_writable()
            assert server.execute("SHOW transaction_read_only") == ["off"]
            assert ("block-write would not acknowledge" in server.log) == (mode == "log-only")
            server.execute("SELECT tenure_pre_promote()")
            server.configure({"tenure.mode": "block-write"})
        server.wait_fenced()


@pytest.mark.parametrize("service_name", ["tenure", "etcd"])
def test_demo_fails_over(installation, service_name):
    if service_name == "etcd" and not shutil.which("etcd"):
        pytest.skip("no etcd (scripts/setup.sh VENV etcd)")
    path = os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]])
    script = ROOT / "integrations/postgres/demo.sh"
    result = native.run([script, service_name], env={**os.environ, "PATH": path, "HOST": host()})
    assert "does not hold the lease" in result.stdout
