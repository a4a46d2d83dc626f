"""Follows integrations/redis/README.md on three machines with systemd and Debian's Redis units."""

from __future__ import annotations

import contextlib
import re
import shutil

import pytest
from kvgate import TARGET
from redis_group import GROUP, MODULE, call, wait_for
from redis_sticky import KEY, StickyClient

from containers import Container
from docpages import examples
from netns import Network
from paths import ROOT

pytestmark = pytest.mark.suite("redis")

HOSTS = ("db1", "db2", "db3")
# What the Debian packages install. The machines have no SSH server.
INSTALL = f"""
library=/usr/lib/$(uname -m)-linux-gnu
install -s /build/debug/tenure /usr/bin
cp -a /build/prefix/debug/lib/libtenure.so* $library
install -D -t $library/tenure /build/{MODULE.relative_to(TARGET)}
mkdir -p /usr/share/doc/tenure/examples
cp -r /deploy/{{tenure@.service,redis}} /usr/share/doc/tenure/examples
cd /root
scp() {{ local to=${{@: -1}}; mkdir -p /shared/${{to%:}}; cp "${{@:1:$#-1}}" /shared/${{to%:}}; }}
"""
STATUS = "tenure group status cache --json"
VERIFY = "systemd-analyze verify tenure@db1.service redis-server.service"


@pytest.fixture
def machines(tmp_path):
    """The guide's starting point. As on Debian, each machine's own name is a loopback address."""
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(Network("rg")))
        if not network.usable:
            pytest.skip(network.missing)
        assert shutil.which("systemd-nspawn"), "`make test-all PARTS=redis` installs systemd"
        (shared := tmp_path / "shared").mkdir()
        # With the build directory hidden, the module uses the installed library.
        options = [f"--bind={shared}:/shared", f"--bind-ro={ROOT / 'deploy'}:/deploy"]
        options += [f"--bind-ro={TARGET}:/build", f"--tmpfs={TARGET}"]
        machines = {}
        for host in HOSTS:
            machine = Container(host, network, tmp_path, *options)
            machines[host] = stack.enter_context(contextlib.closing(machine))
        addresses = {host: machine.address for host, machine in machines.items()}
        primary = addresses["db1"]
        for host, machine in machines.items():
            own = {**addresses, host: "127.0.1.1", "localhost": "127.0.0.1"}
            hosts = "\n".join(f"{address} {name}" for name, address in own.items())
            machine.run(f"{INSTALL}\necho '{hosts}' >/etc/hosts")
            replica = "" if host == "db1" else f"replicaof {primary} 6379"
            machine.run(f"""
                rm -rf /var/lib/redis/*
                printf 'bind 0.0.0.0\nprotected-mode no\n{replica}\n' >>/etc/redis/redis.conf
                echo 'sentinel monitor {GROUP} {primary} 6379 2' >/etc/redis/sentinel.conf
                systemctl start redis-server redis-sentinel
            """)
        yield machines


def test_guide_leads_from_sentinel_to_a_failover_and_back(machines):
    db1 = machines["db1"]
    servers = {host: f"{machine.address}:6379" for host, machine in machines.items()}

    def assert_nothing_lost(primary, since):
        client.wait_for_writes(servers[primary])
        written = {number for _, number in client.acknowledged[since:]}
        assert written <= set(call(servers[primary], "SMEMBERS", KEY))

    with StickyClient([f"{m.address}:26379" for m in machines.values()], {}) as client:
        client.wait_for_writes()
        for block in examples("redis"):
            for host in re.findall(r"db\d", block.splitlines()[0]):
                machines[host].run(block)
            if "scp" in block:
                for host, machine in machines.items():
                    machine.run(f"cp /shared/{host}/* .")
            elif "group create" in block:
                assert_nothing_lost("db2", 0)
                wait_for(lambda: '"immediate"' in db1.run(STATUS), "the exit detection")
                assert db1.run(VERIFY).strip() == ""
                assert "tenure@db1" in db1.run("systemctl show --property After redis-server")
            elif "group history" in block:
                client.wait_for_writes()
                after_failover = len(client.acknowledged)
                # The way back is taken later, in other shells.
                for machine in machines.values():
                    machine.run("unset host address is_ready TENURE_CONFIG")
        assert_nothing_lost("db1", after_failover)

        assert "tenure" not in machines["db2"].run("redis-cli MODULE LIST")
        sentinel = f"{db1.address}:26379"
        wait_for(lambda: call(sentinel, "SENTINEL", "FAILOVER", GROUP), "Sentinel's failover")
        client.wait_for_writes(servers["db2"], servers["db3"])
