"""``tenure-sql serve`` as PostgreSQL clients see it."""

from __future__ import annotations

import contextlib
import re
import shutil
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timezone

import psycopg
import pytest

import tenure
from certs import CertificateAuthority, TlsCluster
from cluster import PATIENT, Cluster
from sqlserver import PASSWORD, SERVE, SqlServer, user
from tenure import _core
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")

ENDLESS = "SELECT count(*) FROM generate_series(1, 9000000000000000000)"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with (
        Cluster(tmp_path_factory.mktemp("cluster"), 1, request_timeout=LIMIT) as cluster,
        tenure.connect(cluster.addresses, session_ttl=600, request_timeout=LIMIT) as client,
        client.acquire("orders/it's", ttl=600, timeout=LIMIT),
    ):
        yield cluster


@pytest.fixture(scope="module")
def server(cluster):
    with SqlServer(cluster) as server:
        yield server


@pytest.fixture
def connection(server):
    with server.connect() as connection:
        yield connection


def sqlstate_of(run, *arguments) -> str | None:
    """Returns the SQLSTATE with which a call fails."""
    with pytest.raises(psycopg.Error) as raised:
        run(*arguments)
    return raised.value.sqlstate


def test_show_is_equivalent_to_select(connection):
    def columns(query):
        def attempt():
            # The server cannot list the gates if the member responds late.
            with contextlib.suppress(psycopg.errors.CannotConnectNow):
                return connection.execute(query).description

        return [(column.name, column.type_code) for column in wait_until(attempt, query)]

    for name, *_ in _core.tables():
        assert columns(f"SHOW {name}") == columns(f"SELECT * FROM tenure.{name}"), name
    row = connection.execute("SELECT key, mode, waiters FROM tenure.locks").fetchone()
    assert row == ("orders/it's", "exclusive", 0)
    assert connection.execute("SHOW LOCKS LIKE 'orders/%'").fetchone()[1] == "orders/it's"
    # Gossip is disabled here. A busy member may respond too late, so poll.
    query = "SELECT peer, state, rtt_ms > 0 FROM tenure.peers"
    expected = [("n0", "alive", True)]
    wait_until(lambda: connection.execute(query).fetchall() == expected, "the member responds")


@pytest.mark.parametrize(
    "query",
    [
        "SELECT tenure.execute('SHOW LOCKS')",
        "SELECT * FROM tenure.locks('orders/%')",
        "SELECT holder, count(*) FROM tenure.locks GROUP BY holder",
        "SELECT * FROM tenure.locks JOIN tenure.waiters USING (key)",
        "WITH l AS (SELECT 1) SELECT * FROM l",
        "CREATE TABLE t (a int)",
        "COPY tenure.locks TO STDOUT",
        "CREATE UNLOGGED TABLE t (a int)",
        "DROP INDEX CONCURRENTLY i",
        "SET ROLE ada",
        "SET work_mem = '1MB'",
        "SET TIME ZONE 'Europe/Berlin'",
        "RESET ROLE",
        "SHOW ALL",
        "SHOW work_mem",
        "ABORT",
        "COMMIT AND CHAIN",
        "DISCARD PLANS",
        "MOVE NEXT FROM c",
        "CLOSE c",
        "REVOKE SELECT ON t FROM ada",
    ],
)
def test_other_sql_points_to_the_views(connection, query):
    with pytest.raises(psycopg.errors.FeatureNotSupported) as raised:
        connection.execute(query)
    assert "`python -m tenure.sql`" in raised.value.diag.message_hint


