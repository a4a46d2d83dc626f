"""What clients and operators of a Redis group see: discovery, loading, shutdown and restore."""

from __future__ import annotations

import contextlib
import shutil
import socket
import subprocess

import pytest
import redis
from redis_group import (
    APPEND_ONLY,
    GROUP,
    NAMES,
    SNAPSHOTS,
    Layout,
    call,
    connect,
    module_options,
    parse_info,
    server_command,
    wait_for,
)
from redis_sticky import KEY, StickyClient

import tenure
from certs import CertificateAuthority, TlsCluster
from cluster import free_address
from docpages import examples
from docshell import run_shell
from programs import Program
from waiting import LIMIT

pytestmark = [pytest.mark.suite("redis"), pytest.mark.all_servers]


def sticky_client(group, first=0):
    sentinels = group.sentinels[first:] + group.sentinels[:first]
    routes = {group.network.public[name]: group.address(name) for name in NAMES}
    return StickyClient(sentinels, routes)


@contextlib.contextmanager
def lone_server(directory, program, *options):
    """Runs a server outside the rig, and yields its address and its log."""
    address, log = free_address(), directory / "lone.log"
    command = [*server_command(address, directory, program), "--logfile", str(log)]
    server = Program([*command, *(word.replace("ADDRESS", address) for word in options)])
    try:
        wait_for(lambda: call(address, "PING"), "the server")
        yield address, log
    finally:
        server.kill()


@pytest.mark.parametrize("fault", ["switchover", "failover", "crash", "crash and restart"])
def test_client_that_asks_only_after_a_disconnect_follows(start_group, fault):
    group = start_group(*APPEND_ONLY)
    with sticky_client(group) as client:
        client.wait_for_writes()
        primary = group.wait_converged()
        if fault == "switchover":
            group.switch_over(group.others(primary)[0])
        elif fault == "failover":
            group.operator.groups.failover(GROUP, timeout=LIMIT)
        else:
            group.kill(primary)
        if fault == "crash and restart":
            group.start(primary)
        client.wait_for_writes(group.address(group.wait_converged()))


def test_switchover_disconnects_the_idle_and_the_blocked_clients(start_group):
    group = start_group()
    primary = group.write("SET", "k", "v")
    with connect(group.address(primary)) as pooled, connect(group.address(primary)) as blocked:
        pooled.send_command("PING")
        assert pooled.read_response() == "PONG"
        blocked.send_command("BLPOP", "jobs", 0)
        wait_for(lambda: group.info(primary, "clients")["blocked_clients"] == "1", "the BLPOP")
        group.switch_over(group.others(primary)[0])
        for connection in (pooled, blocked):
            with pytest.raises(redis.ConnectionError):
                connection.read_response()


def test_primary_without_a_lease_disconnects_the_clients_that_only_listen(start_group):
    group = start_group(failsafe=False)
    primary = group.write("SET", "k", "v")
    commands = ["SUBSCRIBE news", "PSUBSCRIBE n*", "SSUBSCRIBE news", "CLIENT TRACKING on", "GET k"]
    group.kill(*group.managers)
    with contextlib.ExitStack() as stack:
        # The end of the lease itself may disconnect every client.
        wait_for(lambda: group.info(primary, "tenure")["tenure_writable"] == "0", "the lapse")
        clients = [stack.enter_context(connect(group.address(primary), LIMIT)) for _ in commands]
        for client, command in zip(clients, commands, strict=True):
            client.send_command(*command.split())
        *listeners, reader = clients
        for listener in listeners:
            with pytest.raises(redis.ConnectionError):
                [listener.read_response() for _ in ("the reply", "a message")]
        reader.send_command("PING")
        assert [reader.read_response(), reader.read_response()] == ["v", "PONG"]


