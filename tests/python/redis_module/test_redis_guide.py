"""Follows the pages on Redis, on machines with systemd and Debian's Redis units."""

from __future__ import annotations

import contextlib
import re
import shutil
from pathlib import Path

import pytest
import redis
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
cp -r /deploy/{{tenure@.service,redis/*}} /usr/lib/systemd/system
cd /root
scp() {{ local to=${{@: -1}}; mkdir -p /shared/${{to%:}}; cp "${{@:1:$#-1}}" /shared/${{to%:}}; }}
"""
STATUS = "tenure group status cache --json"
# Without the option, the check of Redis's unit would need `man` and its pages, which images omit.
VERIFY = "systemd-analyze verify --man=no tenure@db1.service redis-server.service"


@pytest.fixture
def machines(request, tmp_path):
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
        for host in getattr(request, "param", HOSTS):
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
            run_block(machines, block)
            if "group create" in block:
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


def run_block(machines, block):
    for host in re.findall(r"db\d", block.splitlines()[0]):
        machines[host].run(block)
    if "scp" in block:
        for host, machine in machines.items():
            machine.run(f"if [ -d /shared/{host} ]; then mv /shared/{host}/* . || true; fi")


def new_package(program):
    """Returns an `apt` that installs `program`. It was built without support for systemd."""
    path = Path(program)
    if path.is_relative_to(TARGET):
        path = "/build" / path.relative_to(TARGET)
    return f"""
        apt() {{
          mkdir -p /etc/systemd/system/redis-server.service.d
          printf '%s\\n' [Service] Type=exec NoExecPaths= MemoryDenyWriteExecute=no ExecStart= \\
            'ExecStart={path} /etc/redis/redis.conf --daemonize no' \\
            >/etc/systemd/system/redis-server.service.d/upgrade.conf
          systemctl daemon-reload
          systemctl restart redis-server
        }}
    """


@pytest.mark.all_servers
@pytest.mark.parametrize("machines", [(*HOSTS, "db4")], indirect=True, ids=["four"])
def test_routine_operations_lose_no_write(machines, program):
    db1, db4 = machines["db1"], machines["db4"]
    db4.run("systemctl stop redis-server redis-sentinel")
    for block in examples("redis"):
        run_block(machines, block)
        if "group create" in block:
            break
    db1.run("tenure group switchover cache --to redis-db1")
    for host in HOSTS:
        machines[host].run("""
            echo old >old.txt; echo new >client.txt; echo second >replica.txt
            redis-cli CONFIG SET requirepass old
            export REDISCLI_AUTH=old
            redis-cli CONFIG REWRITE
            install -m 600 -o tenure old.txt /etc/tenure/sentinel.txt
            sed -i '/^sentinel_password_file/s|off|/etc/tenure/sentinel.txt|' /etc/tenure/db?.conf
            systemctl restart tenure@$host
            tenure status --wait
        """)
    for machine in machines.values():
        machine.run(new_package(program))

    def primary(password):
        sentinels = [(machines[host].address, 26379) for host in HOSTS]
        options = {"password": password, "socket_timeout": 5, "protocol": 2}
        return redis.Sentinel(sentinels, sentinel_kwargs=options).master_for(GROUP, **options)

    password, written = "old", set()

    def write():
        with primary(password) as client:
            client.sadd(KEY, member := str(len(written)).encode())
            written.add(member)
            assert client.smembers(KEY) >= written
            return True

    for block in examples("redis-operations"):
        if "redis-db4.key /etc/tenure" in block:
            db1.run("grep -v '^loadmodule\\|^tenure\\.' /etc/redis/redis.conf >/shared/redis.conf")
            db4.run("cat /shared/redis.conf >/etc/redis/redis.conf; apt install redis-server")
        run_block(machines, block)
        if "alternate.txt" in block:
            password = "new"
        if "group add" in block:
            assert "4 of 4 in sync" in db1.run("tenure group status cache")
        wait_for(write, "a write")

    # The replicas now need the new password for their new connections.
    db1.run("tenure group switchover cache; wait_for_group")
    wait_for(write, "a write")
    for host in HOSTS:
        for port in (6379, 26379):
            old = redis.Redis(machines[host].address, port, password="old", protocol=2)
            with old, pytest.raises(redis.AuthenticationError):
                old.ping()
