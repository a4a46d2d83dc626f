"""The ``check`` callback, with which a host validates catalog changes before they commit."""

from __future__ import annotations

import contextlib
import itertools
import json
import threading
from concurrent import futures

import pytest

import tenure
from cluster import TIMING, free_address
from programs import Program, python
from shell import LONG_TIMEOUTS, tenure_command
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("integration")

HOST = f"""
import json, sys
import tenure

def check(steps):
    if steps[0].name != "good":
        raise ValueError("no such name")

with tenure.Node(**json.loads(sys.argv[1])) as node:
    node.wait_ready(timeout={LIMIT})
    with node.catalog(kinds=["collection"], apply=lambda batch: None, check=check):
        print("open", flush=True)
        sys.stdin.read()
"""


CHECK_THREADS = 16
"""Maximum number of concurrent checks on one host."""
SHORT_TIMEOUT = scaled(1.5)
"""Request timeout that blocked checks exceed. Other requests may exceed it too, and are retried."""


def ignore(batch):
    """An ``apply`` callback that discards the batch."""


def open_catalog(node, check):
    """Opens the catalog of a node that uses ``SHORT_TIMEOUT``."""
    return wait_until(lambda: node.catalog(kinds=["collection"], apply=ignore, check=check))


def create(node, name):
    """Creates a collection. Safe to retry after a timeout that left the outcome unknown."""
    with contextlib.suppress(tenure.errors.ExistsError):
        node.admin.execute(f"CREATE COLLECTION {name} AS ''")
    return True


def create_error(node, name):
    """Returns the message of the ``UnavailableError`` that creating a collection must raise."""
    with pytest.raises(tenure.UnavailableError) as raised:
        create(node, name)
    return str(raised.value)


def close_member(node):
    """Closes a member. Without a quorum it cannot commit its session close, so it times out."""
    with contextlib.suppress(tenure.OperationTimeout):
        node.close(timeout=0.5)


@pytest.fixture
def members(tmp_path):
    """Yields a function that opens members of one cluster in this process."""
    with contextlib.ExitStack() as stack:

        def open_members(*names, others=(), **settings):
            peers = {name: free_address() for name in (*names, *others)}
            options = {
                name: {
                    "node_id": name,
                    "data_dir": str(tmp_path / name),
                    "listen": address,
                    "peers": peers,
                    **TIMING,
                    "request_timeout": LIMIT,
                    "session_ttl": 10 * LIMIT,
                    **settings,
                }
                for name, address in peers.items()
            }
            opened = [tenure.Node(**options[name]) for name in names]
            for node in opened:
                stack.callback(close_member, node)
            return opened, options

        yield open_members


def test_host_can_reject_changes_from_clients_and_statements(members):
    seen = []

    def check(steps):
        seen.append(steps)
        if steps[0].name == "taken":
            raise tenure.errors.ConflictError("der Name ist vergeben, 名前")
        if steps[0].payload == b"bad":
            raise ValueError("there is no type 'bad'")

    (node,), options = members("a")
    node.wait_ready(timeout=LIMIT)
    address = options["a"]["listen"]
    with (
        tenure.connect(address, node_id="c", request_timeout=LIMIT) as client,
        node.catalog(kinds=["collection", "index"], apply=ignore, check=check),
        client.catalog(kinds=["collection", "index"], apply=ignore) as catalog,
    ):
        for process in (node, client):
            with pytest.raises(tenure.InvalidArgumentError, match="there is no type 'bad'"):
                process.admin.execute("CREATE COLLECTION orders AS 'bad'")
            with pytest.raises(tenure.errors.ConflictError, match="der Name ist vergeben, 名前"):
                process.admin.execute("CREATE COLLECTION taken AS 'a'")
        command = ["exec", "--connect", address, *LONG_TIMEOUTS]
        rejected = tenure_command(*command, "CREATE COLLECTION x AS 'bad'")
        assert rejected.returncode == 64
        assert "there is no type 'bad'" in rejected.stderr
        change = catalog.change(wait=LIMIT)
        change.create("collection", "taken")
        with pytest.raises(tenure.errors.ConflictError):
            change.commit()
        # The rejected change was not committed, so it still accepts steps.
        change.drop("collection", "taken")
        with pytest.raises(tenure.errors.ConflictError):
            change.commit()
        assert node.admin.execute("SHOW OBJECTS").rows == ()

        seen.clear()
        with catalog.change(wait=LIMIT) as change:
            change.create("collection", "orders", b"a")
            change.create("index", "by_day", b"day", on="orders")
            change.rename("index", "by_day", "days")
            change.drop("index", "days")
        assert change.commit() == change.result, "a committed change is not checked again"
        assert seen == [
            (
                tenure.catalog.CatalogStep("create", "collection", "orders", b"a"),
                tenure.catalog.CatalogStep("create", "index", "by_day", b"day", parent="orders"),
                tenure.catalog.CatalogStep("rename", "index", "by_day", new_name="days"),
                tenure.catalog.CatalogStep("drop", "index", "days"),
            )
        ]


