"""The PostgreSQL extension during failovers and switchovers."""

from __future__ import annotations

import re
import signal

import psycopg
import pytest

from pgservers import Workload, paused
from waiting import wait_until

pytestmark = pytest.mark.suite("postgres")
on_both_services = pytest.mark.parametrize("lease_service", ["tenure", "etcd"], indirect=True)

OTHER_TIMELINE = "a timeline that is not in this server's history"
MISSING_WAL = "this server lacks WAL"
# A clean shutdown records its position only while it holds the lease, even on a slow machine.
LONG_LEASE = {"tenure.lease_ttl": "10s"}


@pytest.fixture
def start_pair(start_postgres):
    def start(**settings):
        primary = start_postgres("a", **settings)
        primary.wait_writable()
        return primary, start_postgres("b", primary, **settings)

    return start


def test_stock_postgres_acknowledges_on_two_primaries(start_pair):
    old, new = start_pair(stock=True)
    with Workload(old, new) as load:
        new.promote()
        load.wait(new, acknowledged=True)
        load.wait(old, acknowledged=True)
    assert load.late(old, new)
    assert load.lost(new)


@on_both_services
def test_partitioned_primary_stops_before_its_successor_starts(start_pair):
    old, new = start_pair()
    with Workload(old, new) as load:
        load.wait(old, acknowledged=True)
        with old.disconnected("lease"), new.disconnected("replication"):
            new.promote()
            load.wait(new, acknowledged=True)
            load.wait(old, acknowledged=False)
        old.wait_logged(OTHER_TIMELINE)
        load.wait(old, acknowledged=False)
        load.wait(new, acknowledged=True)
    assert not load.late(old, new)


@on_both_services
def test_paused_primary_acknowledges_nothing_after_it_resumes(start_pair):
    old, new = start_pair()
    with Workload(old, new) as load:
        load.wait(old, acknowledged=True)
        with old.paused():
            new.promote()
            load.wait(new, acknowledged=True)
        load.wait(old, acknowledged=False)
        old.wait_logged(OTHER_TIMELINE)
    assert not load.late(old, new)


@on_both_services
def test_promoted_standby_preempts_a_healthy_primary(start_pair):
    old, new = start_pair()
    with Workload(old, new) as load:
        load.wait(old, acknowledged=True)
        new.promote()
        load.wait(new, acknowledged=True)
        old.wait_logged(OTHER_TIMELINE)
        load.wait(old, acknowledged=False)
        load.wait(new, acknowledged=True)
    assert not load.late(old, new)


@on_both_services
def test_backends_reject_commits_while_only_the_worker_is_paused(start_pair):
    old, new = start_pair()
    with Workload(old, new) as load:
        load.wait(old, acknowledged=True)
        with paused([old.worker()]):
            load.wait(old, acknowledged=False)
            new.promote()
            load.wait(new, acknowledged=True)
            load.wait(old, acknowledged=False)
    assert not load.late(old, new)


@on_both_services
def test_deposed_primary_stays_closed_although_the_lease_is_free(start_pair):
    old, new = start_pair()
    old.stop(signal.SIGQUIT)
    new.promote()
    new.wait_writable()
    new.stop()
    with Workload(old) as load:
        old.start()
        old.wait_state("stale")
        load.wait(old, acknowledged=False)
        assert old.log.count(OTHER_TIMELINE) == 1
        new.start()
        new.wait_writable()
    assert not load.acknowledged(old)


@on_both_services
def test_switchover_to_a_caught_up_standby_loses_nothing(start_pair):
    old, new = start_pair(**LONG_LEASE, synchronous_commit="off")
    with Workload(old, new) as load:
        load.wait(old, acknowledged=True)
        old.stop()
        new.promote()
        load.wait(new, acknowledged=True)
    assert not load.lost(new)


@on_both_services
def test_switchover_to_a_lagging_standby_is_rejected(start_pair):
    old, new = start_pair(**LONG_LEASE, synchronous_commit="off")
    with Workload(old, new) as load:
        new.links["replication"].close()
        load.wait(old, acknowledged=True)
        old.stop()
        new.promote()
        new.wait_state("stale")
        assert MISSING_WAL in new.log
        assert load.lost(new)

        # The restart must not let the standby in: it rejects the new record too.
        old.start()
        load.wait(old, acknowledged=True)
        wait_until(lambda: new.log.count(MISSING_WAL) >= 2)
        load.wait(old, acknowledged=True)
    assert not load.acknowledged(new)
    assert not load.lost(old)


