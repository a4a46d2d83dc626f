"""With an ACL, a client executes and controls only the schedules that it may."""

from __future__ import annotations

import contextlib
import queue
import threading
from datetime import datetime, timezone

import pytest
import rawwire as wire

import tenure
from certs import TlsCluster
from cluster import PATIENT
from jobs import work, workers
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

ADMIN = "admin * read admin schedule\n"
ACL = ADMIN + "ops * schedule\npay pay/* schedule\nblog blog/* schedule\n"
SCHEDULES, RENEW, FINISH = 1, 8, 11


@pytest.fixture
def tenants(tmp_path):
    """Returns a cluster with an ACL, and a function that connects a client."""
    (tmp_path / "acl").write_text(ACL)
    cluster = TlsCluster(tmp_path, 1, acl_file=str(tmp_path / "acl"), **PATIENT)
    with cluster, contextlib.ExitStack() as stack:

        def connect(name):
            settings = {**PATIENT, **cluster.ca.client(name)}
            return stack.enter_context(tenure.connect(cluster.addresses, node_id=name, **settings))

        yield cluster, connect


def test_client_runs_only_the_schedules_that_it_may(tenants):
    _, connect = tenants
    operator, started = connect("admin"), queue.Queue()
    admin = operator.orchestrator()
    pay, _ = (work(connect(name), started, wall_offset=3600) for name in ("pay", "blog"))
    wait_until(lambda: workers(admin) == {"pay", "blog"})
    pay.schedule("pay/close", "wait", scope="singleton")
    pay.run_now("pay/close")
    assert started.empty()

    # Only this client may drive.
    ops = connect("ops").orchestrator()
    ops.task("other")(print)
    assert started.get(timeout=LIMIT)[0] == "pay"
    clocks = admin.status()["clocks"]
    assert abs(clocks["ops"]) < 600_000 < clocks["pay"]
    for number in range(8):
        admin.schedule(f"blog/{number}", "wait", scope="singleton")
        admin.run_now(f"blog/{number}")
        name, task = started.get(timeout=LIMIT)
        assert name == "blog"
        assert abs((task.tick - datetime.now(timezone.utc)).total_seconds()) < 1800

    admin.schedule("shop/index", "wait", scope="singleton")
    run = admin.run_now("shop/index")
    assert "permission" in admin.run(run)["reason"]
    operator.admin.set_acl(ADMIN + "pay * schedule\nops ops/* schedule\n")
    assert started.get(timeout=LIMIT)[0] == "pay"
    wait_until(lambda: pay.status()["is_driver"])


def test_client_cannot_touch_the_run_of_another(tenants):
    cluster, connect = tenants
    started = queue.Queue()
    admin, pay = connect("admin").orchestrator(), work(connect("pay"), started)
    blog = connect("blog").orchestrator()
    connect("ops").orchestrator().task("other")(print)
    admin.schedule("pay/close", "wait", scope="singleton", params=10 * LIMIT)
    run = admin.run_now("pay/close")
    _, task = started.get(timeout=LIMIT)

    renew = wire.variant(RENEW, run, task.token, 500, True)
    finish = wire.variant(FINISH, run, task.token, wire.variant(0), "", 0)
    stale = admin.status()["counts"]["stale_tokens"]
    for name in ("blog", "ops"):
        files = cluster.ca.client(name)
        with wire.RawConnection(cluster[0].address, name, files=files) as raw:
            for op in (renew, finish):
                raw.call(wire.run_request(wire.request(0, wire.component_op(SCHEDULES, op))))
            if name == "blog":
                drive = wire.request(0, wire.acquire("tenure/orchestrator/driver"))
                assert b"on all names" in raw.call(wire.run_request(drive))
    assert admin.status()["counts"]["stale_tokens"] == stale + 4
    assert (admin.run(run)["state"], admin.run(run)["progress"]) == ("running", 0)
    with pytest.raises(tenure.ForbiddenError):
        blog.cancel(run)
    pay.cancel(run)
    assert task.wait_cancelled(LIMIT)


@pytest.mark.suite("slow")
def test_alert_shows_that_nobody_may_drive(tenants):
    _, connect = tenants
    operator, done = connect("admin"), threading.Event()
    pay = connect("pay").orchestrator()
    pay.task("close")(lambda task: done.set())
    pay.schedule("pay/close", "close", scope="singleton", every=1)

    def alerts():
        return str(operator.admin.execute("SHOW ALERTS").dicts())

    wait_until(lambda: "no node is driving" in alerts())
    assert not done.is_set()
    operator.admin.set_acl(ADMIN + "pay * schedule\n")
    assert done.wait(LIMIT)
    wait_until(lambda: "no node is driving" not in alerts())
