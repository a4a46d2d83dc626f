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
from certs import TlsCluster
from cluster import (
    PATIENT,
    free_address,
)
from shell import STATUS_TIMEOUT, run_until, tenure_command
from waiting import LIMIT, scaled, scaled_ms, wait_until

pytestmark = pytest.mark.suite("variants")


ACL = """\
# client  prefix permissions
reader*   x      read
locker*   x      lock
revoker   x      revoke
planner   x      schedule
operator  *      admin
auditor   *      read
ops       *      read,revoke schedule admin
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TlsCluster]:
    with TlsCluster(tmp_path_factory.mktemp("acl"), **PATIENT) as cluster:
        yield cluster


@pytest.fixture
def acl_cluster(cluster: TlsCluster) -> Iterator[TlsCluster]:
    """The cluster, with ``ACL`` in force."""
    set_acl(cluster, ACL)
    yield cluster
    set_acl(cluster, "")


def set_acl(cluster: TlsCluster, text: str) -> None:
    """Replaces the ACL and waits until every member has applied it."""

    def attempt() -> bool:
        cluster[0].admin.set_acl(text)
        return True

    wait_until(attempt, "the ACL is set")
    cluster.converged()


@contextlib.contextmanager
def connect(cluster: TlsCluster, name: str, address: str = "") -> Iterator[tenure.Node]:
    """Connects a client with a new certificate, to ``address`` or else to all members."""
    settings = {**PATIENT, **cluster.ca.client(name)}
    with tenure.connect(address or cluster.addresses, node_id=name, **settings) as client:
        yield client
        client.close(timeout=LIMIT)


def granter(client: tenure.Node) -> None:
    with client.granter("x/granter", timeout=LIMIT) as granter:
        granter.promote("x/lease", "somebody", granter.term)


def orchestrator(
    call: Callable[[tenure.orchestrator.Orchestrator], object],
) -> Callable[[tenure.Node], object]:
    def run(client: tenure.Node) -> None:
        with (
            client.orchestrator(drive=False) as orch,
            contextlib.suppress(tenure.errors.NotFoundError),
        ):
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
        "try_acquire": lambda c: (
            c.try_acquire("x/1") or pytest.fail("the lock is held")
        ).release(),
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
        "orchestrator.resume": orchestrator(lambda o: o.resume("x")),
        "orchestrator.remove": orchestrator(lambda o: o.remove("x")),
    },
    "admin": {
        "transfer_leader": lambda c: c.admin.transfer_leader("nobody"),
        "finish_upgrade": lambda c: c.admin.finish_upgrade(),
        "raise_limit": lambda c: c.admin.raise_limit("max_sessions", 100_000),
        "remove_member": lambda c: c.admin.remove_member("nobody"),
        "join_token_create": lambda c: c.admin.join_token_create("new"),
        "groups.create": lambda c: c.groups.create("g", ["nobody"]),
        "servers.evacuate": lambda c: c.servers.evacuate("nobody"),
        "set_acl": lambda c: c.admin.set_acl(ACL),
    },
    "read the ACL": {
        "acl": lambda c: c.admin.acl(),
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
    except tenure.NotFoundError as error:
        # The permission check passed, but the member "nobody" does not exist.
        if "nobody" not in str(error):
            raise
    return False


@pytest.mark.parametrize(
    ("name", "permissions"),
    [
        ("reader-1", {"read"}),
        ("locker-1", {"read", "lock"}),
        ("revoker", {"read", "revoke"}),
        ("planner", {"read", "schedule"}),
        ("operator", {"admin", "read the ACL"}),
        ("auditor", {"read", "read everything", "read the ACL"}),
        (
            "ops",
            {"read", "read everything", "read the ACL", "revoke", "schedule", "admin"},
        ),
    ],
)
def test_each_operation_requires_its_permission(
    acl_cluster: TlsCluster, name: str, permissions: set[str]
) -> None:
    with connect(acl_cluster, name) as client:
        client.wait_ready(timeout=LIMIT)
        for permission, operations in OPERATIONS.items():
            for label, call in operations.items():
                assert is_forbidden(call, client) == (permission not in permissions), label


def test_permission_applies_only_to_its_prefix(acl_cluster: TlsCluster) -> None:
    """Other keys are rejected, even as part of a batch, and listings omit them."""
    held = [acl_cluster[0].try_acquire(name, ttl=600) for name in ("a", "x/held", "y")]
    with connect(acl_cluster, "locker-1") as client:
        for keys in (["y/1"], ["x/1", "y/1"]):
            with pytest.raises(tenure.ForbiddenError, match=r'`lock` permission on "y/1"'):
                client.acquire_all(keys)
        # Hidden keys do not count towards the limit.
        page = client._open.locks("", None, 1, client._holders)
        assert [info.key for info in page] == [b"x/held"]
        assert [info.key for info in client.locks()] == [b"x/held"]
        assert list(client.locks("y")) == []
        with wire.RawConnection(
            acl_cluster[0].address, "locker-1", files=acl_cluster.ca.client("locker-1")
        ) as raw:
            assert set(raw.sessions()) == {"locker-1"}
        granter(client)
        assert [lease.key for lease in client.issued_leases()] == [b"x/lease"]
    with connect(acl_cluster, "operator") as client:
        assert list(client.locks()) == []
        assert client.issued_leases() == []
    for token in held:
        acl_cluster[0].release(token)


def test_client_without_permissions_fails_immediately(acl_cluster: TlsCluster) -> None:
    """Its calls report the cause, and succeed once it is granted a permission."""
    with connect(acl_cluster, "stranger") as client:
        with pytest.raises(tenure.ForbiddenError, match="stranger has no permissions"):
            client.wait_ready(timeout=LIMIT)
        with pytest.raises(tenure.ForbiddenError, match="stranger has no permissions"):
            client.try_acquire("x")
        set_acl(acl_cluster, ACL + "stranger x lock")

        def can_lock() -> bool:
            with contextlib.suppress(tenure.ForbiddenError):
                client.acquire("x", timeout=LIMIT).release()
                return True
            return False

        wait_until(can_lock, "the client can acquire a lock")


def test_held_locks_can_be_renewed_and_released_after_losing_the_permission(
    acl_cluster: TlsCluster,
) -> None:
    """The client cannot acquire new locks or hand over its lease."""
    with connect(acl_cluster, "locker-1") as client, connect(acl_cluster, "locker-2") as successor:
        kept = client.acquire("x/kept", ttl=scaled(60.0), renew="manual", timeout=LIMIT)
        other = client.acquire("x/other", ttl=scaled(60.0), timeout=LIMIT)
        gate = client.gate("gate", refresh_window=10.0)
        gate.hold("x/lease", ttl=scaled(60.0))
        wait_until(gate.check, "the gate opens")
        next_gate = successor.gate("gate", refresh_window=10.0)
        next_gate.hold("x/lease", ttl=scaled(60.0))
        wait_until(
            lambda: len(successor.contenders("x/lease").waiters) == 1, "the successor is queued"
        )
        set_acl(acl_cluster, ACL.replace("locker*", "locker-2"))
        kept.renew(ttl=scaled(60.0))
        kept.annotate("kept")
        with pytest.raises(tenure.ForbiddenError):
            client.acquire("x/new")
        with pytest.raises(tenure.ForbiddenError):
            gate.resign_to("locker-2", timeout=LIMIT)
        kept.release()
        other.release()
        assert acl_cluster[0].holder("x/kept") is None
        gate.close()
        wait_until(next_gate.check, "the successor's gate opens")


def test_clients_with_the_lock_permission_can_hand_over_a_lease(acl_cluster: TlsCluster) -> None:
    with connect(acl_cluster, "locker-1") as client, connect(acl_cluster, "locker-2") as successor:
        gates = [each.gate("gate", refresh_window=10.0) for each in (client, successor)]
        gates[0].hold("x/lease", ttl=scaled(60.0))
        wait_until(gates[0].check, "the gate opens")
        gates[1].hold("x/lease", ttl=scaled(60.0))
        wait_until(
            lambda: len(successor.contenders("x/lease").waiters) == 1, "the successor is queued"
        )
        gates[0].resign_to("locker-2", timeout=LIMIT)
        wait_until(gates[1].check, "the successor's gate opens")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("web * read", "no client could change the ACL"),
        ("ops * admin\nweb x/ loc", "line 2: .*did you mean .*lock"),
        ("ops * admin\nweb", "line 2: missing prefix"),
        ("ops x/ admin", "applies to the whole cluster"),
        ("ops * admin\nweb quota 0%", "0% is not between"),
    ],
)
def test_invalid_acl_changes_nothing(acl_cluster: TlsCluster, text: str, message: str) -> None:
    """An ACL is rejected if it is malformed or if no client could change it again."""
    with connect(acl_cluster, "ops") as ops:
        with pytest.raises(tenure.InvalidArgumentError, match=message):
            ops.admin.set_acl(text)
        assert ops.admin.acl() == ACL


def test_member_can_always_change_the_acl(acl_cluster: TlsCluster) -> None:
    """Members have every permission, even if the only admin client does not exist."""
    set_acl(acl_cluster, "typo * admin")
    with connect(acl_cluster, "ops") as ops, pytest.raises(tenure.ForbiddenError):
        ops.admin.set_acl(ACL)
    acl_cluster[1].admin.set_acl(ACL)
    assert acl_cluster[2].admin.acl() == ACL


def test_session_name_must_match_the_certificate(acl_cluster: TlsCluster) -> None:
    with connect(acl_cluster, "locker-1") as client:
        client.wait_ready(timeout=LIMIT)
        client.session("locker-1").close()
        with pytest.raises(tenure.InvalidArgumentError, match="which is for locker-1"):
            client.session("ops")


def test_status_reports_whether_an_acl_applies(cluster: TlsCluster) -> None:
    """A client's status omits the field, because the client would have to query a member."""
    assert {member.status()["acl"] for member in cluster} == {"all"}
    set_acl(cluster, "batch quota 20%")
    assert {member.status()["acl"] for member in cluster} == {"all"}
    set_acl(cluster, ACL)
    assert {member.status()["acl"] for member in cluster} == {"by name"}
    with connect(cluster, "reader-1") as client:
        client.wait_ready(timeout=LIMIT)
        assert "acl" not in client.status()
    set_acl(cluster, "")


