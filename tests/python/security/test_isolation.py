"""One client cannot see, change or exhaust what belongs to another, through any interface."""

from __future__ import annotations

import contextlib
import http.client
import re
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import rawwire as wire

import tenure
from certs import TlsCluster
from cluster import PATIENT, free_address
from idlehost import IdleHost
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

TOKEN = "0123456789abcdef"
ACL = """\
admin  *               read lock revoke schedule ddl admin
web    web/            lock schedule ddl
web    tenure/catalog  read
greedy *               lock schedule ddl
greedy quota           1%
"""


class GuardedCluster(TlsCluster):
    """One member with TLS, ``ACL`` and an HTTP listener on loopback."""

    def __init__(self, root: Path) -> None:
        self.ops = free_address()
        token = root / "ops.token"
        token.write_text(TOKEN)
        token.chmod(0o600)
        super().__init__(root, 1, ops_listen=self.ops, ops_token_file=str(token), **PATIENT)

    def client(self, name: str) -> tenure.Node:
        client = tenure.connect(self.addresses, node_id=name, **PATIENT, **self.ca.client(name))
        client.wait_ready(timeout=LIMIT)
        return client


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GuardedCluster]:
    with GuardedCluster(tmp_path_factory.mktemp("isolation")) as cluster:
        cluster[0].admin.set_acl(ACL)
        yield cluster


@pytest.fixture(scope="module")
def admin(cluster: GuardedCluster) -> Iterator[tenure.Node]:
    with cluster.client("admin") as client:
        yield client


@pytest.fixture(scope="module")
def web(cluster: GuardedCluster) -> Iterator[tenure.Node]:
    with cluster.client("web") as client:
        yield client


@pytest.fixture(scope="module")
def greedy(cluster: GuardedCluster) -> Iterator[tenure.Node]:
    with cluster.client("greedy") as client:
        yield client


