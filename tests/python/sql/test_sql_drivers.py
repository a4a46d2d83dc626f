"""Drivers and poolers that connect to ``tenure-sql serve``. The part ``sql`` installs them."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import psycopg
import pytest

import tenure
from cluster import Cluster, free_address
from programs import Program
from sqlserver import PASSWORD, SqlServer, user
from tenure import _core
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("sql")

JDBC = Path("/usr/share/java/postgresql.jar")
PGBOUNCER = shutil.which("pgbouncer", path=f"{os.environ['PATH']}:/usr/sbin")
SETUP_HINT = "run `scripts/setup.sh .venv drivers`"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with (
        Cluster(tmp_path_factory.mktemp("cluster"), 1, request_timeout=LIMIT) as cluster,
        tenure.connect(cluster.addresses, request_timeout=LIMIT, session_ttl=LIMIT) as client,
        client.acquire("orders", ttl=600, timeout=LIMIT),
    ):
        yield cluster


@pytest.fixture(scope="module")
def server(cluster):
    with SqlServer(cluster) as server:
        yield server


@pytest.mark.skipif(
    not (JDBC.exists() and shutil.which("javac")),
    reason=f"cannot find the JDBC driver or a JDK; {SETUP_HINT}",
)
def test_jdbc_metadata(server):
    link = f"jdbc:postgresql://{server.host}:{server.port}/tenure?user=ada"
    program = Path(__file__).with_name("Metadata.java")
    result = subprocess.run(
        ["java", "-cp", str(JDBC), str(program), link],
        capture_output=True,
        text=True,
        timeout=4 * LIMIT,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    rows = [line.split("\t") for line in result.stdout.splitlines()]
    results = {name: [row[1:] for row in rows if row[0] == name] for name, *_ in rows}
    assert ["tenure"] in [row[:1] for row in results["schemas"]]
    assert "locks" in [row[2] for row in results["tables"]]
    columns = {name: str(len(columns)) for name, _, columns in _core.tables()}
    assert dict(results["read"]) == columns
    assert [row[3] for row in results["columns"]][:3] == ["token", "key", "holder"]
    assert [row[0] for row in results["locks"]] == ["orders"] * 7
    assert len(results["series"]) == 25


async def test_asyncpg(server):
    asyncpg = pytest.importorskip("asyncpg", reason=f"cannot import asyncpg; {SETUP_HINT}")
    link = await asyncpg.connect(host=server.host, port=server.port, user="ada", ssl=False)
    try:
        row = await link.fetchrow("SELECT key, token FROM tenure.locks WHERE waiters = $1", 0)
        assert row["key"] == "orders"
        async with link.transaction():
            assert await link.fetchval("SHOW server_encoding") == "UTF8"
        # asyncpg waits for the result of Parse before it sends Sync.
        with pytest.raises(asyncpg.FeatureNotSupportedError):
            await link.fetch("SELECT max(token) FROM tenure.locks", timeout=LIMIT)
        await link.reset()
    finally:
        await link.close()


def test_pg8000(server):
    native = pytest.importorskip("pg8000.native", reason=f"cannot import pg8000; {SETUP_HINT}")
    link = native.Connection("ada", host=server.host, port=server.port, password="")
    try:
        found = link.run("SELECT key FROM tenure.locks WHERE key = :key", key="orders")
        assert found == [["orders"]]
    finally:
        link.close()


def test_sqlalchemy_reflects(server):
    sqlalchemy = pytest.importorskip("sqlalchemy", reason=f"cannot import sqlalchemy; {SETUP_HINT}")
    link = f"postgresql+psycopg://ada@{server.host}:{server.port}/tenure"
    engine = sqlalchemy.create_engine(link)
    try:
        table = sqlalchemy.Table(
            "locks", sqlalchemy.MetaData(), schema="tenure", autoload_with=engine
        )
        with engine.connect() as connection:
            rows = connection.execute(sqlalchemy.select(table.c.key)).fetchall()
        assert rows == [("orders",)]
    finally:
        engine.dispose()


@pytest.mark.skipif(PGBOUNCER is None, reason=f"cannot find pgbouncer; {SETUP_HINT}")
def test_scram_tls_pgbouncer(cluster, tmp_path):
    users = tmp_path / "users"
    users.write_text(user("ada", "viewer"))
    users.chmod(0o600)
    with SqlServer(cluster, "--users", users) as server:
        host, _, port = free_address().rpartition(":")
        passwords = tmp_path / "passwords"
        passwords.write_text(f'"ada" "{PASSWORD}"\n')
        settings = tmp_path / "pgbouncer.ini"
        settings.write_text(
            f"[databases]\ntenure = host={server.host} port={server.port}\n"
            f"[pgbouncer]\nlisten_addr = {host}\nlisten_port = {port}\nunix_socket_dir =\n"
            f"auth_type = scram-sha-256\nauth_file = {passwords}\npool_mode = transaction\n"
        )
        tmp_path.chmod(0o755)
        pooler = Program([PGBOUNCER, *_not_as_root(tmp_path), str(settings)])
        try:
            link = {"host": host, "port": int(port), "user": "ada", "prepare_threshold": None}

            def serves_queries() -> bool:
                try:
                    with server.connect(**link) as connection:
                        return connection.execute("SELECT 1").fetchone() == (1,)
                except psycopg.OperationalError:
                    return False

            wait_until(serves_queries, "the pooler serves queries")
        finally:
            pooler.kill()


def _not_as_root(directory: Path) -> list[str]:
    """Returns the option that makes pgbouncer drop root, as which it cannot run."""
    if directory.stat().st_uid != 0:
        return []
    for path in (directory, *directory.iterdir()):
        shutil.chown(path, "postgres")
    return ["-u", "postgres"]
