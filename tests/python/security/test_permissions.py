"""Client ACLs and quotas: what each client may do, and how much of the cluster it may use."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Iterator
from concurrent import futures
from pathlib import Path

import pytest
import rawwire as wire

import tenure
import tenure.aio
from certs import Sealed
from cluster import (
    PATIENT,
    free_address,
)
from shell import tenure_command
from waiting import LIMIT, scaled, scaled_ms, wait_until

pytestmark = pytest.mark.suite("integration")


RIGHTS = """\
# client  names  may
reader*   x      read
locker*   x      lock
revoker   x      revoke
planner   x      schedule
operator  *      admin
auditor   *      read
ops       *      read,revoke schedule admin
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sealed]:
    with Sealed(tmp_path_factory.mktemp("rights"), **PATIENT) as cluster:
        yield cluster


@pytest.fixture
def rights(cluster: Sealed) -> Iterator[Sealed]:
    """The cluster with the rights above."""
    set_rights(cluster, RIGHTS)
    yield cluster
    set_rights(cluster, "")


def set_rights(cluster: Sealed, text: str) -> None:
    """Replaces the rights, and waits until every member applies them."""

    def same() -> bool:
        cluster[0].admin.set_acl(text)
        return True

    wait_until(same, "the rights are set")
    cluster.converged()


@contextlib.contextmanager
def connect(cluster: Sealed, name: str, address: str = "") -> Iterator[tenure.Node]:
    """Opens a client with a new certificate, of one member or of all."""
    given = {**PATIENT, **cluster.authority.client(name)}
    with tenure.connect(address or cluster.addresses, node_id=name, **given) as client:
        yield client
        client.close(timeout=LIMIT)


def granter(client: tenure.Node) -> None:
    with client.granter("x/granter", timeout=LIMIT) as granter:
        granter.promote("x/office", "somebody", granter.term)


def orchestrator(
    call: Callable[[tenure.orchestrator.Orchestrator], object],
) -> Callable[[tenure.Node], object]:
    def run(client: tenure.Node) -> None:
        with client.orchestrator(drive=False) as orch:
            call(orch)

    return run


OPERATIONS: dict[str, dict[str, Callable[[tenure.Node], object]]] = {
    "read": {
        "holder": lambda c: c.holder("x"),
        "holder_local": lambda c: c.holder_local("x"),
        "contenders": lambda c: c.contenders("x"),
        "watch": lambda c: c.watch("x").close(),
        "watch_prefix": lambda c: c.watch_prefix("x").close(),
        "orchestrator.get": orchestrator(lambda o: o.get("x")),
        "orchestrator.history": orchestrator(lambda o: o.history("x")),
    },
    "lock": {
        "try_acquire": lambda c: (c.try_acquire("x/1") or pytest.fail("it is free")).release(),
        "acquire": lambda c: c.acquire("x/2", timeout=LIMIT).release(),
        "acquire_all": lambda c: c.acquire_all(["x/3", "x/4"], timeout=LIMIT).release(),
        "granter": granter,
    },
    "revoke": {
        "revoke": lambda c: c.revoke("x/free"),
        "force_release": lambda c: c.force_release("x/free"),
    },
    "schedule": {
        "orchestrator.schedule": orchestrator(
            lambda o: o.schedule("x", "task", every=3600, scope="singleton", enabled=False)
        ),
        "orchestrator.pause": orchestrator(lambda o: o.pause("x")),
        "orchestrator.unpause": orchestrator(lambda o: o.unpause("x")),
        "orchestrator.remove": orchestrator(lambda o: o.remove("x")),
    },
    "admin": {
        "transfer_leader": lambda c: c.admin.transfer_leader("nobody"),
        "remove_member": lambda c: c.admin.remove_member("nobody"),
        "join_token_create": lambda c: c.admin.join_token_create("new"),
        "set_rights": lambda c: c.admin.set_acl(RIGHTS),
    },
    "see the rights": {
        "rights": lambda c: c.admin.acl(),
        "client_usage": lambda c: c.admin.client_usage(),
    },
    "read everything": {
        "watch_prefix of all": lambda c: c.watch_prefix("").close(),
        "orchestrator.schedules": orchestrator(lambda o: o.schedules()),
    },
}


