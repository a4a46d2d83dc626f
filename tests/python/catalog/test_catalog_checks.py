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
from shell import LONG_TIMEOUTS
from tenure.cli import main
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


THREADS = 16
"""Most checks at once."""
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


def refusal(node, name):
    """Returns the message of the ``UnavailableError`` that creating a collection must raise."""
    with pytest.raises(tenure.UnavailableError) as refused:
        create(node, name)
    return str(refused.value)


def end(node):
    """Closes a member. The end of its session is not recorded without a majority."""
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
                stack.callback(end, node)
            return opened, options

        yield open_members


def test_a_host_refuses_what_clients_and_statements_ask_for(members, capsys):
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
        assert main([*command, "CREATE COLLECTION x AS 'bad'"]) == 64
        assert "there is no type 'bad'" in capsys.readouterr().err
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
        assert change.commit() == change.result, "what has happened is not checked again"
        assert seen == [
            (
                tenure.catalog.CatalogStep("create", "collection", "orders", b"a"),
                tenure.catalog.CatalogStep("create", "index", "by_day", b"day", parent="orders"),
                tenure.catalog.CatalogStep("rename", "index", "by_day", new_name="days"),
                tenure.catalog.CatalogStep("drop", "index", "days"),
            )
        ]


def test_a_check_cannot_change_the_catalog_and_holds_up_nobody(members):
    blocked, go_on, refused = set(), threading.Event(), []

    def check(steps):
        if steps[0].name in ("slow", "late"):
            blocked.add(steps[0].name)
            go_on.wait(10 * LIMIT)
        elif steps[0].name == "nested":
            try:
                node.admin.execute("CREATE COLLECTION other AS ''")
            except tenure.Error as error:
                refused.append(type(error))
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
        assert refused == [tenure.errors.WouldDeadlockError]
        slow = pool.submit(create, client, "slow")
        try:
            wait_until(lambda: "slow" in blocked)
            wait_until(lambda: refusal(impatient, "late") and "late" in blocked)
            with client.lock("k", timeout=LIMIT):
                pass  # The same client gets a lock meanwhile.
            create(client, "orders")
            assert not slow.done()
        finally:
            go_on.set()
        slow.result(LIMIT)
        assert {row["name"] for row in node.admin.execute("SHOW OBJECTS").dicts()} == {
            "orders",
            "slow",
        }


def test_a_member_without_a_catalog_asks_another_one(members):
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

    def name_the_host():
        """Returns whether a change fails because the host that was killed cannot check it."""
        try:
            a.admin.execute("CREATE COLLECTION good AS ''")
        except tenure.UnavailableError as error:
            return "no host could check it" in str(error) and "(c: " in str(error)
        raise AssertionError("it was not checked")

    wait_until(name_the_host, "the host that is missing")


def test_checks_that_never_return_are_named_and_hold_up_nobody(members):
    go_on = threading.Event()

    def check(steps):
        if steps[0].name.startswith("stuck"):
            go_on.wait(10 * LIMIT)

    def attention():
        items = node.admin.execute("SHOW ALERTS").dicts()
        return [
            item["title"] + item["text"] for item in items if item["id"] == "catalog_check_hung"
        ]

    (node,), _ = members("a", request_timeout=SHORT_TIMEOUT)
    node.wait_ready(timeout=LIMIT)
    names = (f"stuck{i}" for i in itertools.count())
    with open_catalog(node, check), futures.ThreadPoolExecutor(THREADS) as pool:

        def block_half_of_the_threads():
            batch = itertools.islice(names, THREADS // 2)
            return list(pool.map(refusal, itertools.repeat(node), batch))

        try:
            late = "nothing was done (a: the check of its host has not ended within"
            wait_until(lambda: any(late in text for text in block_half_of_the_threads()))
            wait_until(lambda: create(node, "quick"), "others go on")
            (told,) = wait_until(attention, "operators see it")
            assert told.startswith("A catalog check is hung on a")
            assert 'collection "stuck' in told
            same = "(a: an earlier check of the same change is hung in the host)"
            wait_until(lambda: same in refusal(node, "stuck0"), "it is not checked twice")
            block_half_of_the_threads()
            most = f"(a: all {THREADS} check threads are hung; restart the host process)"
            wait_until(lambda: most in refusal(node, next(names)), "all threads are taken")
        finally:
            go_on.set()
        wait_until(lambda: create(node, "other"), "it goes on")
        wait_until(lambda: not attention(), "nobody has to act")


def test_a_change_whose_check_hangs_is_checked_by_another_host(members):
    go_on, asked = threading.Event(), []
    (a, b), _ = members("a", "b", request_timeout=SHORT_TIMEOUT)
    for node in (a, b):
        node.wait_ready(timeout=LIMIT)
    with open_catalog(a, lambda _: go_on.wait(10 * LIMIT)), open_catalog(b, asked.append):
        try:
            refusal(a, "orders")
            assert not asked
            wait_until(lambda: create(a, "orders"), "the other host is asked")
            assert asked
        finally:
            go_on.set()