def test_describe_equals_execute_in_binary(connection):
    """Describe and Execute agree on types, and text and binary formats agree on values."""
    queries = [
        "SELECT token, key, metadata, held_ms >= 0 FROM tenure.locks",
        "SELECT '2020-01-01 10:00:00.25+02'::timestamptz, 1.5::float8, 7::oid, 7::int2",
        "SELECT 'a'::text, 'b'::name, 3::int4, 4::int8, 'x'::varchar, NULL::bool",
        "SHOW tenure.read_age_ms",
    ]
    link = connection.pgconn
    for query in queries:
        link.prepare(b"one", query.encode())
        described = link.describe_prepared(b"one")
        columns = range(described.nfields)
        assert described.nfields > 0, query
        for binary_format in (0, 1):
            result = link.exec_prepared(b"one", [], result_format=binary_format)
            assert result.error_message == b"", query
            assert [result.ftype(i) for i in columns] == [described.ftype(i) for i in columns]
        texts, binary = (
            connection.cursor(binary=binary_format).execute(query).fetchall()
            for binary_format in (False, True)
        )
        assert texts == binary, query
        connection.execute("DEALLOCATE one")


def test_parameters_are_bound(connection):
    query = "SELECT key FROM tenure.locks WHERE key LIKE %s AND waiters = %s"
    for binary in (False, True):
        cursor = connection.cursor(binary=binary)
        assert cursor.execute(query, ["orders/%", 0]).fetchall() == [("orders/it's",)]
        assert cursor.execute(query, ["orders/%", 1]).fetchall() == []
    values = (True, -7, 70_000, 2**40, 0.1, "é", datetime(2026, 1, 2, 3, 4, 5, 6, timezone.utc))
    for placeholder in ("%t", "%b"):
        echo = f"SELECT {', '.join([placeholder] * len(values))}"
        assert connection.execute(echo, values).fetchone() == values


def test_errors_have_a_sqlstate(connection):
    run = connection.execute
    assert sqlstate_of(run, "SHOW LOKS") == "42P01"
    assert sqlstate_of(run, "SELECT * FROM tenure.loks") == "42P01"
    assert sqlstate_of(run, "SELEKT 1") == "42601"
    assert sqlstate_of(run, "SET tenure.read_consistency = 'linear'") == "22023"
    assert sqlstate_of(run, "SET tenure.read_consistence = 'eventual'") == "42704"
    assert sqlstate_of(run, "ABORT MIGRATION") == "42601"
    assert sqlstate_of(run, "DELETE FROM tenure.locks") == "0A000"
    assert sqlstate_of(run, "RELEASE LOCK a") == "42501"


def test_deallocate_and_close_behave_as_in_postgresql(connection):
    run = connection.execute
    connection.pgconn.prepare(b"one", b"SELECT 1")
    assert sqlstate_of(run, 'DEALLOCATE "ONE"') == "26000"
    assert sqlstate_of(run, "DEALLOCATE") == "0A000"
    run("DEALLOCATE PREPARE ONE")
    assert sqlstate_of(run, "DEALLOCATE one") == "26000"
    assert run("DEALLOCATE ALL").statusmessage == "DEALLOCATE ALL"
    assert run("CLOSE ALL").statusmessage == "CLOSE CURSOR ALL"


def sqlstate_in(result) -> bytes | None:
    """Returns the SQLSTATE of a libpq result."""
    return result.error_field(psycopg.pq.DiagnosticField.SQLSTATE)


def test_unnamed_statement_does_not_outlive_its_replacement(connection):
    link = connection.pgconn
    for replace in (lambda: link.prepare(b"", b"SELEKT 2"), lambda: link.exec_(b"SELECT 2")):
        link.prepare(b"", b"SELECT 1")
        replace()
        assert sqlstate_in(link.exec_prepared(b"", [])) == b"26000"


def test_failed_block_rejects_session_commands(connection):
    link = connection.pgconn
    link.exec_(b"BEGIN")
    link.exec_(b"SELEKT 1")
    assert sqlstate_in(link.exec_(b"CLOSE ALL")) == b"25P02"
    assert sqlstate_in(link.exec_(b"ROLLBACK")) is None


def test_memory_of_prepared_statements_is_bounded(connection):
    link = connection.pgconn
    codes = [sqlstate_in(link.prepare(b"s%d" % n, b"SELECT $20000")) for n in range(40)]
    assert (codes[0], codes[-1]) == (None, b"54000")
    link.exec_(b"DEALLOCATE ALL")
    assert sqlstate_in(link.prepare(b"s", b"SELECT 1")) is None


