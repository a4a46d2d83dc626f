"""The connection commands, the access control and the limits of Sentinel discovery."""

from __future__ import annotations

import contextlib
import signal
import socket
import ssl
import time
import urllib.request
from pathlib import Path

import pytest
import redis

import tenure
from certs import CertificateAuthority
from cluster import free_address
from programs import Program
from sentinelserver import SentinelServer
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

# Leaves room for 40 connections that have logged in, and 10 that have not.
FEW_DESCRIPTORS = ("sh", "-c", 'ulimit -n 100 && exec "$@"', "sh")
MALFORMED = [
    b"*1\r\n" * 10_000,
    b"*-5\r\n",
    b"*x\r\n",
    b"*129\r\n",
    b"*99999999999999999999999\r\n",
    b"*" + b"0" * 20_000,
    b"*1\r\n$2147483647\r\n",
    b"*1\r\n$-1\r\n",
    b"*1\r\n:1\r\n",
    b"*1\r\n$4\r\nPINGPONG\r\n",
    b"*3\r\n" + (b"$9000\r\n" + b"x" * 9000 + b"\r\n") * 2,
    b"%1\r\n",
    b"\x16\x03\x01\x02\x00",
    b'ECHO "open\r\n',
    b"x " * 200 + b"\r\n",
    b"x" * 20_000,
]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with SentinelServer(data_dir=tmp_path_factory.mktemp("member")) as server:
        server.wait_usable()
        yield server


@pytest.fixture
def password_file(tmp_path):
    (path := tmp_path / "password").write_text("secret\n")
    path.chmod(0o600)
    return path


def ask(connection, request):
    connection.sendall(request + b"\r\n")
    return connection.recv(4096)


def test_malformed_input_closes_only_its_own_connection(server):
    other = server.open()
    for request in MALFORMED:
        pong, error = server.exchange(b"PING\r\n" + request).splitlines()
        assert pong == b"+PONG"
        assert error.startswith(b"-ERR Protocol error: "), request[:30]
        assert ask(other, b"PING") == b"+PONG\r\n"


def test_inline_pipelined_and_fragmented_requests(server):
    replies = server.exchange(b'\r\nping\n*0\r\nECHO "a b"\r\nQUIT\r\nPING\r\n')
    assert replies == b"+PONG\r\n$3\r\na b\r\n+OK\r\n"
    connection, other = server.open(), server.open()
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    for byte in b"*2\r\n$4\r\nECHO\r\n$2\r\n\r\n\r\n":
        connection.sendall(bytes([byte]))
        assert ask(other, b"PING") == b"+PONG\r\n"
    assert connection.recv(100) == b"$2\r\n\r\n\r\n"


@pytest.mark.parametrize("protocol", [2, 3])
def test_connection_commands(server, protocol):
    client = server.client(protocol=protocol, client_name="app")
    assert client.client_getname() == "app"
    assert client.client_setinfo("LIB-NAME", "test")
    assert client.client_id() != server.client().client_id()
    assert client.info()["redis_mode"] == "sentinel"
    assert client.role() == ["sentinel", []]


def test_errors_name_the_remedy_and_keep_the_connection(server):
    connection = server.open()
    for request, expected in {
        b"SET key value": b"GET-MASTER-ADDR-BY-NAME",
        b"PUBLISH +switch-master forged": b"read-only",
        b"SENTINEL FAILOVER cache": b"tenure group switchover",
        b"SENTINEL RESET *": b"supports MASTERS",
        b"SENTINEL MASTER": b"wrong number of arguments",
        b"SENTINEL CKQUORUM cache": b"No such master",
        b"HELLO 4": b"-NOPROTO",
        b"HELLO 3 AUTH": b"Syntax error",
        b"AUTH secret": b"sentinel_password_file",
        b"CLIENT SETNAME " + b"x" * 2000: b"exceeds",
        b"PSUBSCRIBE " + b"*" * 200: b"limited",
        b"SUBSCRIBE " + b" ".join(b"%d" % n for n in range(65)): b"limited",
        b"*1\r\n$6\r\nX\r\n+OK": rb"'X\r\n+OK'",
    }.items():
        (reply,) = ask(connection, request).splitlines()
        assert reply.startswith(b"-")
        assert expected in reply