def is_forbidden(call: Callable[[tenure.Node], object], client: tenure.Node) -> bool:
    """Returns whether the call fails with a permission error that names the client."""
    try:
        call(client)
    except PermissionError as error:
        return isinstance(error, tenure.ForbiddenError) and client.node_id in str(error)
    except tenure.InvalidArgumentError as error:
        # The permission check passed, but the member "nobody" does not exist.
        if "nobody" not in str(error):
            raise
    return False


@pytest.mark.parametrize(
    ("name", "verbs"),
    [
        ("reader-1", {"read"}),
        ("locker-1", {"read", "lock"}),
        ("revoker", {"read", "revoke"}),
        ("planner", {"read", "schedule"}),
        ("operator", {"admin", "see the rights"}),
        ("auditor", {"read", "read everything", "see the rights"}),
        (
            "ops",
            {"read", "read everything", "see the rights", "revoke", "schedule", "admin"},
        ),
    ],
)
def test_a_client_can_do_what_its_rights_say(rights: Sealed, name: str, verbs: set[str]) -> None:
    """Each operation succeeds with its right and is refused without it."""
    with connect(rights, name) as client:
        client.wait_ready(timeout=LIMIT)
        for verb, operations in OPERATIONS.items():
            for what, call in operations.items():
                assert is_forbidden(call, client) == (verb not in verbs), what


def test_a_right_extends_to_its_names_only(rights: Sealed) -> None:
    """Other names are refused, also one of several, and lists leave them out."""
    held = [rights[0].try_acquire(name, ttl=600) for name in ("a", "x/held", "y")]
    with connect(rights, "locker-1") as client:
        for taken in (["y/1"], ["x/1", "y/1"]):
            with pytest.raises(tenure.ForbiddenError, match=r'`lock` on "y/1"'):
                client.acquire_all(taken)
        # A name that is not shown does not count towards the limit.
        assert [key for key, _ in client._open.locks("", None, 1)] == [b"x/held"]
        assert [info.key for info in client.locks()] == [b"x/held"]
        assert list(client.locks("y")) == []
        with wire.Raw(
            rights[0].address, "locker-1", files=rights.authority.client("locker-1")
        ) as raw:
            assert set(raw.sessions()) == {"locker-1"}
        granter(client)
        assert [promise.key for promise in client.issued_leases()] == [b"x/office"]
    with connect(rights, "operator") as client:
        assert list(client.locks()) == []
        assert client.issued_leases() == []
    for token in held:
        rights[0].release(token)


def test_a_client_without_rights_learns_of_it_at_once(rights: Sealed) -> None:
    """Its calls say what is wrong, and succeed once it has a right."""
    with connect(rights, "stranger") as client:
        with pytest.raises(tenure.ForbiddenError, match="stranger has no permissions"):
            client.wait_ready(timeout=LIMIT)
        with pytest.raises(tenure.ForbiddenError, match="stranger has no permissions"):
            client.try_acquire("x")
        set_rights(rights, RIGHTS + "stranger x lock")

        def has_it() -> bool:
            with contextlib.suppress(tenure.ForbiddenError):
                client.acquire("x", timeout=LIMIT).release()
                return True
            return False

        wait_until(has_it, "it can take a lock")


def test_what_is_held_can_be_kept_and_given_back(rights: Sealed) -> None:
    """After its right was taken away, a client renews and releases its locks, and takes none."""
    with connect(rights, "locker-1") as client, connect(rights, "locker-2") as heir:
        kept = client.acquire("x/kept", ttl=scaled(60.0), renew="manual", timeout=LIMIT)
        other = client.acquire("x/other", ttl=scaled(60.0), timeout=LIMIT)
        gate = client.gate("gate", refresh_window=10.0)
        gate.hold("x/office", ttl=scaled(60.0))
        wait_until(gate.check, "it is in office")
        next_gate = heir.gate("gate", refresh_window=10.0)
        next_gate.hold("x/office", ttl=scaled(60.0))
        wait_until(lambda: len(heir.contenders("x/office").waiters) == 1, "the other one waits")
        set_rights(rights, RIGHTS.replace("locker*", "locker-2"))
        kept.renew(ttl=scaled(60.0))
        kept.annotate("kept")
        with pytest.raises(tenure.ForbiddenError):
            client.acquire("x/new")
        with pytest.raises(tenure.ForbiddenError):
            gate.resign_to("locker-2", timeout=LIMIT)
        kept.release()
        other.release()
        assert rights[0].holder("x/kept") is None
        gate.close()
        wait_until(next_gate.check, "the other one is in office")


