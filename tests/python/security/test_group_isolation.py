"""The servers of one replica group cannot see, join or obstruct another group."""

from __future__ import annotations

import contextlib
import time

import pytest
import rawwire as wire

import tenure
from certs import TlsCluster
from cluster import PATIENT
from dictdb import Database, wait_registered
from docpages import examples
from idlehost import IdleHost
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

ACL = examples("group-acl")[0] + "\n"
ROUTES = 3


class Tenants:
    """Starts the servers of a cluster that has the documented ACL."""

    def __init__(self, cluster, stack):
        self.cluster, self.stack = cluster, stack
        self.admin = self.connect("admin")

    def connect(self, name):
        settings = {**PATIENT, **self.cluster.ca.client(name)}
        node = tenure.connect(self.cluster.addresses, node_id=name, **settings)
        return self.stack.enter_context(node)

    def start(self, name, *groups):
        node = self.connect(name)
        for group in groups:
            replica = node.replica(group, IdleHost(), address=f"{name}:1")
            self.stack.callback(close_at_once, replica)
            replica.start()
        return node

    def wait_registered(self, *names):
        wait_until(lambda: set(names) <= {server["name"] for server in self.admin.servers.list()})

    def create(self, group, *names):
        nodes = [self.start(name, group) for name in names]
        self.wait_registered(*names)
        self.admin.groups.create(group, names)
        self.wait_replicas(group, *names)
        return nodes

    def wait_replicas(self, group, *names):
        def is_complete():
            status = self.admin.groups.status(group)
            in_sync = {replica["node"]: replica["in_sync"] for replica in status["replicas"]}
            return status["primary"] and in_sync == dict.fromkeys(names, True)

        wait_until(is_complete, f"{group} consists of {names}")


def close_at_once(replica):
    with contextlib.suppress(tenure.Error):
        replica.close(timeout=0)


@pytest.fixture
def tenants(tmp_path):
    acl_file = tmp_path / "acl"
    acl_file.write_text(ACL)
    cluster = TlsCluster(tmp_path, 1, acl_file=str(acl_file), **PATIENT)
    with cluster, contextlib.ExitStack() as stack:
        yield Tenants(cluster, stack)


def denials(caplog, client, group):
    text = f'client {client} lacks the `serve` permission on "tenure/group/{group}"'
    return [message for message in caplog.messages if text in message]


def test_each_tenant_is_repaired_with_its_own_spares(tenants, caplog):
    (blog,) = tenants.create("blog-1", "blog-a")
    tenants.create("pay", "pay-a")
    # Placement would prefer this server to pay-b, because of its name.
    tenants.start("blog-b", "pay", "blog-1")
    wait_until(lambda: denials(caplog, "blog-b", "pay"))
    tenants.start("pay-b", "pay")
    tenants.wait_registered("blog-b", "pay-b")
    with pytest.raises(tenure.ForbiddenError, match=r"blog-b lacks the `serve`.*group/pay"):
        tenants.admin.groups.add("pay", "blog-b")
    for group in ("pay", "blog-1"):
        tenants.admin.groups.alter(group, size=2)
    # A new server makes the rebalancers plan at once.
    tenants.start("pay-c", "pay")
    tenants.start("blog-c", "blog-1")
    tenants.wait_replicas("pay", "pay-a", "pay-b")
    tenants.wait_replicas("blog-1", "blog-a", "blog-b")
    assert [group["name"] for group in blog.groups.list()] == ["blog-1"]
    assert {server["name"][:4] for server in blog.servers.list()} == {"blog"}
    assert not [m for m in caplog.messages if "permission" in m and "blog-b" not in m]


@pytest.mark.parametrize("name", ["pay-a", "stranger"])
def test_server_logs_its_missing_permission_once_and_recovers(tenants, caplog, name):
    tenants.start(name, "pay2")
    wait_until(lambda: denials(caplog, name, "pay2"))
    time.sleep(1)  # Leaves time for retries.
    assert tenants.admin.servers.list() == []
    tenants.admin.admin.set_acl(f"{ACL}{name} tenure/group/pay2 serve")
    tenants.wait_registered(name)
    tenants.admin.groups.create("pay2", [name])
    tenants.wait_replicas("pay2", name)
    assert len(denials(caplog, name, "pay2")) == 1