def test_infinite_and_bc_timestamps_are_rejected(connection):
    for microseconds in (2**63 - 1, -(2**63), -(10**17)):
        value = microseconds.to_bytes(8, "big", signed=True)
        result = connection.pgconn.exec_params(b"SELECT $1::timestamptz", [value], None, [1], 1)
        assert sqlstate_in(result) == b"0A000"


def test_zero_byte_in_a_setting_does_not_corrupt_the_protocol(connection):
    connection.execute("SET application_name = x'610062'")
    assert connection.info.parameter_status("application_name") == r"a\0b"


def test_cancel_frees_the_worker(server):
    """More queries than may run at once are cancelled, and the next one is served."""
    with ThreadPoolExecutor(6) as pool:
        connections = [server.connect() for _ in range(6)]
        running = [
            pool.submit(sqlstate_of, connection.execute, ENDLESS) for connection in connections
        ]

        def cancelled() -> bool:
            for connection, query in zip(connections, running, strict=True):
                if not query.done():
                    connection.cancel_safe(timeout=LIMIT)
            return all(query.done() for query in running)

        wait_until(cancelled, "all queries are cancelled")
        assert {query.result() for query in running} == {"57014"}
        for connection in connections:
            assert connection.execute("SELECT 1").fetchone() == (1,)
            connection.close()


def test_garbage_input_does_not_affect_other_connections(server, connection):
    starts = [
        b"GET / HTTP/1.1\r\n\r\n",
        b"\x16\x03\x01\x00\x05hello",
        b"\x7f\xff\xff\xff" + b"x" * 100,
        b"\x00\x00\x00\x08\x00\x00\x00\x00",
        b"\x00\x00\x00\x10\x04\xd2\x16\x2e\x00\x00\x00\x01\x00\x00\x00\x00",
        b"",
    ]
    startup = b"\x00\x00\x00\x0f\x00\x03\x00\x00user\x00a\x00\x00"
    startup = len(startup).to_bytes(4, "big") + startup[4:]
    messages = [
        b"Q\x7f\xff\xff\xff",
        b"\x00\x00\x00\x00\x04",
        b"B\x00\x00\x00\x05x",
        b"Q\x00\x00\x00\x03",
    ]
    for sent in starts + [startup + message for message in messages]:
        with (
            # A connection is reset if the server closes it with unread input.
            contextlib.suppress(OSError),
            socket.create_connection((server.host, server.port), LIMIT) as link,
        ):
            link.sendall(sent)
            link.shutdown(socket.SHUT_WR)
            while link.recv(65536):
                pass
        assert connection.execute("SELECT 1").fetchone() == (1,)


def test_oversized_message_closes_the_connection(server):
    with server.connect() as connection:
        assert sqlstate_of(connection.execute, "SELECT 1" + " " * (2 << 20)) == "54000"
        assert sqlstate_of(connection.execute, "SELECT " + "(" * 100_000) == "54001"
        with pytest.raises(psycopg.OperationalError):
            connection.execute("SELECT 1" + " " * (5 << 20))
        assert connection.closed


def test_statement_timeout_cancels_a_query(connection):
    connection.execute("SET statement_timeout = '50ms'")
    assert sqlstate_of(connection.execute, ENDLESS) == "57014"


def test_excess_connections_are_rejected(server):
    with (
        contextlib.ExitStack() as stack,
        pytest.raises(psycopg.OperationalError, match="32 connections already"),
    ):
        for _ in range(33):
            stack.enter_context(server.connect())
    wait_until(lambda: connect_error(server) is None, "a connection is accepted again")


def connect_error(server) -> str | None:
    try:
        server.connect().close()
    except psycopg.OperationalError as error:
        return str(error)
    return None