def test_an_office_is_handed_over_by_clients(rights: Sealed) -> None:
    """A client with the right to lock hands its office to another one."""
    with connect(rights, "locker-1") as client, connect(rights, "locker-2") as heir:
        gates = [each.gate("gate", refresh_window=10.0) for each in (client, heir)]
        gates[0].hold("x/office", ttl=scaled(60.0))
        wait_until(gates[0].check, "it is in office")
        gates[1].hold("x/office", ttl=scaled(60.0))
        wait_until(lambda: len(heir.contenders("x/office").waiters) == 1, "the other one waits")
        gates[0].resign_to("locker-2", timeout=LIMIT)
        wait_until(gates[1].check, "the other one is in office")


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("web * read", "no client could change the ACL"),
        ("ops * admin\nweb x/ loc", "line 2: .*did you mean .*lock"),
        ("ops * admin\nweb", "line 2: missing prefix"),
        ("ops x/ admin", "applies to the whole cluster"),
        ("ops * admin\nweb quota 0%", "0% is not between"),
    ],
)
def test_a_bad_text_changes_nothing(rights: Sealed, text: str, why: str) -> None:
    """Rights with a mistake, or that nobody could change again, are refused."""
    with connect(rights, "ops") as ops:
        with pytest.raises(tenure.InvalidArgumentError, match=why):
            ops.admin.set_acl(text)
        assert ops.admin.acl() == RIGHTS


def test_a_member_can_always_change_the_rights(rights: Sealed) -> None:
    """Members have all rights, also if the only client that may operate does not exist."""
    set_rights(rights, "typo * admin")
    with connect(rights, "ops") as ops, pytest.raises(tenure.ForbiddenError):
        ops.admin.set_acl(RIGHTS)
    rights[1].admin.set_acl(RIGHTS)
    assert rights[2].admin.acl() == RIGHTS


def test_a_client_uses_its_own_name(rights: Sealed) -> None:
    """With a certificate, a client opens sessions of the name in it and of no other."""
    with connect(rights, "locker-1") as client:
        client.wait_ready(timeout=LIMIT)
        client.session("locker-1").close()
        with pytest.raises(tenure.InvalidArgumentError, match="which is for locker-1"):
            client.session("ops")


def test_the_status_says_whether_there_are_rights(cluster: Sealed) -> None:
    """A member knows whether rights apply. A client would have to ask, so it says nothing."""
    assert {member.status()["acl"] for member in cluster} == {"all"}
    set_rights(cluster, "batch quota 20%")
    assert {member.status()["acl"] for member in cluster} == {"all"}
    set_rights(cluster, RIGHTS)
    assert {member.status()["acl"] for member in cluster} == {"by name"}
    with connect(cluster, "reader-1") as client:
        client.wait_ready(timeout=LIMIT)
        assert "acl" not in client.status()
    set_rights(cluster, "")


async def test_asyncio(rights: Sealed) -> None:
    """The methods of asyncio nodes."""
    text = RIGHTS + "asyncio * read admin"
    set_rights(rights, text)
    given = {**PATIENT, **rights.authority.client("asyncio")}
    async with tenure.aio.connect(rights.addresses, node_id="asyncio", **given) as client:
        await client.wait_ready(timeout=LIMIT)
        await client.admin.set_acl(text + "\nasyncio quota 50%")
        assert await client.admin.acl() == text + "\nasyncio quota 50%"
        assert tenure.types.ClientUsage("asyncio", 1, 0) in await client.admin.client_usage()