@pytest.mark.parametrize("text", ["# nothing\n", " ", "batch quota 20%"])
def test_acl_without_a_rule_does_not_open_the_cluster(acl_cluster: TlsCluster, text: str) -> None:
    with connect(acl_cluster, "ops") as ops, connect(acl_cluster, "reader-1") as reader:
        for node in (ops, acl_cluster[0]):
            with pytest.raises(tenure.InvalidArgumentError, match="acl remove"):
                node.admin.set_acl(text)
        with pytest.raises(tenure.ForbiddenError):
            reader.acquire("x", timeout=LIMIT)


async def test_asyncio(acl_cluster: TlsCluster) -> None:
    """The ACL methods work on asyncio nodes."""
    text = ACL + "asyncio * read admin"
    set_acl(acl_cluster, text)
    settings = {**PATIENT, **acl_cluster.ca.client("asyncio")}
    async with tenure.aio.connect(acl_cluster.addresses, node_id="asyncio", **settings) as client:
        await client.wait_ready(timeout=LIMIT)
        await client.admin.set_acl(text + "\nasyncio quota 50%")
        assert await client.admin.acl() == text + "\nasyncio quota 50%"
        assert tenure.types.ClientUsage("asyncio", 1, 0) in await client.admin.client_usage()


def command_options(cluster: TlsCluster, name: str, directory: Path) -> list[str | Path]:
    """Returns the options that connect the ``tenure`` command as the client ``name``."""
    config = directory / f"{name}.conf"
    settings = {"node_id": name, "request_timeout_ms": scaled_ms(30_000), **cluster.ca.client(name)}
    config.write_text("".join(f"{key} = {value}\n" for key, value in settings.items()))
    return ["--connect", ",".join(cluster.addresses), "--config", config]