def test_ddl_in_a_transaction_block_is_atomic(cluster, tmp_path):
    users = tmp_path / "users"
    users.write_text(user("ada", "owner") + user("bob", "operator"))
    users.chmod(0o600)
    with SqlServer(cluster, "--users", users) as server:
        with server.connect(user="ada", autocommit=False) as ada:
            ada.execute("CREATE COLLECTION orders AS 'a'")
            assert ada.execute("SELECT * FROM tenure.objects").fetchall() == []
            assert sqlstate_of(ada.execute, "CREATE COLLECTION orders") == "42601"
            assert sqlstate_of(ada.execute, "SELECT 1") == "25P02"
            ada.rollback()
            with ada.transaction():
                ada.execute("CREATE COLLECTION orders AS 'a'")
                with pytest.raises(psycopg.Error), ada.transaction():
                    ada.execute("CREATE INDEX by_day ON orders AS 'b'")
                    ada.execute("SELEKT 1")
            names = ada.execute("SELECT name FROM tenure.objects").fetchall()
            assert names == [("orders",)]
            ada.execute("DROP COLLECTION orders")
        with server.connect(user="bob") as bob:
            assert sqlstate_of(bob.execute, "CREATE COLLECTION orders AS 'a'") == "42501"
            assert sqlstate_of(bob.execute, "DRAIN NODE nobody") != "42501"


def test_ddl_in_one_query_string_is_atomic(cluster, tmp_path):
    users = tmp_path / "users"
    users.write_text(user("ada", "owner"))
    users.chmod(0o600)
    create, names = "CREATE COLLECTION a AS 'a'", "SELECT name FROM tenure.objects"
    with SqlServer(cluster, "--users", users) as server, server.connect(user="ada") as ada:
        ada.execute(f"{create}; ROLLBACK")
        assert sqlstate_of(ada.execute, f"{create}; SELEKT 1") == "42601"
        assert sqlstate_of(ada.execute, f"{create}; COMMIT; SELEKT 1") == "42601"
        assert sqlstate_of(ada.execute, f"{create}; DROP COLLECTION b; COMMIT") == "42704"
        assert sqlstate_of(ada.execute, f"{create}; BEGIN; ROLLBACK") == "0A000"
        assert sqlstate_of(ada.execute, f"BEGIN; COMMIT; {create}; DROP COLLECTION b") == "42704"
        assert ada.execute(names).fetchall() == []
        ada.execute(f"{create}; COMMIT; BEGIN; DROP COLLECTION a; ROLLBACK")
        assert ada.execute(names).fetchall() == [("a",)]
        ada.execute("SELECT 1; DROP COLLECTION a")
        assert ada.execute(names).fetchall() == []


def test_cluster_with_a_secret_requires_a_user_file(cluster, tmp_path):
    secret = tmp_path / "secret"
    secret.write_text("0123456789abcdef")
    secret.chmod(0o600)
    with pytest.raises(AssertionError, match="exited without another line"):
        SqlServer(cluster, f"--set=secret_file={secret}")


@pytest.mark.suite("slow")
def test_owner_is_limited_by_the_acl_of_the_server_certificate(tmp_path):
    users = tmp_path / "users"
    users.write_text(user("ada", "owner"))
    users.chmod(0o600)
    with TlsCluster(tmp_path / "cluster", 1, **PATIENT) as cluster:
        cluster[0].admin.set_acl("app * lock admin\nsql web/ revoke ddl\nsql tenure/catalog read")
        certificate = [f"--set={name}={path}" for name, path in cluster.ca.client("sql").items()]
        with (
            tenure.connect(
                cluster.addresses, node_id="app", **PATIENT, **cluster.ca.client("app")
            ) as app,
            app.acquire("pay/lock", timeout=LIMIT),
            app.acquire("web/lock", timeout=LIMIT),
            SqlServer(cluster, "--users", users, "--set=node_id=sql", *certificate) as server,
            server.connect(user="ada") as ada,
        ):
            assert ada.execute("SELECT key FROM tenure.locks").fetchall() == [("web/lock",)]
            assert sqlstate_of(ada.execute, "RELEASE LOCK 'pay/lock'") == "42501"
            assert sqlstate_of(ada.execute, "CREATE COLLECTION pay/t AS ''") == "42501"
            ada.execute("CREATE COLLECTION web/t AS ''")
            assert [row["name"] for row in app.admin.execute("SHOW OBJECTS").dicts()] == ["web/t"]
            assert 'user="ada" statement="CREATE' in server.stop().err


