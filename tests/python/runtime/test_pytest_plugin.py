"""The pytest plugin and ``tenure.testing``, used as an application's tests would use them."""

from __future__ import annotations

import re
import sys
import time

import pytest

import tenure
import tenure.aio
from bothapis import Api
from cluster import PATIENT
from paths import ROOT
from tenure.errors import UnsupportedError
from tenure.testing import Cluster, lose_lease, lose_lock
from waiting import LIMIT, wait_until, wait_until_async

APPLICATION = """
def export(node, rows, write):
    with node.lock("export") as grant:
        for row in rows:
            if grant.lost.is_set(): break
            write(row)
"""
HANDLER = "if grant.lost.is_set(): break"
USER_TEST = """
import pytest, tenure.testing
from application import export

def test_export_stops_when_the_lock_is_lost(tenure_node):
    written = []
    def write(row):
        written.append(row)
        if row == 2: tenure.testing.lose_lock(tenure_node, "export")
    with pytest.raises(tenure.NotHolderError): export(tenure_node, [1, 2, 3, 4], write)
    assert written == [1, 2]
"""


@pytest.fixture
def project(pytester):
    """A project in which Tenure's entry point from pyproject.toml is installed."""
    text = (ROOT / "pyproject.toml").read_text()
    name, module = re.search(r'entry-points.pytest11]\n(\w+) = "(.*)"', text).groups()
    metadata = pytester.mkdir("tenure-0.dist-info")
    (metadata / "METADATA").write_text("Name: tenure\nVersion: 0\n")
    (metadata / "entry_points.txt").write_text(f"[pytest11]\n{name} = {module}\n")
    return pytester


@pytest.mark.suite("integration")
@pytest.mark.parametrize(("handler", "outcome"), [(HANDLER, "passed"), ("", "failed")])
def test_user_test_fails_without_the_loss_handler(project, handler, outcome):
    project.makepyfile(application=APPLICATION.replace(HANDLER, handler), test_export=USER_TEST)
    result = project.runpytest_subprocess()
    result.assert_outcomes(**{outcome: 1})
    assert handler or "assert [1, 2, 3, 4] == [1, 2]" in result.stdout.str()


@pytest.mark.suite("integration")
@pytest.mark.parametrize("fixture", ["tenure_cluster", "tenure_tls_cluster"])
def test_connect_finds_the_cluster_fixture(project, fixture):
    project.makepyfile(f"""
        import tenure

        def test_cluster({fixture}, tenure_node):
            with tenure.connect(request_timeout=60) as node:
                assert sorted(member.name for member in node.admin.members()) == ["n1", "n2", "n3"]
    """)
    project.runpytest_subprocess("-Werror::RuntimeWarning").assert_outcomes(passed=1)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("source", ["heartbeat", "hold"])
async def test_gate_loses_its_lease(is_async, source):
    api = Api(is_async)
    node = await api.node()
    gate = await api(node.gate(refresh_window=10))
    with pytest.raises(tenure.NotHolderError):
        lose_lease(gate)
    for epoch in (10, 20):
        if source == "hold":
            await api(gate.hold("primary"))
        else:
            await api(gate.heartbeat(epoch, ttl=60, nonce=gate.next_nonce()))
        await wait_until_async(gate.check)
        with pytest.raises(tenure.UncertainError), gate.write():
            lose_lease(gate)
        with pytest.raises(tenure.DeniedError):
            gate.enter()
    await api(node.close())


def test_lose_lock_runs_callbacks_before_it_returns(node):
    reasons = []
    grant = node.acquire("k")
    grant.lost.add_callback(lambda lost: reasons.append(lost.reason))
    lose_lock(node, "k")
    assert reasons == [tenure.LossReason.FORCED]
    with pytest.raises(tenure.NotHolderError, match="'k'"):
        lose_lock(node, "k")


@pytest.mark.suite("integration")
@pytest.mark.parametrize("fault", ["kill", "pause", "partition"])
def test_cluster_fails_over_and_recovers(tmp_path, fault):
    with Cluster(tmp_path) as cluster:
        client = cluster.connect(**PATIENT)
        grant = client.acquire("k", ttl=3600)
        old = cluster.leader()
        getattr(cluster, fault)(old)
        new = cluster.leader()
        assert new != old
        assert wait_until(lambda: client.holder("k")).token == grant.token
        {"kill": cluster.restart, "pause": cluster.resume, "partition": lambda _: cluster.heal()}[
            fault
        ](old)
        # The next quorum needs the recovered member.
        cluster.kill(new)
        assert cluster.leader() != new
        assert wait_until(lambda: client.holder("k")).token == grant.token