def test_primary_that_loses_its_permission_is_replaced(tenants):
    names, groups = ("pay-a", "pay-b"), tenants.admin.groups
    tenants.create("pay", *names)
    old = groups.status("pay")["primary"]
    (new,) = set(names) - {old}
    tenants.admin.admin.set_acl(ACL.replace("pay-*", new))
    wait_until(lambda: groups.status("pay")["primary"] == new)
    with pytest.raises(tenure.ForbiddenError, match=f"{old} lacks the `serve` permission"):
        groups.switchover("pay", to=old, timeout=LIMIT)
    tenants.admin.admin.set_acl(ACL)
    tenants.wait_replicas("pay", *names)


def test_acl_that_would_stop_a_group_is_rejected(tenants):
    tenants.create("pay", "pay-a", "pay-b")
    for node in (tenants.admin, tenants.cluster[0]):
        with pytest.raises(tenure.InvalidArgumentError, match=r"group pay .* pay-a, pay-b; grant"):
            node.admin.set_acl(ACL.replace("pay-*", "pya-*"))
    tenants.admin.admin.set_acl(ACL + "shop-a tenure/group/shop serve")
    tenants.create("shop", "shop-a")
    # The members would fall back to their `acl_file`.
    with pytest.raises(tenure.InvalidArgumentError, match=r"group shop .* shop-a"):
        tenants.admin.admin.set_acl("")


def test_forged_operations_on_another_group_are_rejected(tenants):
    tenants.admin.admin.set_acl(ACL + "blog-* * lock")
    tenants.create("pay", "pay-a")
    (balancer,) = wait_until(lambda: list(tenants.admin.locks("tenure/balance")))
    switchover = wire.variant(6, "pay", "pay-a")
    forged = [
        wire.acquire("tenure/group/pay"),
        wire.acquire("tenure/balance"),
        wire.acquire(balancer.key.decode()),
        wire.component_op(ROUTES, wire.variant(4, 1, 0, False)),
        wire.component_op(ROUTES, wire.variant(6, [b"tenure/group/pay", 1], wire.variant(12))),
        wire.component_op(ROUTES, wire.variant(7, [balancer.key, 1], switchover, 2**62)),
    ]
    files = tenants.cluster.ca.client("blog-a")
    with wire.RawConnection(tenants.cluster[0].address, "blog-a", files=files) as raw:
        raw.call(wire.run_request(wire.request(0, wire.open_session(1, "blog-a"))))
        session = raw.sessions()["blog-a"]
        for op in forged:
            response = raw.call(wire.run_request(wire.request(session, op)))
            assert b"blog-a lacks the `serve` permission" in response, op


def test_shard_servers_balance_with_the_documented_permissions(member):
    admin, address = member[:2]
    admin.admin.set_acl("* tenure/group/* serve\n* tenure/ read\n* * admin")
    with Database([address], ["a"]) as db:
        shards = db["a"].shards
        shards.define()
        wait_registered(admin, "a")
        admin.groups.create("g1", ["a"])
        admin.groups.create("g2", ["a"])
        wait_until(lambda: all(group["primary"] for group in admin.groups.list()))
        shards.balance("on")
        wait_until(lambda: admin.groups.status("g2")["shards"], "the rebalancer moves shards")


def test_watch_follows_the_acl(tenants, caplog):
    (blog,) = tenants.create("blog-1", "blog-a")
    tenants.create("pay", "pay-a")
    everything, foreign = blog.groups.watch(), blog.groups.watch("pay")
    assert [change.group for change in everything.next(timeout=LIMIT)] == ["blog-1"]
    with pytest.raises(tenure.ForbiddenError, match=r"`read` permission on .tenure/group/pay\*"):
        foreign.next(timeout=LIMIT)
    wait_until(lambda: any("tenure/group/pay*" in message for message in caplog.messages))

    def next_change_of_pay(watch):
        while True:
            for change in watch.next(timeout=LIMIT):
                if change.group == "pay":
                    return change

    tenants.admin.admin.set_acl(f"{ACL}blog-a tenure/group/pay read")
    assert not next_change_of_pay(everything).dropped
    assert not next_change_of_pay(foreign).dropped
    tenants.admin.admin.set_acl(ACL)
    wait_until(lambda: next_change_of_pay(everything).dropped)
    wait_until(lambda: next_change_of_pay(foreign).dropped)
    with pytest.raises(tenure.ForbiddenError):
        foreign.next(timeout=LIMIT)