def test_primary_at_its_limit_of_clients_is_reported_and_kept(start_group):
    group = start_group()
    primary = group.write("SET", "k", "v")

    def problems():
        return [problem["code"] for problem in group.status()["problems"]]

    assert "refusing_clients" not in problems()
    with connect(group.address(primary), LIMIT) as client:

        def set_limit(limit):
            client.send_command("CONFIG", "SET", "maxclients", limit)
            assert client.read_response() == "OK"

        set_limit(3)
        wait_for(lambda: "refusing_clients" in problems(), "the problem")
        set_limit(100)
        wait_for(lambda: "refusing_clients" not in problems(), "the end of the problem")
    assert group.write("SET", "k", "later") == primary


@pytest.mark.parametrize(
    "commands",
    [["SET k v"], ["MULTI", "SET k v", "EXEC"], ["EVAL redis.call('SET','k','v') 0"]],
    ids=["command", "transaction", "script"],
)
def test_replica_disconnects_a_writer_and_keeps_its_readers(start_group, commands):
    group = start_group()
    address = group.address(group.others(group.write("SET", "k", "v"))[0])
    with connect(address) as reader, connect(address) as writer:
        reader.send_command("GET", "k")
        assert reader.read_response() == "v"
        writer.send_packed_command(writer.pack_commands([line.split() for line in commands]))
        with writer._sock.makefile("rb") as replies:
            assert b"READONLY" in replies.read()
        reader.send_command("GET", "k")
        assert reader.read_response() == "v"


def test_writer_is_disconnected_without_error_statistics(start_group):
    """Redis 7.4 stops counting errors by type after 128 types."""
    group = start_group()
    address = group.address(group.others(group.wait_converged())[0])
    with connect(address) as reader:
        failing = [
            ("EVAL", f"return redis.error_reply('order{n} is locked')", 0) for n in range(130)
        ]
        for command in [*failing, ("GET",)]:
            reader.send_command(*command)
            with pytest.raises(redis.ResponseError):
                reader.read_response()
        for write in b"SET k v\r\n", b"EVAL \"redis.call('SET','k','v')\" 0\r\n":
            with connect(address) as writer:
                writer.send_packed_command([write])
                with writer._sock.makefile("rb") as replies:
                    assert b"READONLY" in replies.read()
        reader.send_command("PING")
        assert reader.read_response() == "PONG"


def test_replica_disconnects_a_writer_whose_last_command_is_a_read(start_group):
    group = start_group()
    address = group.address(group.others(group.wait_converged())[0])
    with connect(address) as reader, connect(address) as writer:
        reader.send_command("EVAL", "return 1", 0)
        reader.read_response()
        writer.send_packed_command([b"SET k v\r\nGET k\r\n"])
        with writer._sock.makefile("rb") as replies:
            assert b"READONLY" in replies.read()


@pytest.mark.parametrize("with_primary", [False, True])
def test_client_leaves_a_member_that_is_cut_off(start_group, with_primary):
    group = start_group(layout=Layout.BESIDE_EACH_SERVER, failsafe=not with_primary)
    primary = group.wait_converged()
    with sticky_client(group, NAMES.index(primary)) as client:
        client.wait_for_writes()
        if with_primary:
            group.network.isolate(frozenset({primary, f"{primary}-manager"}))
        else:
            # This member still reaches the servers' failsafe ports, which bypass the proxies.
            group.network.isolate(frozenset({f"{primary}-manager"}))
            group.switch_over(group.others(primary)[0])
        client.wait_for_writes(*map(group.address, group.others(primary)))