def test_the_command(cluster: Sealed, tmp_path: Path) -> None:
    """``tenure acl`` prints and replaces the rights, ``tenure status`` lists the clients."""
    config = tmp_path / "ops.conf"
    files = {
        "node_id": "ops",
        "request_timeout_ms": scaled_ms(30_000),
        **cluster.authority.client("ops"),
    }
    config.write_text("".join(f"{name} = {value}\n" for name, value in files.items()))
    at = ["--connect", ",".join(cluster.addresses), "--config", config]
    none = tenure_command("acl", *at)
    assert (none.returncode, none.stdout) == (0, "")
    assert "no rights are set" in none.stderr
    assert tenure_command("acl", "--json", *at).stdout == "null\n"
    wanted = tmp_path / "rights"
    wanted.write_text(RIGHTS)
    said = tenure_command("acl", "--replace", wanted, *at)
    assert (said.returncode, said.stdout) == (0, "the rights are replaced\n"), said.stderr
    assert tenure_command("acl", *at).stdout == RIGHTS
    assert json.loads(tenure_command("acl", "--json", *at).stdout) == RIGHTS
    wanted.write_text("web * fly")
    refused = tenure_command("acl", "--replace", wanted, *at)
    assert (refused.returncode, "line 1" in refused.stderr) == (64, True)
    with connect(cluster, "locker-of-one") as client, client.lock("x"):
        shown = tenure_command("status", "--clients", "--timeout", LIMIT / 2, *at).stdout
        assert ["locker-of-one", "1", "1"] in [line.split() for line in shown.splitlines()], shown
        value = json.loads(
            tenure_command("status", "--clients", "--json", "--timeout", LIMIT / 2, *at).stdout
        )
        assert {"client": "locker-of-one", "sessions": 1, "locks": 1} in value["clients"]
    # An empty file is a mistake, and opens the cluster to nobody.
    wanted.write_text("\n")
    refused = tenure_command("acl", "--replace", wanted, *at)
    assert (refused.returncode, "--remove" in refused.stderr) == (64, True), refused.stderr
    assert tenure_command("acl", *at).stdout == RIGHTS
    removed = tenure_command("acl", "--remove", *at)
    assert (removed.returncode, "no rights are set" in removed.stdout) == (0, True), removed.stderr
    assert tenure_command("acl", "--json", *at).stdout == "null\n"


def test_a_watch_ends_if_it_may_not_go_on(rights: Sealed) -> None:
    """A client that reconnects after it lost its right is told, instead of waiting for ever."""
    with connect(rights, "reader-1") as client, client.watch("x") as watch:
        first = watch.next(timeout=LIMIT)
        assert first is not None
        assert not first.held
        set_rights(rights, "ops * admin")
        asked = wait_until(
            lambda: client.status()["cluster"]["connected_to"], "it has a connection"
        )
        leaves = rights.names.index(asked)
        rights.kill(leaves)
        with pytest.raises(tenure.ForbiddenError, match='`read` on "x"'):
            watch.next(timeout=LIMIT)
        rights.restart(leaves)


def test_rights_survive_a_restart_of_all_members(cluster: Sealed) -> None:
    """After a restart every member has the rights that were set, and applies them."""
    set_rights(cluster, RIGHTS)
    cluster.restart_all()
    for member in cluster:
        assert wait_until(member.admin.acl, "it answers") == RIGHTS
        assert member.status()["acl"] == "by name"
        with (
            connect(cluster, "reader-1", member.address) as reader,
            pytest.raises(tenure.ForbiddenError),
        ):
            reader.acquire("x")
    set_rights(cluster, "")


def test_a_member_that_joins_lets_nobody_in(tmp_path: Path) -> None:
    """Before a new member knows the rights of the cluster it obeys no client."""
    with Sealed(tmp_path, 1, **PATIENT) as cluster:
        cluster[0].admin.set_acl(RIGHTS)
        token = cluster[0].admin.join_token_create("new", ttl=600)
        # It cannot join yet, and has an empty ledger.
        cluster.stop(0)
        joiner = cluster.start_member(
            "new", free_address(), peers=None, seeds=cluster.addresses, join_token=token
        )
        cluster.members.append(joiner)
        joiner.opened.result(LIMIT)
        with (
            connect(cluster, "stranger", joiner.address) as client,
            futures.ThreadPoolExecutor(1) as thread,
        ):
            wait_until(lambda: client.status()["cluster"]["connected_to"], "it is connected")
            change = thread.submit(client.admin.set_acl, "* * read lock admin")
            cluster.cont(0)
            assert isinstance(change.exception(2 * LIMIT), tenure.Error)
            joiner.wait_ready(timeout=LIMIT)
            with pytest.raises(tenure.ForbiddenError):
                client.admin.set_acl("* * read lock admin")
        assert cluster[0].admin.acl() == RIGHTS


