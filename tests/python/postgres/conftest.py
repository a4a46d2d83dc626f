"""Fixtures for real PostgreSQL servers with the extension of ``integrations/postgres``."""

from __future__ import annotations

import contextlib
import shutil
import sys
from pathlib import Path

import pytest
from pgviews import AS_OWNER, owned_directory

import native
from cluster import Cluster, free_address
from etcdserver import etcd
from paths import TARGET
from pgservers import Installation, LeaseService, Server


def pg_config(option: str) -> Path:
    return Path(native.run(["pg_config", option]).stdout.strip())


@pytest.fixture(scope="session")
def installation(prefix):
    if not (
        shutil.which("pg_config")
        and (pg_config("--bindir") / "postgres").exists()
        and (pg_config("--includedir-server") / "postgres.h").exists()
    ):
        pytest.skip("no PostgreSQL server or headers (scripts/setup.sh VENV postgresql-dev)")
    programs = pg_config("--bindir")
    with owned_directory() as root:
        # The servers' user may be unable to read the checkout.
        extension = native.built(TARGET / "postgres/debug/pg_tenure.so", "postgres-extension")
        for library in (extension, *prefix.glob("lib/libtenure.so.*")):
            copy = Path(shutil.copy(library, root, follow_symlinks=False))
            if not copy.is_symlink():
                copy.chmod(0o755)
        template = root / "template"
        options = ["--no-sync", "--no-locale", "--wal-segsize=1", "-EUTF8", "-Atrust", "-Upostgres"]
        native.run([programs / "initdb", *options, template], cwd=root, **AS_OWNER)
        with (template / "pg_hba.conf").open("a") as rules:
            rules.write("host all,replication all 127.0.0.0/8 trust\n")
        command = [programs / "postgres", "--single", "-F", "-D", template, "postgres"]
        native.run(command, input="CREATE TABLE t (id bigint)\n", cwd=root, **AS_OWNER)
        yield Installation(programs, root, template)


@pytest.fixture
def lease_service(request, tmp_path):
    """A Tenure cluster, or etcd if the test is parametrized with it."""
    if getattr(request, "param", "tenure") == "etcd":
        with etcd(tmp_path) as url:
            yield LeaseService("etcd", url.removeprefix("http://"))
        return
    # Nothing listens on the advertised address, so a client cannot bypass its proxy.
    clients = {"listen_clients": free_address(), "advertise_clients": free_address()}
    with Cluster(tmp_path, 1, timing={}, **clients):
        yield LeaseService("connect", clients["listen_clients"])


@pytest.fixture
def start_postgres(installation, lease_service):
    """``start_postgres(name, primary, **settings)`` starts a server, and stops it at the end."""
    with owned_directory() as root, contextlib.ExitStack() as cleanup:

        def start(name, primary=None, *, stock=False, **settings):
            service = None if stock else lease_service
            server = Server(installation, root, name, service, primary, settings)
            cleanup.callback(lambda: sys.stderr.write(f"--- {name}\n{server.log[-6000:]}\n"))
            cleanup.callback(server.close)
            server.start()
            if primary:
                primary.wait_streaming()
            return server

        yield start