def test_check_cannot_change_the_catalog_or_block_other_requests(members):
    blocked, unblock, errors = set(), threading.Event(), []

    def check(steps):
        if steps[0].name in ("slow", "late"):
            blocked.add(steps[0].name)
            unblock.wait(10 * LIMIT)
        elif steps[0].name == "nested":
            try:
                node.admin.execute("CREATE COLLECTION other AS ''")
            except tenure.Error as error:
                errors.append(type(error))
                raise

    (node,), options = members("a")
    node.wait_ready(timeout=LIMIT)
    address = options["a"]["listen"]
    with (
        node.catalog(kinds=["collection"], apply=ignore, check=check),
        tenure.connect(address, node_id="c", request_timeout=LIMIT) as client,
        tenure.connect(address, node_id="d", request_timeout=SHORT_TIMEOUT) as impatient,
        futures.ThreadPoolExecutor(1) as pool,
    ):
        with pytest.raises(tenure.errors.WouldDeadlockError):
            create(client, "nested")
        assert errors == [tenure.errors.WouldDeadlockError]
        slow = pool.submit(create, client, "slow")
        try:
            wait_until(lambda: "slow" in blocked)
            wait_until(lambda: create_error(impatient, "late") and "late" in blocked)
            with client.lock("k", timeout=LIMIT):
                pass  # The blocked check does not delay this client's other requests.
            create(client, "orders")
            assert not slow.done()
        finally:
            unblock.set()
        slow.result(LIMIT)
        assert {row["name"] for row in node.admin.execute("SHOW OBJECTS").dicts()} == {
            "orders",
            "slow",
        }


def test_member_without_a_catalog_forwards_the_check(members):
    (a, b), options = members("a", "b", others=["c"])
    host = Program(python(HOST, json.dumps(options["c"])))
    try:
        host.expect("open")
        for node in (a, b):
            node.wait_ready(timeout=LIMIT)
        with tenure.connect(options["a"]["listen"], node_id="d", request_timeout=LIMIT) as client:
            for process in (a, b, client):
                with pytest.raises(tenure.InvalidArgumentError, match="no such name"):
                    process.admin.execute("CREATE COLLECTION x AS ''")
            client.admin.execute("CREATE COLLECTION good AS ''")
    finally:
        host.kill()

    def error_names_the_host():
        """Returns whether a change fails with an error that names the killed host."""
        try:
            a.admin.execute("CREATE COLLECTION good AS ''")
        except tenure.UnavailableError as error:
            return "no host could check it" in str(error) and "(c: " in str(error)
        raise AssertionError("the change was committed without a check")

    wait_until(error_names_the_host, "the error names the killed host")


def test_hung_checks_raise_an_alert_and_do_not_block_other_changes(members):
    unblock = threading.Event()

    def check(steps):
        if steps[0].name.startswith("stuck"):
            unblock.wait(10 * LIMIT)

    def hung_check_alerts():
        items = node.admin.execute("SHOW ALERTS").dicts()
        return [
            item["title"] + item["text"] for item in items if item["id"] == "catalog_check_hung"
        ]

    (node,), _ = members("a", request_timeout=SHORT_TIMEOUT)
    node.wait_ready(timeout=LIMIT)
    names = (f"stuck{i}" for i in itertools.count())
    with open_catalog(node, check), futures.ThreadPoolExecutor(CHECK_THREADS) as pool:

        def block_half_of_the_threads():
            batch = itertools.islice(names, CHECK_THREADS // 2)
            return list(pool.map(create_error, itertools.repeat(node), batch))

        try:
            timed_out = "a: the host's check did not finish within"
            wait_until(lambda: any(timed_out in text for text in block_half_of_the_threads()))
            wait_until(lambda: create(node, "quick"), "other changes commit")
            (alert,) = wait_until(hung_check_alerts, "the alert is raised")
            assert alert.startswith("A catalog check is hung on a")
            assert 'collection "stuck' in alert
            duplicate = "(a: an earlier check of the same change is hung in the host)"
            wait_until(
                lambda: duplicate in create_error(node, "stuck0"), "the retry is not checked again"
            )
            block_half_of_the_threads()
            exhausted = f"(a: all {CHECK_THREADS} check threads are hung; restart the host process)"
            wait_until(
                lambda: exhausted in create_error(node, next(names)), "all check threads are hung"
            )
        finally:
            unblock.set()
        wait_until(lambda: create(node, "other"), "changes commit again")
        wait_until(lambda: not hung_check_alerts(), "the alert clears")


def test_change_whose_check_hangs_is_retried_on_another_host(members):
    unblock, checked = threading.Event(), []
    (a, b), _ = members("a", "b", request_timeout=SHORT_TIMEOUT)
    for node in (a, b):
        node.wait_ready(timeout=LIMIT)
    with open_catalog(a, lambda _: unblock.wait(10 * LIMIT)), open_catalog(b, checked.append):
        try:
            create_error(a, "orders")
            assert not checked
            wait_until(lambda: create(a, "orders"), "the other host checks the change")
            assert checked
        finally:
            unblock.set()