def test_a_member_has_rights_from_the_start(tmp_path: Path) -> None:
    """The rights in a member's file count while the cluster has none."""
    file = tmp_path / "rights"
    file.write_text("ops * admin lock\nweb web/ lock\n")
    with Sealed(tmp_path, 1, acl_file=str(file), **PATIENT) as cluster:
        assert (cluster[0].status()["acl"], cluster[0].admin.acl()) == ("by name", "")
        with connect(cluster, "web") as web:
            web.acquire("web/1", timeout=LIMIT).release()
            with pytest.raises(tenure.ForbiddenError):
                web.acquire("other")
            with connect(cluster, "ops") as ops:
                ops.admin.set_acl("ops * admin\nweb * lock")
            web.acquire("other", timeout=LIMIT).release()
        cluster.kill(0)
        for text, why in (
            ("web * fly", "line 1"),
            ("# nothing\n", "no ACL entries"),
            (None, "No such"),
        ):
            file.unlink(missing_ok=True)
            if text is not None:
                file.write_text(text)
            cluster.restart(0, wait=False)
            with pytest.raises(tenure.InvalidArgumentError, match=why) as refused:
                cluster[0].opened.result(LIMIT)
            assert str(file) in str(refused.value)
            cluster[0].end()


def test_a_client_at_its_limits_disturbs_nobody(tmp_path: Path) -> None:
    """One client uses its whole share of everything. Another one and the members go on."""
    limits = {"max_sessions": 1000, "max_locks": 1000, "max_connections": 1000}
    with Sealed(tmp_path, 1, **limits, **PATIENT) as cluster:
        cluster[0].admin.set_acl("greedy quota 1%")
        files = cluster.authority.client("greedy")
        with contextlib.ExitStack() as ending:
            greedy = ending.enter_context(connect(cluster, "greedy"))
            other = ending.enter_context(connect(cluster, "other"))
            other.wait_ready(timeout=LIMIT)
            sessions, grants = [], []

            def open_session() -> None:
                sessions.append(greedy.session("greedy", ttl=600))

            def take_lock() -> None:
                grants.append(greedy.acquire(f"greedy/{len(grants)}", ttl=600, timeout=LIMIT))

            def connections() -> int:
                """Opens connections until one is rejected, and returns how many succeeded."""
                for count in range(100):
                    try:
                        raw = wire.Raw(cluster[0].address, "greedy", files=files)
                    except wire.Refused as refused:
                        if "has reached its quota of" in str(refused):
                            return count
                        raise
                    ending.callback(raw.socket.close)
                return 100

            for more, what in ((open_session, "max_sessions"), (take_lock, "max_locks")):
                with pytest.raises(
                    tenure.errors.LimitError,
                    match=f"{what}: client greedy is using 10 of its quota of 10",
                ):
                    for _ in range(20):
                        more()
            assert (len(sessions), len(grants)) == (9, 10)
            with connect(cluster, "greedy") as again:

                def learns() -> bool:
                    with contextlib.suppress(tenure.OperationTimeout):
                        again.wait_ready(timeout=1)
                    return False

                with pytest.raises(tenure.errors.LimitError, match="its quota of 10"):
                    wait_until(learns, "another process of it learns of the share")
            assert 5 <= connections() <= 10

            usage = {one.name: one for one in other.admin.client_usage()}
            assert usage["greedy"] == tenure.types.ClientUsage("greedy", 10, 10)
            held = []
            for i in range(50):
                held.append(other.acquire(f"other/{i}", ttl=600, timeout=LIMIT))
                cluster[0].acquire(f"n0/{i}", ttl=600, timeout=LIMIT)
                with pytest.raises(tenure.errors.LimitError):
                    greedy.try_acquire("greedy/more")
            other.session("other").close()
            with connect(cluster, "third") as third:
                third.acquire("third", timeout=LIMIT).release()

            # Releasing a resource frees its quota.
            sessions.pop().close()
            open_session()
            grants.pop().release()
            take_lock()
            assert all(grant.held for grant in grants + held)
            assert [greedy.release_all(), other.release_all()] == [10, 50]