@pytest.mark.parametrize("successor_has_lease", [True, False])
def test_cancelled_synchronous_wait_is_not_acknowledged(start_pair, successor_has_lease):
    old, new = start_pair()
    # This setting suppresses the warning, so that only the permit's verdict protects the commit.
    quiet = {"log_min_messages": "error"} if successor_has_lease else {}
    old.configure({"synchronous_standby_names": "*", **quiet})
    wait_until(lambda: old.execute("SELECT sync_state FROM pg_stat_replication") == ["sync"])
    waiting = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    with Workload(old) as load:
        load.wait(old, acknowledged=True)
        new.links["replication"].close()
        wait_until(lambda: not old.execute("SELECT 1 FROM pg_stat_replication"))
        wait_until(lambda: old.execute(f"SELECT 1 {waiting}"))
        new.links["lease"].is_stalled = not successor_has_lease
        new.promote()
        if successor_has_lease:
            new.wait_writable()
        assert old.execute(f"SELECT pg_cancel_backend(pid) {waiting}") == [True]
        old.wait_logged("cannot acknowledge a commit")
        old.stop(signal.SIGQUIT)
    assert not load.lost(new)


def test_only_one_of_two_promoted_standbys_opens(start_pair, start_postgres):
    """Both choose the same timeline ID, and start that timeline at the same position."""
    old, first = start_pair()
    second = start_postgres("c", old)
    streaming = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"
    wait_until(lambda: old.execute(streaming) == [2])
    old.stop()
    first.promote()
    first.wait_writable()
    first.stop(signal.SIGQUIT)
    second.promote()
    second.wait_state("stale")
    assert OTHER_TIMELINE in second.log
    assert second.rejects()


def test_override_applies_to_one_record(start_pair):
    old, new = start_pair()
    new.promote()
    new.wait_writable()
    new.stop()
    epoch = re.findall(r'is now "epoch=(\d+)', new.log)[-1]
    old.wait_logged(f"SET tenure.override_epoch = '{epoch}'")
    old.configure({"tenure.override_epoch": epoch})
    old.wait_writable()

    # The same failover happens again, and the override is still set.
    new.start()
    new.wait_writable()
    new.stop()
    old.wait_state("stale")
    assert old.rejects()


@on_both_services
def test_promoted_standby_needs_the_managers_authority(start_pair):
    old, new = start_pair()
    new.configure({"tenure.manager_command": ""})
    new.wait_state("misconfigured", "tenure.manager_command is not set")
    with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="cannot promote"):
        new.execute("SELECT tenure_pre_promote()")
    new.promote()
    refusals = {
        old.start_time_command: "runs another server",
        f"{new.start_time_command}; false": "has not chosen this server",
        "echo nonsense": "printed no start time: nonsense",
        "sleep 600": "no response in",
    }
    for command, reason in refusals.items():
        new.configure({"tenure.manager_command": command})
        new.wait_state("unauthorized", reason)
        old.wait_writable()
    assert "accepted the lease" not in new.log
    new.configure({"tenure.manager_command": new.start_time_command})
    new.wait_writable()
    assert old.rejects()


def test_copy_with_the_primarys_node_id_cannot_take_a_free_lease(start_postgres):
    primary = start_postgres("a")
    primary.wait_writable()
    inherited = {
        "tenure.config_file": primary.config_file,
        "tenure.manager_command": primary.start_time_command,
    }
    copy = start_postgres("copy", **inherited)
    copy.wait_state("unauthorized", "runs another server")
    primary.wait_writable()
    with paused([primary.worker()]):
        primary.wait_fenced()
        copy.wait_state("unauthorized")
    primary.wait_writable()
    assert "accepted the lease" not in copy.log


def test_clients_find_the_server_that_holds_the_lease(start_pair):
    old, new = start_pair()

    def writable_port():
        try:
            with psycopg.connect(
                host=f"{old.host},{new.host}",
                port=f"{old.port},{new.port}",
                user="postgres",
                target_session_attrs="read-write",
            ) as connection:
                return str(connection.info.port)
        except psycopg.OperationalError:
            return None

    wait_until(lambda: writable_port() == old.port)
    with paused([old.worker()]):
        old.wait_fenced()
        assert writable_port() is None
        assert old.execute("SHOW transaction_read_only") == ["on"]
    wait_until(lambda: writable_port() == old.port)
    new.promote()
    new.wait_writable()
    assert wait_until(writable_port) == new.port
    old.wait_state("stale")
    with old.connect() as session:
        assert session.info.parameter_status("default_transaction_read_only") == "on"