def test_only_resp2_restricts_a_subscriber(server):
    connection = server.open()
    assert ask(connection, b"SUBSCRIBE a") == b"*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n"
    assert ask(connection, b"PING") == b"*2\r\n$4\r\npong\r\n$0\r\n\r\n"
    assert ask(connection, b"ROLE").startswith(b"-ERR Can't execute")
    assert ask(connection, b"PUNSUBSCRIBE").endswith(b"punsubscribe\r\n$-1\r\n:1\r\n")
    assert ask(connection, b"UNSUBSCRIBE").endswith(b"a\r\n:0\r\n")
    assert ask(connection, b"HELLO 3").startswith(b"%")
    assert ask(connection, b"SUBSCRIBE a").startswith(b">3")
    assert ask(connection, b"ROLE").startswith(b"*2")


def test_client_that_never_reads_is_not_buffered(server):
    stalled = server.open()
    stalled.settimeout(0.5)
    requests = (b"*2\r\n$4\r\nECHO\r\n$10000\r\n" + b"x" * 10_000 + b"\r\n") * 10
    sent = 0
    with contextlib.suppress(TimeoutError):
        while True:
            stalled.sendall(requests)
            sent += len(requests)
            assert sent < 200_000_000, "the server keeps reading"
    assert server.client().ping()


def test_password(serve, password_file):
    server = serve(sentinel_password_file=password_file)
    server.wait_usable(password="secret")
    connection = server.open()
    for request in b"AUTH secre", b"AUTH default secrets", b"HELLO 3 AUTH default ''":
        assert ask(connection, request).startswith(b"-WRONGPASS")
    for request in b"SENTINEL MASTERS", b"INFO", b"ROLE", b"PSUBSCRIBE *", b"HELLO 3":
        assert ask(connection, request).startswith(b"-NOAUTH")
    assert ask(connection, b"AUTH secret") == b"+OK\r\n"
    assert ask(connection, b"RESET") == b"+RESET\r\n"
    assert ask(connection, b"PING").startswith(b"-NOAUTH")
    for protocol in 2, 3:
        assert server.client(protocol=protocol, username="app", password="secret").ping()

    password_file.write_text("rotated\n")
    wait_until(lambda: server.exchange(b"AUTH rotated\nQUIT\n").startswith(b"+OK"))
    assert ask(server.open(), b"AUTH secret").startswith(b"-WRONGPASS")
    server.program.signal(signal.SIGTERM)
    assert server.program.wait().code == 0


def test_wrong_passwords_are_counted_and_logged_at_a_bounded_rate(serve, password_file):
    ops = free_address()
    server = serve(sentinel_password_file=password_file, ops_listen=ops)
    server.wait_usable(password="secret")
    start = time.monotonic()
    guesses = b"AUTH guess\nHELLO 3 AUTH default guess\nPING\n" * 100
    assert server.exchange(guesses + b"AUTH secret\nQUIT\n").count(b"WRONGPASS") == 200
    elapsed = time.monotonic() - start
    with urllib.request.urlopen(f"http://{ops}/metrics", timeout=LIMIT) as response:
        assert b'_rejected_total{reason="sentinel_password"} 200\n' in response.read()
    server.program.signal(signal.SIGTERM)
    log = server.program.wait().err
    lines = [line for line in log.splitlines() if "wrong password" in line]
    assert 1 <= len(lines) <= 1 + elapsed / 10
    assert "127.0.0.1:" in lines[0]
    assert "guess" not in log


def test_alternate_password_is_accepted_while_its_file_has_one(serve, password_file):
    alternate = password_file.with_name("alternate")
    server = serve(sentinel_password_file=password_file, sentinel_alternate_password_file=alternate)
    server.wait_usable(password="secret").close()

    def accepts(password):
        return server.exchange(b"AUTH %s\nQUIT\n" % password).startswith(b"+OK")

    alternate.touch(0o600)
    for remove in (lambda: alternate.write_text("")), alternate.unlink:
        alternate.write_text("next")
        wait_until(lambda: accepts(b"next"))
        assert accepts(b"secret")
        remove()
        wait_until(lambda: not accepts(b"next"))
        assert accepts(b"secret")
        assert not accepts(b"''")