def test_status_succeeds_for_a_client_that_may_not_read_the_members_health(
    acl_cluster: TlsCluster, tmp_path: Path
) -> None:
    at = command_options(acl_cluster, "locker", tmp_path)
    status = run_until(lambda result: result.returncode == 0, "status", *STATUS_TIMEOUT, *at)
    assert "3 of 3 members reachable" in status.stdout
    assert "Cannot read the ledger: " in status.stdout
    assert "locker" in status.stdout


def test_acl_command(cluster: TlsCluster, tmp_path: Path) -> None:
    """``tenure acl`` prints and replaces the ACL, and ``tenure status`` lists the clients."""
    at = command_options(cluster, "ops", tmp_path)
    empty = tenure_command("acl", "show", *at)
    assert (empty.returncode, empty.stdout) == (0, "")
    assert "no ACL is set" in empty.stderr
    assert tenure_command("acl", "show", "--json", *at).stdout == "null\n"
    acl_file = tmp_path / "acl"
    acl_file.write_text(ACL)
    replaced = tenure_command("acl", "set", acl_file, *at)
    assert (replaced.returncode, replaced.stdout) == (0, "ACL replaced\n"), replaced.stderr
    assert tenure_command("acl", "show", *at).stdout == ACL
    assert json.loads(tenure_command("acl", "show", "--json", *at).stdout) == ACL
    acl_file.write_text("web * fly")
    rejected = tenure_command("acl", "set", acl_file, *at)
    assert (rejected.returncode, "line 1" in rejected.stderr) == (64, True)
    with connect(cluster, "locker-of-one") as client, client.lock("x"):
        shown = tenure_command("status", "--clients", "--timeout", LIMIT / 2, *at).stdout
        assert ["locker-of-one", "1", "1"] in [line.split() for line in shown.splitlines()], shown
        value = json.loads(
            tenure_command("status", "--clients", "--json", "--timeout", LIMIT / 2, *at).stdout
        )
        assert {"client": "locker-of-one", "sessions": 1, "locks": 1} in value["clients"]
    # An empty file is probably a mistake, so it must not remove the ACL.
    acl_file.write_text("\n")
    rejected = tenure_command("acl", "set", acl_file, *at)
    assert (rejected.returncode, "acl remove" in rejected.stderr) == (64, True), rejected.stderr
    assert tenure_command("acl", "show", *at).stdout == ACL
    removed = tenure_command("acl", "remove", *at)
    assert (removed.returncode, "no ACL is set" in removed.stdout) == (0, True), removed.stderr
    assert tenure_command("acl", "show", "--json", *at).stdout == "null\n"


