"""Connections that never authenticate cannot lock a client out of any listener."""

from __future__ import annotations

import contextlib
import os
import selectors
import socket
import ssl
import struct
import threading
import types
import urllib.request

import psycopg
import pytest
import redis
from rawwire import tls_context

import tenure
from certs import CertificateAuthority
from cluster import free_address, host
from programs import Program
from sentinelserver import SentinelServer
from shell import COMMAND
from sqlserver import SqlServer, user
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("slow")

FLOOD_SIZE = 160
FEW_DESCRIPTORS = ["prlimit", "--nofile=256"]
SECRET = "sixteen bytes or more"


def endpoint(address):
    name, port = address.split(":")
    return name, int(port)


@contextlib.contextmanager
def flood(address, greeting, source):
    """Keeps connections stalled after ``greeting``, and replaces those that the server closes."""
    stop, is_full = threading.Event(), threading.Event()

    def run(selector):
        while not stop.wait(0.01):
            for _ in range(FLOOD_SIZE - len(selector.get_map())):
                with contextlib.suppress(OSError):
                    connection = socket.create_connection(endpoint(address), LIMIT, (source, 0))
                    # A reset leaves no port in TIME_WAIT.
                    connection.setsockopt(
                        socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
                    )
                    selector.register(connection, selectors.EVENT_READ)
                    connection.sendall(greeting)
            for key, _ in selector.select(0):
                with contextlib.suppress(OSError):
                    if key.fileobj.recv(65536):
                        continue
                selector.unregister(key.fileobj).fileobj.close()
                is_full.set()
        for key in selector.get_map().values():
            key.fileobj.close()

    with selectors.DefaultSelector() as selector:
        thread = threading.Thread(target=run, args=[selector])
        thread.start()
        try:
            assert is_full.wait(LIMIT)
            yield
        finally:
            stop.set()
            thread.join()


def client_hello():
    sent = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(
            ssl.MemoryBIO(), sent, server_hostname="a"
        ).do_handshake()
    return sent.read()


def private(path, text):
    path.touch(0o600)
    path.write_text(text)
    return path


def start_member(stack, root, **settings):
    settings = {"listen": free_address(), "ops_listen": "off", "data_dir": root / "a", **settings}
    flags = [f"--set={name}={value}" for name, value in settings.items()]
    program = Program([*FEW_DESCRIPTORS, *COMMAND, "node", "--dev", *flags])
    stack.callback(program.kill)
    program.line()
    return settings["listen"]


def query(address, **settings):
    with tenure.connect(address, node_id="db", request_timeout=LIMIT / 6, **settings) as client:
        assert client.holder("k") is None


# Each function starts a listener. It returns the address, the start of a handshake, and a function
# that logs in.


def cluster_with_secret(stack, root):
    secret = private(root / "secret", SECRET)
    address = start_member(stack, root, secret_file=secret)
    return address, b"T", lambda: query(address, secret_file=secret)


def cluster_with_tls(stack, root):
    ca = CertificateAuthority(root)
    address, files = start_member(stack, root, **ca.member("dev")), ca.client("db")
    return address, client_hello(), lambda: query(address, **files)


def client_port(stack, root):
    address = free_address()
    start_member(stack, root, listen_clients=address)
    return address, b"T", lambda: query(address)


def failsafe(stack, root):
    ca, address = CertificateAuthority(root), free_address()
    start_member(stack, root, failsafe_listen=address, **ca.member("dev"))
    # A client that loaded its files after connecting would be as silent as the flood.
    context = tls_context(ca.client("db"))

    def log_in():
        with socket.create_connection(endpoint(address), LIMIT) as plain:
            context.wrap_socket(plain).close()

    return address, client_hello(), log_in


def http(stack, root):
    address = free_address()
    start_member(stack, root, ops_listen=address)
    url = f"http://{address}/metrics"
    return (
        address,
        b"GET / HTTP/1.1\r\n",
        lambda: urllib.request.urlopen(url, timeout=LIMIT).close(),
    )


def sql(stack, root):
    cluster = types.SimpleNamespace(addresses=[start_member(stack, root)])
    users = private(root / "users", user("viewer", "viewer"))
    server = stack.enter_context(SqlServer(cluster, "--users", users))
    startup = b"\0\0\0\x15\0\3\0\0user\0viewer\0\0"
    return f"{server.host}:{server.port}", startup, lambda: server.connect().close()


def sentinel(stack, root):
    settings = {
        "sentinel_password_file": private(root / "password", SECRET),
        "data_dir": root / "a",
    }
    server = stack.enter_context(SentinelServer(FEW_DESCRIPTORS, **settings))
    return server.address, b"PING\r\n", lambda: server.client(password=SECRET).ping()


@pytest.mark.parametrize("kind", ["silent-from-the-same-host", "stalled-from-another-host"])
@pytest.mark.parametrize(
    "listener", [cluster_with_secret, cluster_with_tls, client_port, failsafe, http, sql, sentinel]
)
def test_client_logs_in_during_a_flood(tmp_path, listener, kind):
    with contextlib.ExitStack() as stack:
        address, greeting, log_in = listener(stack, tmp_path)

        def is_reliable():
            # A single login could win a slot by luck.
            with contextlib.suppress(OSError, tenure.Error, psycopg.Error, redis.RedisError):
                for _ in range(5):
                    log_in()
                return True
            return False

        attack = (b"", "127.0.0.1") if kind.startswith("silent") else (greeting, host())
        with flood(address, *attack):
            wait_until(is_reliable, "five logins in a row succeed")


def test_peer_joins_gossip_amid_forged_datagrams(tmp_path):
    with contextlib.ExitStack() as stack:
        target = free_address()
        address = start_member(stack, tmp_path, gossip_listen=free_address())
        client = stack.enter_context(tenure.connect(address, gossip_listen=target))

        def is_alive():
            for _ in range(FLOOD_SIZE):
                with socket.socket(type=socket.SOCK_DGRAM) as forger:
                    forger.sendto(os.urandom(100), endpoint(target))
            return any(peer.node == "dev" and peer.state == "alive" for peer in client.peers())

        wait_until(is_alive, "the client hears from the member")