def get(
    address: str, target: str, token: str | None = None, method: str = "GET"
) -> tuple[int, str]:
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    with contextlib.closing(http.client.HTTPConnection(address, timeout=LIMIT)) as connection:
        connection.request(method, target, headers=headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


def waiting_member(root: Path, ops: str, secrets: dict[str, str]) -> dict[str, Any]:
    """Returns the settings of a member that waits for two others, and writes its secret files."""
    for setting, secret in secrets.items():
        (root / setting).write_text(secret)
        (root / setting).chmod(0o600)
    files, address = {setting: root / setting for setting in secrets}, free_address()
    cluster = {"listen": address, "seeds": address, "bootstrap_expect": 3}
    return {"node_id": "a", "data_dir": root / "data", "ops_listen": ops, **cluster, **files}


def test_local_user_needs_the_token_for_the_status(
    cluster: GuardedCluster, admin: tenure.Node
) -> None:
    with admin.acquire("pay/lock", metadata="card 4111", timeout=LIMIT):
        for target in ("/status", "/status?cluster", "/status/locks"):
            assert get(cluster.ops, target)[0] == 401
            assert get(cluster.ops, target, "not the right token")[0] == 401
        assert "pay/lock" in get(cluster.ops, "/status/locks", TOKEN)[1]
        for target in ("/", "/health/live", "/health/ready", "/metrics"):
            status, body = get(cluster.ops, target)
            assert (status, "pay/" in body) == (200, False), target


def test_server_names_its_group_only_to_a_scrape_with_the_token(cluster: GuardedCluster) -> None:
    ops, token = free_address(), cluster.root / "ops.token"
    settings = {"ops_listen": ops, "ops_token_file": token, **cluster.ca.client("admin")}
    with tenure.connect(cluster.addresses, node_id="admin", **PATIENT, **settings) as server:
        replica = server.replica("payroll", IdleHost(), address="admin:1")
        replica.start()
        gate = server.gate("own")
        wait_until(lambda: 'gate="g/payroll"' in get(ops, "/metrics", TOKEN)[1], "the gate exists")
        public = get(ops, "/metrics")[1]
        assert ("payroll" in public, 'gate="own"' in public) == (False, True)
        gate.close()


def test_read_token_shows_the_status_but_cannot_drain(tmp_path: Path) -> None:
    ops, read_token = free_address(), TOKEN[::-1]
    secrets = {"secret_file": TOKEN, "ops_token_file": TOKEN, "ops_read_token_file": read_token}
    with tenure.Node(**waiting_member(tmp_path, ops, secrets)):
        assert get(ops, "/status")[0] == 401
        assert [get(ops, "/status", token)[0] for token in (read_token, TOKEN)] == [200, 200]
        for method in ("POST", "DELETE"):
            assert get(ops, "/health/drain", read_token, method)[0] == 401
        assert get(ops, "/health/drain", TOKEN, "DELETE")[0] == 200


@pytest.mark.parametrize("is_restricted", [False, True])
def test_readiness_probe_tells_an_operator_why_the_node_waits(
    tmp_path: Path, is_restricted: bool
) -> None:
    ops, reason = free_address(), "joining: cannot bootstrap a cluster yet: found 1 of the 3 nodes"
    secrets = {"secret_file": TOKEN, "ops_read_token_file": TOKEN} if is_restricted else {}
    with tenure.Node(**waiting_member(tmp_path, ops, secrets)):
        token = secrets.get("ops_read_token_file")
        wait_until(lambda: reason in get(ops, "/health/ready", token)[1], "the reason is shown")
        status, body = get(ops, "/health/ready")
        assert (status, "joining: " in body, reason in body) == (503, True, not is_restricted)
        assert get(ops, "/health/ready?quorum=any") == (200, "ready\n")


def test_client_cannot_block_a_job_with_a_tick_far_in_the_future(
    member: tuple[tenure.Node, str],
) -> None:
    node, address = member
    claims, claim, nonce = 4, 0, bytes(16)
    next_year = int(time.time() + 365 * 86_400) * 1000
    op = wire.component_op(claims, wire.variant(claim, b"report", next_year, nonce))
    with wire.RawConnection(address, "mallory") as client:
        assert b"ahead of the member's clock" in client.call(wire.run_request(wire.request(0, op)))
    assert node.once("report", time.time()) is not None


def test_permission_error_escapes_the_name(web: tenure.Node) -> None:
    with pytest.raises(tenure.ForbiddenError, match=r'permission on "pay/\\xff"'):
        web.acquire(b"pay/\xff", timeout=LIMIT)


def test_shared_secret_also_protects_the_status(tmp_path: Path) -> None:
    secret, address, ops = tmp_path / "secret", free_address(), free_address()
    secret.write_text(TOKEN)
    secret.chmod(0o600)
    with tenure.connect(address, secret_file=str(secret), ops_listen=ops):
        status, body = get(ops, "/status/locks")
        assert (status, "ops_token_file is not set" in body) == (403, True)


def test_alert_fires_without_the_token_but_does_not_name_its_subject(tmp_path: Path) -> None:
    token, address, ops = tmp_path / "ops.token", free_address(), free_address()
    token.write_text(TOKEN)
    token.chmod(0o600)
    member = {"data_dir": tmp_path / "data", "listen": address, "peers": f"a={address}", **PATIENT}
    with tenure.Node(node_id="a", ops_listen=ops, ops_token_file=token, **member) as node:
        node.wait_ready(timeout=LIMIT)
        with node.orchestrator() as orchestrator:

            @orchestrator.task("backup")
            def fail(_: object) -> None:
                raise OSError("the disk is full")

            orchestrator.schedule("pay/nightly", "backup", scope="singleton")
            orchestrator.run_now("pay/nightly")
            named = 'tenure_alert_active{id="schedule_failed",node="",subject="pay/nightly"} 1'
            wait_until(lambda: named in get(ops, "/metrics")[1], "the run fails")
            # The worker stays open, because without it `schedule_missed` replaces this alert.
            node.admin.set_acl(ACL)
            assert named in get(ops, "/metrics", TOKEN)[1]
            public = get(ops, "/metrics")[1]
            assert 'tenure_alert_active{id="schedule_failed",node="",subject=""} 1' in public
            assert "pay/" not in public


def test_ddl_needs_permission_on_parents_and_children(admin: tenure.Node, web: tenure.Node) -> None:
    for statement in (
        "CREATE collection web/t AS ''",
        "CREATE index pay/i ON web/t AS ''",
        "CREATE collection pay/t AS ''",
        "CREATE index web/i ON pay/t AS ''",
    ):
        admin.admin.execute(statement)
    before = admin.admin.execute("SHOW OBJECTS").rows
    for statement in (
        "DROP collection web/t CASCADE",
        "DROP index web/i",
        "ALTER index web/i AS 'changed'",
        "ALTER index web/i RENAME TO web/j",
        "CREATE index web/j ON pay/t AS ''",
    ):
        with pytest.raises(tenure.ForbiddenError, match="`ddl` permission"):
            web.admin.execute(statement)
    assert admin.admin.execute("SHOW OBJECTS").rows == before

    listing = str(web.admin.execute("SHOW OBJECTS").rows)
    assert ("web/t" in listing, "web/i" in listing, "pay/" in listing) == (True, True, False)
    for statement in ("DROP collection web/t", "DROP index web/pay/i"):
        with pytest.raises(tenure.Error) as rejected:
            web.admin.execute(statement)
        assert '"pay/' not in str(rejected.value)

    admin.admin.execute("ALTER index pay/i RENAME TO web/k")
    web.admin.execute("DROP collection web/t CASCADE")


def test_schedule_needs_permission_on_its_budgets(
    cluster: GuardedCluster, web: tenure.Node
) -> None:
    def forbidden_operations() -> int:
        sample = r'^tenure_client_operations_rejected_total\{reason="forbidden"\} (\d+)$'
        return sum(map(int, re.findall(sample, get(cluster.ops, "/metrics", TOKEN)[1], re.M)))

    before = forbidden_operations()
    with web.orchestrator(drive=False) as orchestrator:
        orchestrator.schedule("web/s", "task", scope="singleton", budgets={"web/io": 1})
        with pytest.raises(tenure.ForbiddenError, match='"pay/io"'):
            orchestrator.schedule("web/s", "task", scope="singleton", budgets={"pay/io": 1})
    wait_until(lambda: forbidden_operations() > before, "the rejection is counted")


def test_watch_stops_when_the_acl_forbids_it(cluster: GuardedCluster, admin: tenure.Node) -> None:
    admin.admin.set_acl(ACL + "auditor pay/ read")
    with cluster.client("auditor") as auditor, auditor.watch("pay/watched") as watch:
        assert watch.next(timeout=LIMIT) is not None
        admin.admin.set_acl(ACL)
        with admin.lock("pay/watched"), pytest.raises(tenure.ForbiddenError):
            watch.next(timeout=LIMIT)


def test_one_client_cannot_fill_a_wait_queue(cluster: GuardedCluster, admin: tenure.Node) -> None:
    """The requests are pipelined, so the member admits all of them before any is applied."""
    spec = wire.number(0) + wire.number(60_000) + wire.number(0) + wire.number(0) + wire.text("")
    wait = wire.number(3) + wire.text("hot") + spec + wire.option(wire.number(600_000))
    files = cluster.ca.client("greedy")
    with (
        admin.acquire("hot", timeout=LIMIT),
        wire.RawConnection(cluster[0].address, "greedy", files=files) as raw,
    ):
        raw.call(wire.run_request(wire.request(0, wire.open_session(7, "greedy", 600_000))))
        session = raw.sessions()["greedy"]  # The last one with this name.
        requests = [wire.request(session, wait + wire.number(n)) for n in range(1, 31)]
        response = raw.call(wire.run_request(*requests))
        assert b"max_waiters_per_key of lock hot: client greedy is using 10 of its" in response
        assert len(admin.contenders("hot").waiters) == 10
        with admin.session("admin") as other, pytest.raises(tenure.OperationTimeout):
            other.acquire("hot", timeout=0.05)
        raw.call(wire.run_request(wire.request(session, wire.close_session())))


ALLOCATIONS: dict[str, Callable[[tenure.Node, str], object]] = {
    "bytes in the catalog": lambda client, name: client.admin.execute(
        f"CREATE collection {name} AS '{'x' * 65_000}'"
    ),
    "jobs": lambda client, name: client.once(name, 1.0),
}


@pytest.mark.parametrize("resource", ALLOCATIONS)
def test_one_client_cannot_fill_a_table(
    greedy: tenure.Node, web: tenure.Node, resource: str
) -> None:
    """``src/ledger/acl/tests/charges.rs`` covers every table."""
    allocate = ALLOCATIONS[resource]
    with pytest.raises(tenure.errors.LimitError, match=f"{resource}: client greedy is using"):
        for number in range(200):
            allocate(greedy, f"greedy/{number}")
    allocate(web, "web/more")