def test_watch_fails_on_reconnect_after_losing_the_permission(acl_cluster: TlsCluster) -> None:
    """The client gets an error instead of waiting forever."""
    with connect(acl_cluster, "reader-1") as client, client.watch("x") as watch:
        first = watch.next(timeout=LIMIT)
        assert first is not None
        assert not first.held
        set_acl(acl_cluster, "ops * admin")
        member_name = wait_until(
            lambda: client.status()["cluster"]["connected_to"], "the client is connected"
        )
        victim = acl_cluster.names.index(member_name)
        acl_cluster.kill(victim)
        with pytest.raises(tenure.ForbiddenError, match='`read` permission on "x"'):
            watch.next(timeout=LIMIT)
        acl_cluster.restart(victim)


def test_acl_survives_a_restart_of_all_members(cluster: TlsCluster) -> None:
    set_acl(cluster, ACL)
    cluster.restart_all()
    for member in cluster:
        assert wait_until(member.admin.acl, "the member serves reads") == ACL
        assert member.status()["acl"] == "by name"
        with (
            connect(cluster, "reader-1", member.address) as reader,
            pytest.raises(tenure.ForbiddenError),
        ):
            reader.acquire("x")
    set_acl(cluster, "")


def test_joining_member_does_not_bypass_the_acl(tmp_path: Path) -> None:
    """A new member executes no client request before it has the cluster's ACL."""
    with TlsCluster(tmp_path, 1, **PATIENT) as cluster:
        cluster[0].admin.set_acl(ACL)
        token = cluster[0].admin.join_token_create("new", ttl=600)
        # With the seed paused, the new member cannot join, so its ledger stays empty.
        cluster.pause(0)
        joiner = cluster.start_member(
            "new", free_address(), peers=None, seeds=cluster.addresses, join_token=token
        )
        cluster.members.append(joiner)
        joiner.opened.result(LIMIT)
        with (
            connect(cluster, "stranger", joiner.address) as client,
            futures.ThreadPoolExecutor(1) as thread,
        ):
            wait_until(
                lambda: client.status()["cluster"]["connected_to"], "the client is connected"
            )
            change = thread.submit(client.admin.set_acl, "* * read lock admin")
            cluster.resume(0)
            assert isinstance(change.exception(2 * LIMIT), tenure.Error)
            joiner.wait_ready(timeout=LIMIT)
            with pytest.raises(tenure.ForbiddenError):
                client.admin.set_acl("* * read lock admin")
        assert cluster[0].admin.acl() == ACL


