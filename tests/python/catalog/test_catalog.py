"""Catalog changes and leases, with in-process hosts and host processes that crash."""

from __future__ import annotations

import re
import sqlite3

import pytest

import tenure
from paths import ROOT
from programs import Program, python
from waiting import LIMIT, scaled, wait_until

KINDS = ["collection", "index"]
GUIDE = ROOT / "docs/guides/catalog.md"

HOST = f"""
import os, sqlite3, sys
import tenure

address, path, ttl, crash_on = sys.argv[1:]
db = sqlite3.connect(path, check_same_thread=False)
db.execute("CREATE TABLE IF NOT EXISTS objects (id INTEGER PRIMARY KEY, name, payload)")
db.execute("CREATE TABLE IF NOT EXISTS host (position)")


def apply(batch):
    with db:
        if batch.reset:
            db.execute("DELETE FROM objects")
        for effect in batch.effects:
            row = (effect.id, effect.name, effect.payload)
            db.execute("REPLACE INTO objects VALUES (?, ?, ?)", row)
            if effect.name == crash_on:
                os._exit(9)  # Crash between writing the objects and saving the position.
        db.execute("DELETE FROM host")
        db.execute("INSERT INTO host VALUES (?)", (batch.position,))
    print("reset" if batch.reset else "batch", len(batch.effects), flush=True)


row = db.execute("SELECT position FROM host").fetchone()
timeouts = dict(session_ttl=float(ttl), request_timeout={LIMIT})
with (
    tenure.connect(address, node_id="holder", **timeouts) as node,
    node.catalog(position=row and row[0], kinds=["collection"], apply=apply) as catalog,
):
    for line in sys.stdin:
        lease = catalog.lease()
        print(lease["collection", line.strip()].version, flush=True)
"""


class Store:
    """Host that stores its objects in a dict."""

    def __init__(self):
        self.objects = {}
        self.position = None
        self.fails = False

    def apply(self, batch):
        if self.fails:
            raise OSError("the disk is full")
        objects = {} if batch.reset else dict(self.objects)
        for effect in batch.effects:
            before = objects.pop(effect.id, None)
            if effect.action != "drop":
                payload = before[1] if effect.payload is None else effect.payload
                objects[effect.id] = (effect.name, payload)
        self.objects, self.position = objects, batch.position


@pytest.fixture
def store():
    return Store()


@pytest.fixture
def catalog(node, store):
    with node.catalog(kinds=KINDS, apply=store.apply) as catalog:
        yield catalog


def test_change_is_atomic(catalog, store):
    with catalog.change(wait=LIMIT) as change:
        change.create("collection", "orders", "v1")
        change.create("index", "by_day", b"day", on="orders")
    assert change.result == tenure.catalog.CommittedChange(store.position, True, ())
    assert change.commit() == change.result, "a second commit has no effect"
    assert list(store.objects.values()) == [("orders", b"v1"), ("by_day", b"day")]
    with catalog.lease() as lease:
        orders = lease["collection", "orders"]
        (index,) = orders.children
        assert (orders.version, orders.payload) == (1, b"v1")
        assert (index.kind, index.name, index.payload, index.children) == (
            "index",
            "by_day",
            b"day",
            (),
        )
        with pytest.raises(tenure.errors.NotFoundError, match="nothing"):
            lease["index", "nothing"]
    with pytest.raises(ZeroDivisionError), catalog.change() as change:
        change.drop("index", "by_day")
        1 / 0  # noqa: B018
    with pytest.raises(tenure.errors.ExistsError, match="step 2"), catalog.change() as change:
        change.drop("index", "by_day")
        change.create("collection", "orders")
    with pytest.raises(tenure.errors.UnsafeError, match="by_day"), catalog.change() as change:
        change.drop("collection", "orders")
    with pytest.raises(tenure.errors.ConflictError, match="version 1"), catalog.change() as change:
        change.alter("collection", "orders", b"v2", version=7)
    assert len(store.objects) == 2
    with catalog.change(wait=LIMIT) as change:
        change.rename("collection", "orders", "sales", version=1)
        change.drop("index", "by_day")
    assert list(store.objects.values()) == [("sales", b"v1")]
    with catalog.lease() as lease:
        assert lease["collection", "sales"].version == 2
    with catalog.change(wait=LIMIT) as change:
        change.drop("collection", "sales", cascade=True)
        change.drop("collection", "orders", if_exists=True)
    assert store.objects == {}
    assert catalog.position == store.position


def test_lease_pins_its_version_and_reports_replacement(catalog):
    with catalog.change(wait=LIMIT) as change:
        change.create("collection", "orders", b"v1")
    old, late = catalog.lease(), catalog.lease()
    orders = old["collection", "orders"]
    assert not old.replaced
    with catalog.change(wait=0) as change:
        change.alter("collection", "orders", b"v2")
    assert (change.result.converged, change.result.pending_hosts) == (False, ("n1",))
    wait_until(lambda: old.replaced, "the host applies the change")
    assert (old["collection", "orders"].version, orders.payload) == (1, b"v1")
    with pytest.raises(tenure.errors.ReplacedError, match="orders"):
        late["collection", "orders"]
    old.finish()
    with pytest.raises(tenure.MisuseError, match="already finished"):
        old.finish()
    with catalog.change(wait=LIMIT) as change:
        change.alter("collection", "orders", b"v3")
    assert change.result.converged


