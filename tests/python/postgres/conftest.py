"""Fixtures for real PostgreSQL servers with the extension of ``integrations/postgres``."""

from __future__ import annotations

import contextlib
import functools
import os
import shutil
import sys
from pathlib import Path

import pytest
from pgviews import AS_OWNER, owned_directory

import native
from cluster import Cluster, free_address
from etcdserver import etcd
from paths import ROOT, TARGET
from pgservers import Installation, LeaseService, Server
from waiting import LIMIT


def link_or_copy(source: str, target: str) -> None:
    try:
        os.link(source, target)
    except OSError:
        shutil.copy2(source, target)


def relocate(directory: Path, root: Path) -> Path:
    """Copies an installed tree to the same path under ``root``.

    The servers' user may be unable to read the checkout, and tests must not change the system.
    """
    copy = root / directory.relative_to("/")
    unused = shutil.ignore_patterns("pg_tenure*", "bitcode", "man", "terminfo")
    shutil.copytree(directory, copy, symlinks=True, ignore=unused, copy_function=link_or_copy)
    return copy


def copy_system_postgres(root: Path) -> Path:
    """Returns the directory of the original's programs."""

    def directory(name: str) -> Path:
        return Path(native.run(["pg_config", f"--{name}"]).stdout.strip())

    if not (
        shutil.which("pg_config")
        and (directory("bindir") / "postgres").exists()
        and (directory("includedir-server") / "postgres.h").exists()
    ):
        pytest.skip("no PostgreSQL server or headers (scripts/setup.sh VENV postgresql-dev)")
    for name in "bindir", "pkglibdir", "sharedir":
        relocate(directory(name), root)
    return directory("bindir")


def copy_conda_postgres(version: str, root: Path) -> Path:
    """Like ``copy_system_postgres``. These programs contain their path, which a clone rewrites."""
    original = native.built(TARGET / f"tools/postgres-{version}", "test-all PARTS=postgres")
    clone = ["micromamba", "create", "-qy", "--clone", original, "-p", f"{root}{original}"]
    native.run(clone, 4 * LIMIT)
    return original / "bin"


def install_postgres(version: str, prefix: Path, root: Path) -> Installation:
    if version == "system":
        original, build = copy_system_postgres(root), TARGET / "postgres/debug"
    else:
        original, build = copy_conda_postgres(version, root), TARGET / f"postgres-{version}/debug"
    programs = root / original.relative_to("/")
    extension = native.built(build / "pg_tenure.so", "test-all PARTS=postgres")
    make = ["make", "-f", ROOT / "integrations/postgres/Makefile", "--assume-old", extension.name]
    make += ["install", f"PG_CONFIG={original}/pg_config", f"DESTDIR={root}"]
    native.run_build(
        make, cwd=build, env={**os.environ, "PKG_CONFIG_PATH": f"{prefix}/lib/pkgconfig"}
    )
    for library in prefix.glob("lib/libtenure.so.*"):
        copy = Path(shutil.copy(library, root, follow_symlinks=False))
        if not copy.is_symlink():
            copy.chmod(0o755)

    template = root / "template"
    as_owner = {"cwd": root, "env": {**os.environ, "LD_LIBRARY_PATH": str(root)}, **AS_OWNER}
    options = ["--no-sync", "--no-locale", "--wal-segsize=1", "-EUTF8", "-Atrust", "-Upostgres"]
    native.run([programs / "initdb", *options, template], **as_owner)
    with (template / "pg_hba.conf").open("a") as rules:
        rules.write("host all,replication all 127.0.0.0/8 trust\n")
    command = [programs / "postgres", "--single", "-F", "-cexit_on_error=on", "-D", template]
    schema = "CREATE TABLE t (id bigint); CREATE EXTENSION pg_tenure\n"
    native.run([*command, "postgres"], input=schema, **as_owner)
    return Installation(programs, root, template)


@pytest.fixture(scope="session")
def installations(prefix):
    with contextlib.ExitStack() as stack:
        yield functools.cache(
            lambda version: install_postgres(
                version, prefix, stack.enter_context(owned_directory())
            )
        )


@pytest.fixture
def installation(request, installations):
    """The system's PostgreSQL, or the version with which the test is parametrized."""
    return installations(getattr(request, "param", "system"))


@pytest.fixture(scope="session")
def patroni_python():
    """A Python with Patroni that the servers' user can run."""
    with owned_directory() as root:
        yield (
            relocate(native.built(TARGET / "tools/patroni", "test-all PARTS=postgres"), root)
            / "bin/python"
        )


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