def test_server_with_an_expired_certificate_serves_reads_and_joins_later(tmp_path, program):
    with TlsCluster(tmp_path, 1) as cluster:
        files = cluster.ca.client("db", days=-1)
        options = module_options("ADDRESS", node_id="db", connect=cluster.addresses[0], **files)
        with lone_server(tmp_path, program, *options) as (address, log):
            assert call(address, "GET", "k") is None
            with pytest.raises(redis.ReadOnlyError):
                call(address, "SET", "k", "v")
            assert "expired" in parse_info(call(address, "INFO", "tenure"))["tenure_unhealthy"]
            assert "expired" in log.read_text()
            cluster.ca.client("db")
            admin = {"node_id": "admin", **cluster.ca.client("admin")}
            with tenure.connect(cluster.addresses[0], **admin) as operator:
                wait_for(lambda: [operator.groups.create(GROUP, ["db"])], "the group")
            wait_for(lambda: call(address, "SET", "k", "v"), "a write")


@pytest.mark.parametrize("obstacle", ["name", "cluster", "certificate"])
def test_load_at_run_time_changes_nothing_unless_it_can_register(start_group, tmp_path, obstacle):
    group = start_group()
    settings, cause = {
        "name": ({"node_id": "a"}, "even in different groups"),
        "cluster": ({"connect": free_address()}, "check the setting `connect`"),
        "certificate": (CertificateAuthority(tmp_path).client("x", days=-1), "expired"),
    }[obstacle]
    with lone_server(tmp_path, group.program, "--enable-module-command", "yes") as (address, log):

        def load(**settings):
            settings = {"group": "jobs", "node_id": "x", "connect": group.members, **settings}
            return call(address, "MODULE", "LOAD", *module_options(address, **settings)[1:])

        def is_explained():
            with pytest.raises(redis.ResponseError):
                load(**settings)
            return cause in log.read_text()

        before = call(address, "CONFIG", "GET", "repl-*")
        wait_for(is_explained, "the cause")
        assert call(address, "SET", "k", "v") == "OK"
        assert sorted(call(address, "CONFIG", "GET", "repl-*")) == sorted(before)
        wait_for(load, "the module to load")
        group.operator.groups.create("jobs", ["x"], primary="x")
        assert wait_for(lambda: call(address, "GETSET", "k", "w"), "a write") == "v"


def test_primary_switches_over_before_its_final_snapshot(start_group):
    group = start_group(*SNAPSHOTS)
    primary = group.write("SET", "k", "v")
    group.save(primary)
    assert group.wait_converged() == primary
    with sticky_client(group) as client:
        client.wait_for_writes()
        # This snapshot outlasts the test.
        group.call(primary, "CONFIG", "SET", "rdb-key-save-delay", 1_000_000_000)
        group.processes[primary].terminate()
        client.wait_for_writes(*map(group.address, group.others(primary)))
        # A client whose discovery is late returns here. It would wait for the whole snapshot.
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(group.address(primary).split(":"), LIMIT).close()
        assert group.processes[primary].poll() is None
        group.kill(primary)
        written = {number for _, number in client.acknowledged}
    assert written <= set(group.call(group.wait_converged(), "SMEMBERS", KEY))
    assert group.failovers() == 0


def test_shutdown_command_returns_only_after_the_snapshot(start_group):
    group = start_group(*SNAPSHOTS)
    primary = group.write("SET", "k", "v")
    (snapshot := group.directory / primary / "dump.rdb").unlink(missing_ok=True)
    group.call(primary, "CONFIG", "SET", "rdb-key-save-delay", 1_000_000)
    with pytest.raises(redis.ConnectionError):
        group.call(primary, "SHUTDOWN")
    assert snapshot.exists()


def test_failsafe_is_reachable_although_the_own_name_is_loopback(start_group, tmp_path):
    group = start_group()
    (hosts := tmp_path / "hosts").write_text("127.0.1.1 db-x\n")
    script = f'mount --bind {hosts} /etc/hosts && exec "$@"'
    command = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, "sh"]
    command += server_command(free_address(), tmp_path, group.program)
    command += module_options("db-x:6379", node_id="x", connect=group.members, insecure="true")
    server = Program(command)
    try:
        servers = group.operator.servers
        row = wait_for(lambda: next((s for s in servers.list() if s["name"] == "x"), None), "x")
        host, port = row["failsafe_address"].split(":")
        assert host == "db-x"
        socket.create_connection(("127.0.0.2", int(port)), LIMIT).close()
    finally:
        server.kill()


