"""A catalog host does not drop changes that the cluster has lost, until an operator says so."""

from __future__ import annotations

import contextlib
import shutil
import signal

import pytest

import tenure
from cluster import TIMING, free_address
from shell import tenure_command
from waiting import LIMIT, scaled_ms, wait_until

pytestmark = pytest.mark.suite("integration")

SESSION_TTL_MS = scaled_ms(4_000)
"""The shortest TTL that ``TIMING`` allows. A restore waits this long."""
MEMBER = """
import sys, tenure
directory, address = sys.argv[1:]
identity = dict(node_id="a", data_dir=directory, listen=address, peers=dict(a=address))
node = tenure.Node(**identity, **{settings})
node.wait_ready()
print("ready", flush=True)
sys.stdin.read()
""".format(settings={**TIMING, "session_ttl": SESSION_TTL_MS / 1000})


class Member:
    """The only member of a cluster."""

    def __init__(self, start, root):
        self.start_program, self.root = start, root
        self.directory, self.address = root / "a", free_address()
        self.start()

    def start(self):
        self.process = self.start_program(MEMBER, str(self.directory), self.address)
        self.process.expect("ready")

    def command(self, *words):
        result = tenure_command(*words, f"--set=session_ttl_ms={SESSION_TTL_MS}")
        assert result.returncode == 0, result.stderr

    def save(self):
        self.command("snapshot", "save", self.root / "backup", "--connect", self.address)

    def restore(self):
        self.process.kill()
        shutil.rmtree(self.directory)
        target = ("--node-id", "a", "--data-dir", self.directory)
        self.command("snapshot", "restore", self.root / "backup", *target)
        self.start()

    def connect(self, name, **settings):
        return tenure.connect(self.address, node_id=name, **settings)

    def create(self, name):
        with self.connect("operator") as node:
            node.admin.execute(f"CREATE COLLECTION {name} AS ''")

    def stalled_hosts(self):
        with self.connect("operator") as node:
            rows = node.admin.execute("SHOW HOSTS").dicts()
        return {row["node"]: row["stalled"] for row in rows if row["stalled"]}


class Database:
    """A host's stored schema, which outlives its processes."""

    def __init__(self, name):
        self.name, self.position, self.names = name, None, set()

    def apply(self, batch):
        created = {effect.name for effect in batch.effects}
        self.names = created if batch.reset else self.names | created
        self.position = batch.position

    @contextlib.contextmanager
    def run(self, member, **settings):
        with (
            member.connect(self.name, **settings) as node,
            node.catalog(position=self.position, kinds=["collection"], apply=self.apply) as catalog,
        ):
            yield catalog

    def wait_for(self, *names):
        wait_until(lambda: self.names == set(names), f"{self.name} has {names}")


@pytest.fixture
def member(start, tmp_path):
    return Member(start, tmp_path)


def lease_error(catalog):
    try:
        with catalog.lease():
            return ""
    except (tenure.UnavailableError, tenure.errors.ExpiredError) as error:
        return str(error)


def test_host_that_is_ahead_of_a_restore_stops_until_it_is_confirmed(member):
    running, restarted, current = map(Database, ("running", "restarted", "current"))
    with running.run(member, session_ttl=SESSION_TTL_MS / 1000) as catalog:
        member.create("old")
        with current.run(member):
            current.wait_for("old")
        member.save()
        member.create("orders")
        with restarted.run(member):
            restarted.wait_for("old", "orders")
        running.wait_for("old", "orders")
        member.restore()
        with restarted.run(member), current.run(member) as unaffected:
            with unaffected.change(wait=0) as change:
                change.create("collection", "new")
            current.wait_for("old", "new")
            assert lease_error(unaffected) == ""
            wait_until(lambda: member.stalled_hosts().keys() == {"running", "restarted"})
            assert "`tenure group confirm`" in member.stalled_hosts()["running"]
            assert "`tenure group confirm`" in lease_error(catalog)
            assert running.names == restarted.names == {"old", "orders"}

            member.command("group", "confirm", "--connect", member.address)
            running.wait_for("old", "new")
            restarted.wait_for("old", "new")
            wait_until(lambda: not member.stalled_hosts() and not lease_error(catalog))


@pytest.mark.suite("variants")
def test_host_stops_if_the_snapshot_is_older_than_the_catalog(member):
    member.save()
    database = Database("db")
    with database.run(member, session_ttl=SESSION_TTL_MS / 1000) as catalog:
        member.create("orders")
        database.wait_for("orders")
        member.restore()
        wait_until(lambda: "without its position" in lease_error(catalog))
    with pytest.raises(tenure.errors.DataForeignError), database.run(member):
        pass
    assert database.names == {"orders"}


def test_host_that_is_ahead_of_a_rolled_back_directory_stays_stopped(member, tmp_path):
    database = Database("db")
    # The session survives the rollback, so the host does not register again.
    with database.run(member, session_ttl=10 * LIMIT) as catalog:
        member.create("old")
        member.process.signal(signal.SIGSTOP)
        # Without the sync proof, the copy opens even if the member has not quite stopped yet.
        ignore = shutil.ignore_patterns("wal.*", "ballast*")
        shutil.copytree(member.directory, tmp_path / "copy", ignore=ignore)
        member.process.signal(signal.SIGCONT)
        member.create("orders")
        database.wait_for("old", "orders")
        member.process.kill()
        shutil.rmtree(member.directory)
        (tmp_path / "copy").rename(member.directory)
        member.start()
        assert "without its position" in wait_until(member.stalled_hosts)["db"]
        # These changes take the catalog past the host's version.
        for name in ("other", "another"):
            with catalog.change(wait=0) as change:
                change.create("collection", name)
        assert "without its position" in lease_error(catalog)
        assert database.names == {"old", "orders"}
    database.position = None
    with database.run(member):
        database.wait_for("old", "other", "another")