def test_oversized_user_file_is_rejected(cluster, tmp_path):
    users = tmp_path / "users"
    largest = (user("ada", "viewer") + "#").ljust(1 << 20)
    users.write_text(largest)
    users.chmod(0o600)
    with SqlServer(cluster, "--users", users) as server:
        server.connect(user="ada").close()
        users.write_text(largest + "\n")
        with pytest.raises(psycopg.OperationalError):
            server.connect(user="ada").close()
    command = [*SERVE, f"--connect={cluster.addresses[0]}", "--users", users]
    rejected = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT, check=False)
    assert rejected.returncode != 0
    assert f"cannot read {users}: it exceeds the limit of 1 MiB" in rejected.stderr


def test_one_user_cannot_take_all_connections(cluster, tmp_path):
    users = tmp_path / "users"
    users.write_text(user("ada", "viewer") + user("bob", "viewer"))
    users.chmod(0o600)
    with SqlServer(cluster, "--users", users) as server, contextlib.ExitStack() as stack:
        for _ in range(16):
            stack.enter_context(server.connect(user="ada"))
        with pytest.raises(psycopg.OperationalError, match="quota of 16 connections"):
            server.connect(user="ada")
        server.connect(user="bob").close()


def test_scram_and_tls(cluster, tmp_path):
    ca = CertificateAuthority(tmp_path / "certs")
    files = ca.issue("server")
    users = tmp_path / "users"
    users.write_text("# who\n" + user("viewer", "viewer"))
    users.chmod(0o600)
    encrypted = ["--tls-cert", files["tls_cert"], "--tls-key", files["tls_key"]]
    with SqlServer(cluster, "--users", users, *encrypted) as server:
        for options in (
            {"sslmode": "verify-ca", "sslrootcert": files["tls_ca"]},
            {"sslmode": "require", "channel_binding": "require"},
            {"sslmode": "require", "sslnegotiation": "direct"},
        ):
            with server.connect(**options) as connection:
                assert connection.pgconn.ssl_in_use
                assert connection.execute("SELECT 1").fetchone() == (1,)
        for rejected, text in (
            ({"sslmode": "disable"}, "sslmode=require"),
            ({"password": "wrong"}, "password authentication failed"),
            ({"user": "nobody"}, "password authentication failed"),
        ):
            with pytest.raises(psycopg.OperationalError, match=text):
                server.connect(**rejected)
        # The file is read for each login.
        users.write_text(users.read_text() + user("late", "viewer"))
        server.connect(user="late").close()
        assert re.search("password authentication failed.*sql_password.*address", server.stop().err)
    users.chmod(0o644)
    for arguments in (
        ["--users", users],
        ["--tls-cert", files["tls_ca"], "--tls-key", files["tls_key"]],
        ["--tls-cert", tmp_path / "none", "--tls-key", files["tls_key"]],
    ):
        with pytest.raises(AssertionError, match="exited without another line"):
            SqlServer(cluster, *arguments)


@pytest.mark.skipif(shutil.which("openssl") is None, reason="cannot find openssl")
def test_ed25519_certificate_works_without_channel_binding(cluster, tmp_path):
    users, certificate, key = (tmp_path / name for name in ("users", "cert.pem", "key.pem"))
    users.write_text(user("viewer", "viewer"))
    users.chmod(0o600)
    request = ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=server"]
    subprocess.run([*request, "-out", certificate, "-keyout", key], check=True, timeout=LIMIT)
    with SqlServer(
        cluster, "--users", users, "--tls-cert", certificate, "--tls-key", key
    ) as server:
        server.connect(sslmode="require").close()


