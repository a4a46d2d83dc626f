"""The job of ``tenure lock`` is dead before the lock's next holder starts."""

from __future__ import annotations

import contextlib
import os
import signal

import pytest

import tenure
from cluster import free_address
from etcdserver import EtcdServer
from shell import start, tenure_command
from tenure.testing._proxy import Proxy
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("variants")

STUBBORN = "trap 'echo stopping' TERM; echo $$ $PPID; while :; do sleep 0.1; done"
"""Prints its process ID and its supervisor's, and ends only by SIGKILL."""


class Site:
    """A node, and commands that reach the same locks through a proxy."""

    def __init__(self, stack, node, proxy, setting, server=None):
        self.stack, self.node, self.proxy, self.server = stack, node, proxy, server
        self.options = [f"--set={setting}={proxy.address}"]

    def start(self, *options, script=STUBBORN):
        self.command = start("lock", *self.options, *options, "k", "sh", "-c", script)
        self.stack.enter_context(self.command)
        self.job, self.supervisor = map(int, self.command.stdout.readline().split())
        self.stack.callback(self.kill)

    def kill(self):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.command.pid, signal.SIGKILL)

    def check_succession(self):
        with self.node.lock("k", timeout=LIMIT), pytest.raises(ProcessLookupError):
            os.kill(self.job, 0)


@pytest.fixture
def cluster(tmp_path):
    address = free_address()
    with contextlib.ExitStack() as stack:
        proxy = stack.enter_context(contextlib.closing(Proxy(address)))
        settings = {"listen": address, "advertise": proxy.address, "peers": {"a": proxy.address}}
        node = stack.enter_context(tenure.Node(node_id="a", data_dir=tmp_path / "a", **settings))
        node.wait_ready(timeout=LIMIT)
        yield Site(stack, node, proxy, "connect")


@pytest.fixture
def etcd(tmp_path):
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(EtcdServer(tmp_path))
        server.start()
        proxy = stack.enter_context(contextlib.closing(Proxy(server.url.removeprefix("http://"))))
        yield Site(stack, stack.enter_context(tenure.Node(etcd=server.url)), proxy, "etcd", server)


@pytest.fixture(params=["cluster", pytest.param("etcd", marks=pytest.mark.suite("etcd"))])
def site(request):
    return request.getfixturevalue(request.param)


SHORT_TTL = ("--ttl", scaled(6))


@pytest.mark.parametrize("options", [SHORT_TTL, ("--ttl", 1, "--grace", scaled(2))])
def test_partition(site, options):
    site.start(*options)
    site.proxy.is_stalled = True
    site.check_succession()
    assert site.command.wait(LIMIT) == 75


@pytest.mark.parametrize("is_stopping", [False, True])
def test_killed_supervisor(cluster, is_stopping):
    cluster.start(*SHORT_TTL)
    if is_stopping:
        cluster.proxy.is_stalled = True
        cluster.command.stdout.readline()
    with contextlib.suppress(ProcessLookupError):
        os.kill(cluster.supervisor, signal.SIGKILL)
    cluster.check_succession()


@pytest.mark.parametrize("mode", ["--exclusive", "--shared"])
@pytest.mark.parametrize("is_cut_off", [False, True])
def test_forced_release(cluster, mode, is_cut_off):
    cluster.start(mode, *SHORT_TTL)
    cluster.proxy.is_stalled = is_cut_off
    assert cluster.node.force_release("k")
    cluster.check_succession()
    assert cluster.command.wait(LIMIT) == 75


def test_forced_release_waits_only_until_the_job_has_stopped(cluster):
    cluster.start("--ttl", 3600, script="echo $$ $PPID; exec sleep 600")
    assert cluster.node.force_release("k")
    cluster.check_succession()


@pytest.mark.suite("etcd")
def test_lease_that_etcd_ends_early(etcd):
    etcd.start(*SHORT_TTL)
    (key,) = etcd.server.ctl("get --prefix --keys-only tenure/locks/k/").split()
    etcd.server.ctl(f"lease revoke {key.rpartition('/')[2]}")
    etcd.check_succession()
    assert etcd.command.wait(LIMIT) == 75


def test_job_outlasts_its_ttl_while_renewals_succeed(site):
    result = tenure_command("lock", *site.options, *SHORT_TTL, "k", "sleep", scaled(7))
    assert result.returncode == 0, result.stderr


def test_ttl_is_not_limited_by_the_default_session(site):
    site.start("--ttl", 600, script="echo $$ $PPID; exec sleep 600")
    assert 300 < site.node.holder("k").remaining <= 600.1
    site.command.terminate()
    wait_until(lambda: site.node.holder("k") is None)


@pytest.mark.parametrize("option", ["--ttl=0.01", "--ttl=100000", "--grace=30000"])
def test_time_that_no_lock_can_have_is_rejected(option):
    result = tenure_command("lock", option, "k", "true")
    assert result.returncode != 0
    assert f"{option.partition('=')[0]}: " in result.stderr
