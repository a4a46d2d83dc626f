"""The pytest plugin and ``tenure.testing``, used as an application's tests would use them."""

from __future__ import annotations

import re
import sys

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
def test_connect_finds_the_cluster_fixture(project):
    project.makepyfile("""
        import tenure

        def test_cluster(tenure_cluster, tenure_node):
            with tenure.connect(request_timeout=60) as node:
                assert {member.name for member in node.admin.members()} == {"n1", "n2", "n3"}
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