def test_non_loopback_listener_requires_passwords_and_warns_of_plaintext(cluster, tmp_path):
    arguments = [*SERVE, f"--connect={cluster.addresses[0]}", "--listen=0.0.0.0:0"]
    rejected = subprocess.run(arguments, capture_output=True, text=True, timeout=LIMIT, check=False)
    assert "requires authentication" in rejected.stderr
    users = tmp_path / "users"
    users.write_text(user("ada", "viewer"))
    users.chmod(0o600)
    with SqlServer(cluster, "--listen=0.0.0.0:0", "--users", users) as server:
        assert "unencrypted; pass --tls-cert" in server.stop().err


def test_read_consistency_changes_what_is_read(tmp_path):
    """Without a quorum, only eventually consistent reads return rows."""
    with (
        Cluster(tmp_path, 2) as cluster,
        SqlServer(cluster, timeout=scaled(1.0)) as server,
        server.connect() as connection,
    ):
        sessions = "SELECT * FROM tenure.sessions"
        wait_until(lambda: query_sqlstate(connection, sessions) is None, "the cluster has a quorum")
        cluster.kill(1 - cluster.leader())
        wait_until(lambda: query_sqlstate(connection, sessions) == "57P03", "the quorum is lost")
        with server.connect(options="-c tenure.read_consistency=eventual") as stale:
            wait_until(lambda: query_sqlstate(stale, sessions) is None, "a stale read succeeds")
            assert stale.execute("SHOW tenure.read_consistency").fetchone() == ("eventual",)
        # The write is never sent, so its outcome is known.
        with tenure.connect(cluster.addresses, request_timeout=scaled(1.0)) as client:

            def write_error() -> str:
                with pytest.raises(tenure.UnavailableError) as raised:
                    client.admin.execute("CREATE COLLECTION orders AS 'a'")
                return str(raised.value)

            wait_until(lambda: "SQLSTATE 57P03" in write_error())


def query_sqlstate(connection, query: str) -> str | None:
    try:
        connection.execute(query)
    except psycopg.Error as error:
        return error.sqlstate
    return None


def test_sigterm_shuts_down_gracefully(cluster):
    with SqlServer(cluster) as server, contextlib.closing(server.connect()) as connection:
        waiting = threading.Event()

        def run() -> str | None:
            waiting.set()
            return sqlstate_of(connection.execute, ENDLESS)

        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(run)
            assert waiting.wait(LIMIT)
            exited = server.stop()
            assert running.result(LIMIT) in {"57014", "57P01", None}
        assert exited.code == 0, exited.err


@pytest.mark.suite("sql")
@pytest.mark.skipif(
    shutil.which("psql") is None, reason="cannot find psql; run `make test-all PARTS=sql`"
)
def test_psql_commands(server):
    commands = [
        *(r"\l", r"\d", r"\dt", r"\dv", r"\di", r"\dn", r"\du", r"\dp", r"\df", r"\dT", r"\ds"),
        *(r"\dx", r"\dt+", r"\d+ tenure.locks", r"\d tenure.locks", r"\conninfo"),
        "SHOW LOCKS",
        *(f"SELECT * FROM tenure.{name}" for name, *_ in _core.tables()),
    ]
    arguments = [word for command in commands for word in ("-c", command)]
    link = f"host={server.host} port={server.port} user=ada dbname=tenure"
    result = subprocess.run(
        ["psql", "-X", "-v", "ON_ERROR_STOP=1", link, *arguments],
        capture_output=True,
        text=True,
        timeout=4 * LIMIT,
        check=False,
        env={"PGPASSWORD": PASSWORD, "PATH": "/usr/bin:/bin", "LANG": "C.UTF-8"},
    )
    assert result.returncode == 0, result.stderr
    assert "orders/it's" in result.stdout
    assert "remaining_ms" in result.stdout