def break_snapshots(group, name):
    (snapshot := group.directory / name / "dump.rdb").unlink(missing_ok=True)
    snapshot.mkdir()


def test_primary_whose_final_snapshot_fails_stays_as_a_replica(start_group):
    group = start_group(*SNAPSHOTS)
    primary = group.write("SET", "k", "v")
    break_snapshots(group, primary)
    addresses = group.call(primary, "CONFIG", "GET", "bind")
    group.processes[primary].terminate()
    wait_for(lambda: group.info(primary)["role"] == "slave", "the switchover")
    assert group.call(primary, "CONFIG", "GET", "bind") == addresses
    assert wait_for(lambda: group.call(primary, "GET", "k"), "the data") == "v"
    wait_for(lambda: 200 in map(group.probe, group.others(primary)), "a successor")


def test_failed_shutdown_does_not_save_the_closed_port(start_group):
    group = start_group(*SNAPSHOTS)
    primary = group.write("SET", "k", "v")
    break_snapshots(group, primary)
    with connect(group.address(primary), LIMIT) as connection:
        connection.send_packed_command([b"SHUTDOWN NOW\r\nCONFIG REWRITE\r\n"])
        wait_for(lambda: group.info(primary)["role"] == "slave", "the switchover")
    assert 'bind ""' not in (group.directory / f"{primary}.conf").read_text()


def test_failed_shutdown_waits_for_a_port_that_was_taken(start_group):
    group = start_group(*SNAPSHOTS)
    primary = group.write("SET", "k", "v")
    break_snapshots(group, primary)
    group.call(primary, "CONFIG", "SET", "rdb-key-save-delay", 5_000_000)
    host, port = group.address(primary).split(":")
    group.processes[primary].terminate()
    log = group.directory / f"{primary}.log"
    with wait_for(lambda: socket.create_server((host, int(port))), "the port to be free", 0.01):
        wait_for(lambda: "cannot listen" in log.read_text(), "the snapshot to fail")
    assert wait_for(lambda: group.call(primary, "GET", "k"), "the data") == "v"


@pytest.mark.parametrize("options", [SNAPSHOTS, APPEND_ONLY], ids=["snapshot", "append-only"])
def test_backup_is_restored(start_group, tmp_path, options):
    """Follows "Restore a backup" in docs/operations/redis.md."""
    group = start_group(*options)
    host, port = group.address(group.write("SET", "k", "saved")).split(":")
    backup = ["redis-cli", "-h", host, "-p", port, "--rdb", tmp_path / "backup.rdb"]
    subprocess.run(backup, check=True, timeout=LIMIT)
    group.write("FLUSHALL")

    drop, create = (
        f"export TENURE_CONNECT={group.members}\n{c}" for c in examples("redis-restore")
    )
    run_shell(f"set -e; {drop}", tmp_path)
    group.stop(*NAMES)
    for name in NAMES:
        group.wipe(name)
    (tmp_path / "a").mkdir()
    for file in ("dump.rdb", "appendonly.aof"):
        shutil.copy(tmp_path / "backup.rdb", tmp_path / "a" / file)
    for name in NAMES:
        group.start(name)
    run_shell(f"set -e; {create}", tmp_path)
    group.write("SET", "other", "v")
    assert [group.call(name, "GET", "k") for name in NAMES] == ["saved"] * len(NAMES)


def test_blocked_election_names_only_the_missing_server(start_group):
    group = start_group(*APPEND_ONLY, proves_exits=False)
    missing = group.others(group.write("SET", "k", "v"))[0]
    group.kill(*NAMES)
    for name in group.others(missing):
        group.start(name)
    hint = f"start or repair {missing};"
    wait_for(lambda: hint in str(group.status()["problems"]), "the hint")