def test_acl_file_applies_until_the_cluster_has_an_acl(tmp_path: Path) -> None:
    file = tmp_path / "acl"
    file.write_text("ops * admin lock\nweb web/ lock\n")
    with TlsCluster(tmp_path, 1, acl_file=str(file), **PATIENT) as cluster:
        assert (cluster[0].status()["acl"], cluster[0].admin.acl()) == ("by name", "")
        with connect(cluster, "web") as web:
            web.acquire("web/1", timeout=LIMIT).release()
            with pytest.raises(tenure.ForbiddenError):
                web.acquire("other")
            with connect(cluster, "ops") as ops:
                ops.admin.set_acl("ops * admin\nweb * lock")
            web.acquire("other", timeout=LIMIT).release()
        cluster.kill(0)
        for text, message in (
            ("web * fly", "line 1"),
            ("# nothing\n", "no ACL entries"),
            ("* quota 90%\n", "no ACL entries"),
            (None, "No such"),
        ):
            file.unlink(missing_ok=True)
            if text is not None:
                file.write_text(text)
            cluster.restart(0, wait=False)
            with pytest.raises(tenure.InvalidArgumentError, match=message) as rejected:
                cluster[0].opened.result(LIMIT)
            assert str(file) in str(rejected.value)
            cluster[0].shutdown()


def test_client_at_its_quota_does_not_affect_others(tmp_path: Path) -> None:
    """One client exhausts its quotas of sessions, locks and connections."""
    limits = {"max_sessions": 1000, "max_locks": 1000, "max_connections": 1000}
    with TlsCluster(tmp_path, 1, **limits, **PATIENT) as cluster:
        cluster[0].admin.set_acl("greedy quota 1%")
        files = cluster.ca.client("greedy")
        with contextlib.ExitStack() as stack:
            greedy = stack.enter_context(connect(cluster, "greedy"))
            other = stack.enter_context(connect(cluster, "other"))
            # The default session must be open before the others use up the quota.
            greedy.wait_ready(timeout=LIMIT)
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
                        raw = wire.RawConnection(cluster[0].address, "greedy", files=files)
                    except wire.Rejected as rejected:
                        if "has reached its quota of" in str(rejected):
                            return count
                        raise
                    stack.callback(raw.socket.close)
                return 100

            for allocate, label in ((open_session, "max_sessions"), (take_lock, "max_locks")):
                with pytest.raises(
                    tenure.errors.LimitError,
                    match=f"{label}: client greedy is using 10 of its quota of 10",
                ):
                    for _ in range(20):
                        allocate()
            assert (len(sessions), len(grants)) == (9, 10)
            with connect(cluster, "greedy") as again:

                def poll_ready() -> bool:
                    with contextlib.suppress(tenure.OperationTimeout):
                        again.wait_ready(timeout=1)
                    return False

                with pytest.raises(tenure.errors.LimitError, match="its quota of 10"):
                    wait_until(poll_ready, "a second process of the client gets the quota error")
            assert 5 <= connections() <= 10

            usage = {client_usage.name: client_usage for client_usage in other.admin.client_usage()}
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
