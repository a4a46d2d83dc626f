"""Only an explicit command opens a cluster that has had an ACL."""

from __future__ import annotations

import contextlib
import os
import time
import urllib.error
import urllib.request

import pytest

import tenure
from certs import TlsCluster
from cluster import FAIL_FAST, PATIENT, Cluster, free_address
from sentinelserver import SentinelServer
from shell import LONG_TIMEOUTS, STATUS_TIMEOUT, run_until, tenure_command
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

ACL = "ops * read admin\nweb web/ lock\n"
# Clients without a certificate may read only a part of the names.
ANONYMOUS_ACL = "* * admin\n* web/ lock\n"


def write(path, text):
    path.write_text(text)
    return str(path)


@pytest.fixture
def cluster(tmp_path):
    with TlsCluster(tmp_path, acl_file=write(tmp_path / "acl", ACL), **PATIENT) as cluster:
        yield cluster


def restart(cluster, index, **settings):
    cluster[index].shutdown()
    cluster.restart(index, **settings)


def lead(cluster, index):
    def is_leader():
        # The leader may still consider a member unreachable that has only just restarted.
        with contextlib.suppress(tenure.errors.UnsafeError):
            cluster[index].admin.transfer_leader(cluster.names[index])
        return cluster.leader() == index

    wait_until(is_leader)


def connect(cluster, name, index):
    return tenure.connect(
        cluster[index].address, node_id=name, **PATIENT, **cluster.ca.client(name)
    )


def options(cluster, name, index):
    settings = {"connect": cluster[index].address, "node_id": name, **cluster.ca.client(name)}
    return [*LONG_TIMEOUTS, *(f"--set={key}={value}" for key, value in settings.items())]


def assert_closed(cluster, index):
    with connect(cluster, "web", index) as web:
        web.acquire("web/1", timeout=LIMIT).release()
        for forbidden in (
            lambda: web.acquire("other", timeout=LIMIT),
            lambda: web.holder("other"),
            lambda: web.admin.join_token_create("intruder"),
            lambda: web.admin.set_acl("web * admin"),
            lambda: web.admin.set_acl(""),
        ):
            with pytest.raises(tenure.ForbiddenError):
                forbidden()
    saved = tenure_command("snapshot", "save", cluster.root / "s", *options(cluster, "web", index))
    assert "lacks the `admin` permission" in saved.stderr


def test_member_without_the_file_uses_the_recorded_one(cluster):
    """No client has used the cluster, so the members have recorded the file unasked."""
    restart(cluster, 2, acl_file=None)
    lead(cluster, 2)
    assert_closed(cluster, 2)
    wait_until(lambda: "uses the file that the cluster has recorded" in cluster[2].log.read_text())
    # The other members still have the file, to which this command returns.
    with connect(cluster, "ops", 2) as ops:
        ops.admin.set_acl("")
    assert_closed(cluster, 2)


def test_cluster_that_loses_all_files_stays_closed_until_the_acl_is_removed(cluster):
    """The members of the Helm chart lose the setting when its Secret is recreated."""
    for index in range(3):
        restart(cluster, index, acl_file=None)
    assert_closed(cluster, 0)
    cluster.restart_all()
    assert_closed(cluster, 1)
    with connect(cluster, "ops", 1) as ops:
        ops.admin.set_acl(ACL + "batch * lock")
    removed = tenure_command("acl", "remove", *options(cluster, "ops", 1))
    assert removed.returncode == 0, removed.stderr
    cluster.restart_all()
    with connect(cluster, "web", 2) as web:
        web.acquire("other", timeout=LIMIT).release()


def test_one_corrected_file_lets_a_locked_out_operator_back_in(cluster, tmp_path):
    for index in range(2):
        restart(cluster, index, acl_file=None)
    lead(cluster, 0)
    restart(cluster, 2, acl_file=write(tmp_path / "new", ACL + "rescuer * admin"))
    with connect(cluster, "rescuer", 2) as rescuer:

        def store_acl():
            with contextlib.suppress(tenure.ForbiddenError):
                rescuer.admin.set_acl("rescuer * admin")
                return True

        wait_until(store_acl)
    assert cluster[0].admin.acl() == "rescuer * admin"


def http_status(address):
    try:
        with urllib.request.urlopen(f"http://{address}/status/locks", timeout=LIMIT) as response:
            return response.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


@pytest.mark.parametrize("acl", [ANONYMOUS_ACL, ""])
def test_restarted_member_serves_nobody_until_it_has_caught_up(tmp_path, acl):
    """It cannot tell whether the cluster has got an ACL while it was down."""
    ops = free_address()
    with Cluster(tmp_path) as cluster:
        # A member persists its commit position only every 64 entries.
        for _ in range(64):
            cluster[2].release(cluster[2].acquire("secret"))
        cluster.converged()
        cluster[2].shutdown()
        wait_until(lambda: cluster[0].admin.set_acl(acl) is None)
        # The client may fail over to either of the others, so both must have applied the ACL.
        cluster.converged()
        for index in range(2):
            cluster.pause(index)
        cluster.restart(2, wait=False, ops_listen=ops)
        assert http_status(ops) == 503
        with tenure.connect(cluster[2].address, **FAIL_FAST) as client:
            with pytest.raises(tenure.UnavailableError):
                client.holder_local("secret")
            for index in range(2):
                cluster.resume(index)
            wait_until(lambda: http_status(ops) == (403 if acl else 200))

            def outcome():
                try:
                    client.holder_local("secret")
                except tenure.ForbiddenError:
                    return "refused"
                return "served"

            assert wait_until(outcome) == ("refused" if acl else "served")


@pytest.mark.parametrize("password", [{}, {"sentinel_password_file": "off"}])
def test_sentinel_discovery_does_not_bypass_a_later_acl_unasked(tmp_path, password):
    with (
        SentinelServer(data_dir=tmp_path / "data", **password) as server,
        tenure.connect(server.member, **PATIENT) as client,
    ):
        server.wait_usable()
        client.admin.set_acl(ANONYMOUS_ACL)
        reply = server.exchange(b"SENTINEL MASTERS\nQUIT\n")
        assert reply.startswith(b"*0" if password else b"-DENIED the cluster requires auth")
        client.admin.set_acl("")
        assert server.exchange(b"SENTINEL MASTERS\nQUIT\n").startswith(b"*0")


def test_status_names_the_member_that_lacks_an_old_revocation(cluster, tmp_path):
    revoked = write(tmp_path / "revoked", "ab" * 32)
    os.utime(revoked, (time.time() - 3600,) * 2)
    for index in range(2):
        restart(cluster, index, tls_revoked=revoked)
    status = ["status", *STATUS_TIMEOUT, *options(cluster, "ops", 0)]
    shown = run_until(lambda result: "n2 has a different list of revoked" in result.stdout, *status)
    assert shown.stdout.count("has a different list") == 1
    restart(cluster, 2, tls_revoked=revoked)
    assert "different list" not in run_until(lambda result: result.returncode == 0, *status).stdout