def test_tls(serve, tmp_path):
    authority = CertificateAuthority(tmp_path)
    files = authority.issue("sentinel")
    server = serve(sentinel_tls_cert=files["tls_cert"], sentinel_tls_key=files["tls_key"])
    server.open()  # This connection never starts its handshake.
    server.wait_usable(ssl=True, ssl_ca_certs=files["tls_ca"], ssl_check_hostname=False)
    older = ssl.create_default_context(cafile=files["tls_ca"])
    older.check_hostname, older.maximum_version = False, ssl.TLSVersion.TLSv1_2
    with older.wrap_socket(server.open()) as connection:
        assert ask(connection, b"PING") == b"+PONG\r\n"
    with pytest.raises(redis.RedisError):
        server.client().ping()
    renewed = Path(authority.issue("sentinel")["tls_cert"]).read_text()
    wait_until(lambda: ssl.get_server_certificate((server.host, server.port)) == renewed)


def test_unauthenticated_connections_evict_only_each_other(serve, password_file):
    server = serve(sentinel_password_file=password_file, prefix=FEW_DESCRIPTORS)
    server.wait_usable(password="secret").close()
    established, elsewhere = server.open(), server.open("127.0.0.2")
    assert ask(established, b"AUTH secret") == b"+OK\r\n"
    flood = [server.open() for _ in range(200)]
    assert server.client(password="secret").ping()
    assert flood[0].recv(1) == b""
    assert ask(established, b"PING") == b"+PONG\r\n"
    assert ask(elsewhere, b"AUTH secret") == b"+OK\r\n"


def test_idle_connections_make_room(serve):
    server = serve(prefix=FEW_DESCRIPTORS)
    server.wait_usable().close()
    subscriber, elsewhere, idle = server.open(), server.open("127.0.0.2"), server.open()
    assert ask(subscriber, b"SUBSCRIBE +switch-master")
    assert ask(elsewhere, b"PING")
    assert ask(idle, b"PING")
    for _ in range(200):
        assert ask(server.open(), b"PING") == b"+PONG\r\n"
    assert idle.recv(1) == b""
    assert ask(subscriber, b"PING")
    assert ask(elsewhere, b"PING")


def test_member_waits_for_an_address_that_is_in_use(serve):
    address = free_address()
    host, port = address.split(":")
    with socket.create_server((host, int(port))):
        server = serve(sentinel_listen=address)
        with tenure.connect(server.member, request_timeout=LIMIT) as client:
            client.try_acquire("k").release()
    wait_until(server.is_listening)
    server.wait_usable()


def test_invalid_settings_are_rejected_at_startup(tmp_path):
    (empty := tmp_path / "empty").touch(0o600)
    (public := tmp_path / "public").write_text("secret")
    public.chmod(0o644)
    (secret := tmp_path / "secret").touch(0o600)
    secret.write_text("sixteen bytes or more")
    for settings, expected in [
        ({"sentinel_listen": "0.0.0.0:26379"}, "sentinel_password_file"),
        ({"secret_file": secret}, "the cluster requires authentication"),
        ({"sentinel_password_file": empty}, "one line"),
        ({"sentinel_password_file": public}, "chmod 600"),
        ({"sentinel_alternate_password_file": secret}, "requires a password file"),
        ({"sentinel_peers": "db-1"}, "HOST:PORT"),
        ({"sentinel_tls_cert": public}, "sentinel_tls_key"),
        ({"sentinel_listen": "a:0"}, "sentinel_listen: expected"),
        ({"sentinel_lsiten": "a:1"}, "did you mean"),
    ]:
        result = Program(SentinelServer(**settings).command).wait()
        assert result.code != 0
        assert expected in result.err
