"""The complete server of the gate guide, judged by its replies."""

from __future__ import annotations

import contextlib
import signal
import socket
import subprocess
import time

import pytest

import native
from docpages import examples
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

SOURCE, SESSION, _ = examples("gate-server")
LONG_TTL_MS = 300_000
CHANGES = {
    # A busy machine may stall a gate for longer than its refresh window.
    "Lease lease;": 'Lease lease{tenure::Settings{{"gate.refresh_window_ms", "10000"}}};',
    # A command on the key `slow` waits inside the database, until the test lets it go on.
    "lock(mutex);": 'lock(mutex); if (key == "slow") std::cout << std::endl, std::cin.get();',
}


@pytest.fixture(scope="module")
def binary(prefix, tmp_path_factory):
    source, text = tmp_path_factory.mktemp("gate_server") / "server.cpp", SOURCE
    for old, new in CHANGES.items():
        assert text.count(old) == 1
        text = text.replace(old, new)
    source.write_text(text)
    program = source.with_suffix("")
    return native.compile_program(prefix, [str(source)], program, "-std=c++17", compiler="c++")


class Connection:
    def __init__(self, stream):
        self.stream = stream

    def send(self, command):
        self.stream.write(f"{command}\r\n".encode())

    def reply(self):
        return self.stream.readline().decode().removesuffix("\r\n")

    def __call__(self, command):
        self.send(command)
        return self.reply()

    def heartbeat(self, primary="a", version=6, ttl_ms=LONG_TTL_MS):
        return self(f"CLUSTERX HEARTBEAT {primary} {ttl_ms} {version}")

    def grant(self, ttl_ms=LONG_TTL_MS):
        wait_until(lambda: self.heartbeat(ttl_ms=ttl_ms) == "+OK")


@pytest.fixture
def server(binary):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([binary, "a"], bufsize=0, **pipes) as process:
        yield process
        process.kill()


@pytest.fixture
def connect(server):
    address = ("127.0.0.1", int(server.stdout.readline().split()[-1]))

    def open_connection():
        with socket.create_connection(address, LIMIT) as connection:
            return Connection(stack.enter_context(connection.makefile("rwb", buffering=0)))

    with contextlib.ExitStack() as stack:
        yield open_connection


def test_session_has_the_documented_replies(connect):
    connection, lines = connect(), SESSION.splitlines()
    for command, expected in zip(lines[::2], lines[1::2], strict=True):
        reply = connection(command.removeprefix("> "))
        assert reply == expected or (expected.endswith("...") and reply.startswith(expected[:-3]))


def test_writes_that_change_nothing_are_rejected_once_the_lease_has_expired(connect):
    client, controller = connect(), connect()
    controller.grant(ttl_ms=200)
    time.sleep(0.2)
    for command in ("DEL missing", "SET k v"):
        assert client(command).startswith("-CLUSTERDOWN ")
    assert client("GET k") == "$-1"
    controller.grant()
    replies = [client(command) for command in ("DEL missing", "SET k v", "GET k", "DEL k")]
    assert replies == [":0", "+OK", "+v", ":1"]


@pytest.mark.parametrize("command", ["SET slow v", "DEL slow"])
def test_command_that_outlasts_the_lease_gets_an_error_that_is_not_retried(
    server, connect, command
):
    client, controller = connect(), connect()
    controller.grant()
    client.send(command)
    server.stdout.readline()
    # Heartbeats do not wait for the database's mutex.
    assert controller.heartbeat() == "+OK"
    assert controller.heartbeat("b").startswith("-NOTPRIMARY ")
    server.stdin.write(b".")
    assert client.reply().startswith("-UNCERTAIN ")


def test_heartbeat_that_has_waited_in_a_pause_grants_nothing(server, connect):
    controller = connect()
    controller.grant(ttl_ms=200)
    server.send_signal(signal.SIGSTOP)
    time.sleep(0.2)
    controller.send("CLUSTERX HEARTBEAT a 200 6\r\nDEL missing")
    server.send_signal(signal.SIGCONT)
    assert controller.reply().startswith("-DENIED ")
    assert controller.reply().startswith("-CLUSTERDOWN ")


def test_switchover_drops_the_lease_and_can_be_abandoned(connect):
    client, controller = connect(), connect()
    controller.grant()
    assert controller.heartbeat("b").startswith("-NOTPRIMARY ")
    assert client("DEL missing").startswith("-CLUSTERDOWN ")
    controller.grant()
    assert client("DEL missing") == ":0"


@pytest.mark.parametrize("primary", ["a", "b"])
def test_stale_heartbeat_is_told_the_version_and_changes_nothing(connect, primary):
    connect().grant()
    assert connect().heartbeat(primary, version=5) == "-STALE 6"
    assert connect()("SET k v") == "+OK"


def test_bad_requests_get_errors_and_change_nothing(connect):
    connection = connect()
    connection.grant()
    heartbeats = ["", "b", "a x 6", "a 1 6", "a -1 6", "a 1000 -1", "b 1000 7 NONCE 0"]
    commands = ["", "SET k", "SET k v w", "DEL", "DEL k l", "INCR k"]
    for request in [*(f"CLUSTERX HEARTBEAT {words}" for words in heartbeats), *commands]:
        assert connection(request).startswith("-ERR "), request
    assert [connection("GET k"), connection("SET k v")] == ["$-1", "+OK"]