@pytest.mark.suite("integration")
def test_cluster_on_macos_supports_pauses_but_not_partitions(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "platform", "darwin")
    with Cluster(tmp_path, size=1) as cluster:
        assert cluster.address.startswith("127.0.0.1:")
        with pytest.raises(UnsupportedError, match="require Linux"):
            cluster.partition("n1")
        cluster.pause("n1", "n1")
        cluster.resume("n1")
        assert cluster.leader() == "n1"


@pytest.mark.suite("integration")
def test_client_cut_off_from_a_healthy_cluster_loses_its_lock(tmp_path):
    with Cluster(tmp_path) as cluster:
        grant = cluster.connect(request_timeout=LIMIT).acquire("k", ttl=2)
        cluster.partition(*cluster.names)
        assert grant.lost.wait(LIMIT)
        assert cluster.leader()


@pytest.mark.suite("integration")
@pytest.mark.parametrize("tls", [False, True], ids=["plain", "tls"])
def test_faults_affect_only_the_named_client(tmp_path, tls):
    with Cluster(tmp_path, size=1, tls=tls) as cluster:
        victim, other = (cluster.connect(node_id=name, **PATIENT) for name in ("victim", "other"))
        with pytest.raises(tenure.InvalidArgumentError, match=r"other, victim.*'typo'"):
            cluster.partition("typo")
        cluster.delay("victim", 0.3)
        start = time.monotonic()
        victim.holder("k")
        assert time.monotonic() - start >= 0.3
        cluster.delay("victim", 3600)
        assert other.holder("k") is None
        cluster.heal()

        worker = cluster.connect(node_id="worker", **PATIENT)
        grant = worker.acquire("k", ttl=2)
        cluster.partition("worker")
        with other.acquire("k", ttl=3600, timeout=LIMIT):
            assert grant.lost.wait(LIMIT)
            cluster.heal()
            assert wait_until(lambda: worker.holder("k")).node == "other"


@pytest.mark.suite("integration")
def test_client_stays_cut_off_when_it_reconnects(tmp_path):
    with Cluster(tmp_path, size=1) as cluster:
        cluster.connect(node_id="a")
        cluster.partition("a")
        with tenure.connect(cluster.address, node_id="a") as again:
            with pytest.raises(tenure.OperationTimeout):
                again.wait_ready(timeout=1)
            cluster.heal()
            again.wait_ready(timeout=LIMIT)


@pytest.mark.suite("integration")
def test_any_holder_in_this_process_knows_of_its_loss(tmp_path, node):
    with (
        Cluster(tmp_path, size=1) as cluster,
        tenure.connect(cluster.address, node_id="app", **PATIENT) as app,
        app.session("second", ttl=3600) as session,
        app.gate(refresh_window=10) as gate,
    ):
        # Another ledger gives the same key the same token.
        unrelated = node.acquire("k", mode="shared", ttl=3600)
        grants = [owner.acquire("k", mode="shared", ttl=3600) for owner in (app, session)]
        granter = app.granter("controller", ttl=3600)
        gate.hold("primary")
        wait_until(lambda: gate.check() and gate.leader())
        permit = gate.enter()
        cluster.delay("app", 0.4)
        cluster.lose_lock("k")
        assert [grant.lost.reason for grant in grants] == [tenure.LossReason.FORCED] * 2
        unrelated.release()
        cluster.lose_lock("controller")
        assert not granter.is_leader
        cluster.lose_lock("primary")
        assert not permit.finish()
        cluster.heal()


@pytest.mark.suite("integration")
def test_tls_cluster_has_the_quotas_of_production(tmp_path):
    with Cluster(tmp_path, size=1, tls=True, max_sessions=64) as cluster:
        client = cluster.connect(**PATIENT)
        with pytest.raises(tenure.errors.LimitError, match="quota"):
            _ = [client.session(client.node_id, ttl=3600) for _ in range(60)]
        cluster.connect(**PATIENT).acquire("k").release()


@pytest.mark.suite("integration")
def test_asyncio_fixture_is_open_on_any_loop(project):
    project.makepyfile("""
        import asyncio, pytest, tenure

        def test_loss(tenure_aio_node):
            async def lose():
                async with tenure_aio_node.lock("k"):
                    tenure.testing.lose_lock(tenure_aio_node, "k")

            for _ in range(2):
                with pytest.raises(tenure.NotHolderError):
                    asyncio.run(lose())
    """)
    project.runpytest_subprocess().assert_outcomes(passed=1)