def test_one_change_cannot_skip_the_wait_for_old_transactions(catalog, store):
    with catalog.change() as change:
        change.create("collection", "t", b"old")
    with catalog.lease() as lease:
        assert lease["collection", "t"].payload == b"old"
        with pytest.raises(tenure.errors.UnsafeError, match="step 2"), catalog.change() as change:
            change.drop("collection", "t")
            change.create("collection", "t", b"new")
        with pytest.raises(tenure.errors.UnsafeError, match="step 2"), catalog.change() as change:
            change.create("index", "i", b"delete_only", on="t")
            change.alter("index", "i", b"public")
    assert list(store.objects.values()) == [("t", b"old")]


def test_unknown_kinds_are_rejected(node, catalog):
    with (
        pytest.raises(tenure.errors.UnsupportedError, match="n1 does not support"),
        catalog.change() as change,
    ):
        change.create("trigger", "on_write")
    with pytest.raises(tenure.InvalidArgumentError, match="kind"), catalog.change() as change:
        change.create("Collection", "orders")
    with catalog.change(wait=LIMIT) as change:
        change.create("index", "by_day")
    with pytest.raises(tenure.MisuseError, match="already"):
        node.catalog(kinds=["collection"], apply=print)
    catalog.close()
    with pytest.raises(tenure.errors.UnsupportedError, match="index"):
        node.catalog(kinds=["collection"], apply=print)
    with pytest.raises(tenure.InvalidArgumentError, match="kinds"):
        node.catalog(kinds=["Collection"], apply=print)
    with pytest.raises(tenure.errors.DataForeignError):
        node.catalog(position=bytes(24), kinds=KINDS, apply=print)
    with pytest.raises(TypeError, match="an iterable of kinds"):
        node.catalog(kinds="collection", apply=print)


def test_host_can_reject_a_change_but_a_failed_batch_is_retried(node, store):
    applied = []

    def check(steps):
        assert steps == (tenure.catalog.CatalogStep("create", "index", "i", b"", parent="orders"),)
        raise ValueError("there is no such type of index")

    def apply(batch):
        with pytest.raises(tenure.errors.WouldDeadlockError):
            node.catalog(kinds=KINDS, apply=print)
        applied.append(batch)
        store.apply(batch)

    with node.catalog(kinds=KINDS, apply=apply, check=check) as catalog:
        wait_until(lambda: store.position, "the host applies the initial batch")
        with pytest.raises(ValueError, match="type of index"), catalog.change() as change:
            change.create("index", "i", on="orders")
    assert [(batch.reset, batch.effects) for batch in applied] == [(True, ())]
    with node.catalog(position=store.position, kinds=KINDS, apply=store.apply) as catalog:
        store.fails = True
        with catalog.change(wait=0.01) as change:
            change.create("collection", "orders")
        assert not change.result.converged
        store.fails = False
        wait_until(lambda: store.position == change.result.position, "the batch is redelivered")


def test_repeated_commit_is_not_checked_again(node, store):
    def check(steps):
        assert not store.objects, f"{steps[0].name} exists"

    with (
        node.catalog(kinds=KINDS, apply=store.apply, check=check) as catalog,
        catalog.change(wait=LIMIT) as change,
    ):
        change.create("collection", "orders")
        assert change.commit() == change.commit()


def test_host_that_crashed_before_saving_its_position_catches_up(member, store, tmp_path):
    node, address = member
    with node.catalog(kinds=["collection"], apply=store.apply) as catalog:
        started = []

        def start(crash_on=""):
            path = str(tmp_path / "host.db")
            started.append(Program(python(HOST, address, path, str(LIMIT), crash_on)))
            return started[-1]

        try:
            host = start(crash_on="second")
            host.expect("reset 0")
            for name in ("first", "second", "third"):
                with catalog.change(wait=0) as change:
                    change.create("collection", name, name)
            host.expect("batch 1")
            assert host.wait().code == 9
            host = start()
            # The interrupted batch is redelivered in full, followed by the next batch.
            host.expect("batch 1")
            host.expect("batch 1")
        finally:
            for host in started:
                host.kill()
        with sqlite3.connect(tmp_path / "host.db") as db:
            assert db.execute("SELECT name FROM objects").fetchall() == [
                ("first",),
                ("second",),
                ("third",),
            ]
        db.close()


def test_killed_lease_holder_delays_a_change_by_at_most_its_ttl(member, store, tmp_path):
    node, address = member
    with node.catalog(kinds=["collection"], apply=store.apply) as catalog:
        host = Program(python(HOST, address, str(tmp_path / "host.db"), str(scaled(5.0)), ""))
        try:
            host.expect("reset 0")
            with catalog.change(wait=LIMIT) as change:
                change.create("collection", "orders")
            assert change.result.converged
            host.expect("batch 1")
            host.send("orders")
            host.expect("1")
            with catalog.change(wait=0.2) as change:
                change.alter("collection", "orders", b"v2")
            assert "holder" in change.result.pending_hosts
            with (
                pytest.raises(tenure.errors.NotConvergedError, match="holder"),
                catalog.change(0) as late,
            ):
                late.alter("collection", "orders", b"v3")
        finally:
            host.kill()
        with catalog.change(wait=LIMIT) as change:
            change.alter("collection", "orders", b"v3")
        assert (change.result.converged, store.objects[1]) == (True, ("orders", b"v3"))


def test_guide_example_resumes_after_a_restart(program, tmp_path, service, monkeypatch):
    monkeypatch.setenv("TENURE_CONNECT", service.address)
    text = re.findall(r"^```python\n(.*?)^```", GUIDE.read_text(), re.MULTILINE | re.DOTALL)[0]
    for _ in range(2):
        result = program(text, cwd=tmp_path)
        assert (result.returncode, result.stderr) == (0, "")
        assert result.stdout == "orders 1 ['by_day']\n"
