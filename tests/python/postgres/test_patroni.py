"""The PostgreSQL extension under a real Patroni with etcd."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import time

import pytest
from patroni_cluster import PATRONI_LIMIT, README, Deployment
from pgviews import owned_directory

from etcdserver import EtcdServer
from pgservers import Workload, paused, retry
from waiting import wait_until

pytestmark = [
    pytest.mark.suite("postgres"),
    pytest.mark.parametrize("installation", ["system", "18"], indirect=True),
    pytest.mark.timeout(4 * PATRONI_LIMIT),
]


@pytest.fixture
def deployment(request, installation, patroni_python, tmp_path):
    """The parameter is the number of etcd members."""
    with owned_directory() as root, contextlib.ExitStack() as stack:
        etcd = [
            stack.enter_context(EtcdServer(tmp_path, "--bcrypt-cost=4", name=f"etcd{index}"))
            for index in range(getattr(request, "param", 1))
        ]
        for member in etcd:
            member.start(*etcd)
        for member in etcd:
            member.wait_ready()
        deployment = Deployment(installation, patroni_python, root, etcd)
        stack.callback(deployment.close)
        yield deployment


def epoch_of(status) -> int:
    return int(re.match(r"epoch=(\d+)", status["record"])[1])


def stop_ahead_of_the_standby(primary) -> None:
    primary.reject_standbys()
    primary.retry("INSERT INTO t VALUES (42)")
    primary.stop()


def test_readme_adds_the_fence_survives_a_frozen_patroni_and_removes_it(deployment):
    old, new = servers = deployment.pair(stock=True)
    old.follow_readme("load")
    for server in servers:
        server.wait_pending_restart()
    old.follow_readme("restart")
    wait_until(lambda: new.retry("SELECT 1 FROM pg_extension WHERE extname = 'pg_tenure'"))
    wait_until(lambda: "holding" in old.follow_readme("status"))
    assert new.wait_state("standby")["remedy"] is None
    old.follow_readme("enforce")
    wait_until(lambda: all(server.status()["mode"] == "block-write" for server in servers))
    new.wait_following(old)

    with Workload(old, new) as load:
        old.follow_readme("freeze")
        load.wait(old, acknowledged=True)
        new.wait_leader()
        load.wait(new, acknowledged=True)
        load.wait(old, acknowledged=False)
    assert not load.late(old, new)
    assert re.search("pre_promote script .* exited with 0", new.log)
    write = README["write"].strip() + " || true"
    assert "this server does not hold the lease" in old.shell(write)
    wait_until(lambda: new.shell(write) == "CREATE TABLE\nDROP TABLE\n")
    old.follow_readme("thaw")
    old.wait_following(new)

    new.follow_readme("disable")
    for server in servers:
        server.wait_pending_restart()
    new.follow_readme("remove")
    assert [server.retry("SHOW shared_preload_libraries") for server in servers] == [[""], [""]]
    old.wait_following(new)
    new.shell("patronictl switchover --candidate pg1 --force")
    old.wait_writable()


def test_bootstrap_gives_each_cluster_its_own_lease(deployment):
    leaders = {scope: deployment.bootstrap(scope, scope=scope) for scope in ("orders", "billing")}
    for scope, leader in leaders.items():
        leader.wait_writable()
        assert leader.status()["lease_key"].startswith(f"postgres/{scope}/")

    # The record of a removed cluster does not block a new cluster of the same name.
    leaders["orders"].stop()
    shutil.rmtree(leaders["orders"].data)
    deployment.etcd[0].ctl("del --prefix /service/orders/")
    deployment.bootstrap("again", scope="orders").wait_writable()


def test_routine_operations_end_with_a_primary_that_commits(deployment):
    first, second = deployment.pair()
    prepared = "SELECT gid FROM pg_prepared_xacts"
    prepare = "BEGIN; INSERT INTO t VALUES (-2); PREPARE TRANSACTION 'p'"
    retry(lambda: first.execute(prepared) or first.execute(prepare), "a prepared transaction")
    with Workload(first, second) as load:
        load.wait(first, acknowledged=True)
        first.shell("patronictl switchover --candidate pg2 --force")
        load.wait(second, acknowledged=True)
    assert not load.lost(second)
    retry(lambda: second.execute(prepared) and second.execute("COMMIT PREPARED 'p'"), "a commit")
    assert -2 in second.rows()
    first.wait_following(second)

    assert "Success" in second.shell("patronictl restart main pg2 --force")
    second.wait_writable()
    # DROP DATABASE waits for every process, which might include the worker.
    exists = "SELECT 1 FROM pg_database WHERE datname = 'd'"
    retry(lambda: second.execute(exists) or second.execute("CREATE DATABASE d"), "a database")
    second.retry("DROP DATABASE IF EXISTS d")

    with second.connect() as victim:
        os.kill(victim.info.backend_pid, signal.SIGKILL)
    second.wait_logged("reinitializing")
    second.wait_writable()
    first.wait_following(second)

    second.shell("patronictl pause --wait; patronictl switchover --candidate pg1 --force")
    first.wait_writable()


def test_crash_fails_over_and_the_old_primary_is_not_promoted_alone(deployment):
    old, new = deployment.pair()
    # In failsafe mode, Patroni itself would pass over a server that has been absent.
    old.shell("patronictl edit-config --force --set failsafe_mode=false")
    # WAL that nobody receives makes Patroni rank this server above its successor.
    old.reject_standbys()
    old.retry("SELECT pg_logical_emit_message(true, '', repeat('x', 500000))")
    old.crash()
    new.wait_leader()
    new.retry("INSERT INTO t VALUES (42)")
    new.stop()
    old.start()
    old.wait_promotion_rejected()
    old.wait_state("stale", "not in this server's history")
    new.start()
    new.wait_leader()
    new.wait_writable()
    old.wait_following(new)
    wait_until(lambda: 42 in old.rows())


def test_restored_copies_never_take_the_lease(deployment):
    primary, standby = deployment.pair()
    copies = [
        primary.restore_copy("recovered", new_timeline=True),
        primary.restore_copy("snapshot", new_timeline=False),
        standby.restore_copy("from_standby", new_timeline=True),
    ]

    def check_copies(holder):
        for copy in copies:
            assert copy.wait_state("unauthorized")["record"].endswith(f"node={holder.name}")
            assert copy.rejects()

    check_copies(primary)
    primary.wait_writable()

    # The lease expires while Patroni's leader key names the server that was copied.
    primary.shell(f"patronictl pause --wait; pg_ctl -D {primary.data} -m immediate stop")
    etcd = deployment.etcd[0]
    keys = "get --keys-only --prefix tenure/locks/"
    wait_until(lambda: all("@" in key for key in etcd.ctl(keys).split()), "no queue key is left")
    check_copies(primary)
    primary.shell(f"pg_ctl -D {primary.data} -l {primary.name}.log start")
    primary.wait_writable()
    primary.shell("patronictl resume --wait")

    standby.wait_following(primary)
    primary.shell("patronictl switchover --candidate pg2 --force")
    standby.wait_writable()
    check_copies(standby)

    copies[0].execute("ALTER SYSTEM SET tenure.mode = disabled")
    copies[0].execute("SELECT pg_reload_conf()")
    copies[0].wait_writable()
    standby.wait_writable()
    assert [copy.name for copy in copies if "accepted the lease" in copy.log] == []


def test_mode_decides_whether_failsafe_commits_without_etcd(deployment):
    primary, _ = deployment.pair()
    deployment.etcd[0].kill()
    primary.wait_fenced()
    primary.wait_logged("continue to run as a leader because failsafe mode is enabled")
    assert "tenure.mode = 'log-only'" in primary.wait_state("unavailable")["remedy"]
    primary.follow_readme("suspend")
    primary.wait_writable()
    for row in range(30):
        primary.execute(f"INSERT INTO t VALUES ({row})")
    assert "block-write would not acknowledge" in primary.log
    primary.follow_readme("resume")
    primary.wait_fenced()
    deployment.etcd[0].start()
    primary.wait_writable()


def test_primary_recovers_from_a_rebuilt_etcd_without_a_restart(deployment):
    deployment.etcd[0].advance_revision()
    primary = deployment.bootstrap()
    copy = primary.restore_copy("copy", new_timeline=True)
    started = primary.execute("SELECT pg_postmaster_start_time()")
    epoch = epoch_of(primary.wait_state("holding"))
    primary.shell("patronictl pause --wait")
    with paused([primary.patroni.pid]):
        deployment.etcd[0].rebuild()
        # Neither may take a lease without a record on its own authority.
        for server in copy, primary:
            wait_until(lambda server=server: not server.wait_state("unauthorized")["record"])
    wait_until(lambda: deployment.etcd[0].ctl("get /service/main/config"))
    primary.shell("patronictl resume")
    primary.wait_writable()
    assert epoch_of(primary.wait_state("holding")) > epoch
    assert primary.execute("SELECT pg_postmaster_start_time()") == started
    assert "accepted the lease" not in copy.log


def test_cluster_moves_to_another_etcd_without_a_failed_write(deployment, tmp_path):
    primary, standby = servers = deployment.pair()
    (old,) = deployment.etcd
    # The new etcd issues lower epochs.
    old.advance_revision()
    primary.follow_readme("lengthen")
    for server in servers:
        server.wait_pending_restart()
    primary.shell("patronictl restart main --force")
    assert primary.retry("SHOW tenure.lease_ttl") == ["20s"]
    primary.wait_writable()

    with EtcdServer(tmp_path, name="new") as new:
        new.start()
        with Workload(primary) as load:
            primary.shell("patronictl pause --wait")
            for server in servers:
                server.stop()
            for server in servers:
                server.replace_etcd(old, new)
                server.start()
                wait_until(lambda server=server: server.get("/primary") or server.get("/replica"))
                server.follow_readme("reload")
                server.wait_logged("reloaded")
            primary.shell("patronictl resume --wait")
            old.kill()
            load.wait(primary, acknowledged=True)
        assert not load.failures()
        standby.wait_following(primary)
        primary.shell("patronictl switchover --candidate pg2 --force")
        standby.wait_writable()
        assert not load.lost(standby)


def test_lagging_standby_is_not_promoted_and_the_primary_returns(deployment):
    primary, standby = deployment.pair()
    stop_ahead_of_the_standby(primary)
    standby.wait_promotion_rejected()
    assert "cannot promote this server: this server lacks WAL" in standby.log
    primary.start()
    servers = primary, standby
    # The standby may catch up first, and then either can be the leader.
    (leader,) = wait_until(
        lambda: [server for server in servers if server.status()["state"] == "holding"],
        timeout=PATRONI_LIMIT,
    )
    leader.wait_writable()
    wait_until(lambda: all(42 in server.rows() for server in servers))


@pytest.mark.parametrize("has_check", [True, False], ids=["rejected", "promoted"])
def test_remedy_lets_a_lagging_standby_replace_a_lost_primary(deployment, has_check):
    primary = deployment.bootstrap()
    if not has_check:
        primary.shell("patronictl edit-config --force --set postgresql.pre_promote=null")
    standby = deployment.start("pg2")
    standby.wait_following(primary)
    stop_ahead_of_the_standby(primary)
    if has_check:
        standby.wait_promotion_rejected()
    else:
        standby.wait_leader()
        assert standby.rejects()
    status = standby.wait_state("stale", "lacks WAL")
    override = README["override"].replace("7", str(epoch_of(status)))
    assert override.split('"')[1] in status["remedy"]
    standby.shell(override)
    standby.wait_leader()
    standby.wait_writable()
    assert 42 not in standby.rows()


def test_etcd_password_is_used_and_never_logged(deployment):
    (etcd,), deployment.etcd_password = deployment.etcd, "correct-horse"
    etcd.require_password("patroni", deployment.etcd_password, "/service/", "tenure/locks/")
    primary = deployment.bootstrap()
    # A restart of etcd invalidates its auth tokens.
    etcd.kill()
    primary.wait_fenced()
    etcd.start()
    primary.wait_writable()
    assert deployment.etcd_password not in primary.log


@pytest.mark.parametrize("deployment", [3], indirect=True)
def test_primary_commits_while_any_one_etcd_member_is_frozen(deployment):
    primary = deployment.bootstrap()
    (ttl,) = primary.execute("SELECT current_setting('tenure.lease_ttl')::interval")
    for member in deployment.etcd:
        with paused([member.process.pid]):
            # Only a renewal during the fault can keep the gate open for longer than this.
            time.sleep(ttl.total_seconds())
            primary.wait_writable()
        member.wait_ready()
