"""The header of examples/kvgate/kvrocks.md in a small server, and the gate guide's controller."""

from __future__ import annotations

import contextlib
import re
import signal
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import native
import tenure
from docpages import examples
from paths import ROOT
from waiting import LIMIT, scaled, wait_until

pytestmark = pytest.mark.suite("variants")

HEADER, CONTROLLER = examples("master-lease")
LONG_TTL = 300


def build(prefix, directory, *options):
    (directory / "master_lease.h").write_text(re.sub(r'#include "common/.*', "", HEADER))
    flags = ["-std=c++20", f"-I{directory}", f"-I{ROOT}/tests/c", "-Wl,--no-as-needed", "-lrocksdb"]
    sources, out = ["tests/cpp/master_lease_guide.cpp"], directory / "server"
    return native.compile_program(prefix, sources, out, *flags, *options, compiler="c++")


@pytest.fixture(scope="module")
def binary(prefix, tmp_path_factory):
    return build(prefix, tmp_path_factory.mktemp("master_lease"), "-DENABLE_MASTER_LEASE")


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


class Server:
    def __init__(self, stack, binary, name, mode="block-write"):
        self.name = name
        self.process = stack.enter_context(subprocess.Popen([binary, name], stdout=subprocess.PIPE))
        stack.callback(self.process.kill)
        self.address = ("127.0.0.1", int(self.process.stdout.readline()))
        with socket.create_connection(self.address, LIMIT) as connection:
            self.stream = stack.enter_context(connection.makefile("rwb", buffering=0))
        assert self(f"MODE {mode}") == "+OK"

    def __call__(self, command):
        self.stream.write(f"{command}\r\n".encode())
        return self.stream.readline().decode().strip()

    def heartbeat(self, version):
        return self(f"CLUSTERX HEARTBEAT {self.name} {LONG_TTL * 1000} {version}")

    def wait_writable(self):
        wait_until(lambda: self("SET k") == "+OK")


@contextlib.contextmanager
def controlling(node, servers, choose_master, ttl, **options):
    page, stop = {}, threading.Event()
    exec(CONTROLLER, page)
    addresses = {server.name: server.address for server in servers}
    with ThreadPoolExecutor(1) as pool:
        control = pool.submit(page["control"], node, addresses, choose_master, stop, ttl, **options)
        try:
            yield
        finally:
            stop.set()
        control.result(LIMIT)


@pytest.fixture
def node():
    with tenure.Node(session_ttl=LIMIT) as node:
        yield node


def test_reply_and_storage_are_guarded(stack, binary):
    a = Server(stack, binary, "a", "disabled")
    assert [a("SET k"), a("DEL k"), a("PUBLISH"), a.heartbeat(0)] == ["+OK", ":0", "+OK", "+OK"]
    assert "block-write" in a("MODE blocking")
    assert [a("MODE log-only"), a("SET k"), a("MODE block-write")] == ["+OK"] * 3
    assert a("SET k") == a("DEL k") == "-CLUSTERDOWN no master lease: never_granted"
    assert a("PUBLISH").startswith("-ERR Operation aborted")
    wait_until(lambda: a.heartbeat(0) == "+OK")
    for command, reply in (("SET k", "+OK"), ("DEL k", ":0"), ("PUBLISH", "+OK")):
        wait_until(lambda command=command, reply=reply: a(command) == reply)
    assert wait_until(lambda: re.match("(?!-CLUSTERDOWN).*", a("RESET")))[0].startswith(
        "-UNCERTAIN"
    )
    assert a("DEL k").startswith("-CLUSTERDOWN")


def test_build_without_tenure_accepts_only_the_mode_disabled(stack, prefix, tmp_path):
    a = Server(stack, build(prefix, tmp_path), "a", "disabled")
    assert [a("SET k"), a.heartbeat(0)] == ["+OK", "+OK"]
    assert a("MODE block-write") == "-ERR built without master leases"


def test_paused_master_acknowledges_nothing_after_the_failover(stack, binary, node):
    a, b = (Server(stack, binary, name) for name in "ab")
    chosen = ["a"]
    with controlling(node, [a, b], lambda: chosen[-1], scaled(1)):
        a.wait_writable()
        # The controller's next heartbeats wait in the sockets of the paused server.
        a.process.send_signal(signal.SIGSTOP)
        chosen.append("b")
        b.wait_writable()
        a.process.send_signal(signal.SIGCONT)
        for _ in range(100):
            assert all(a(write).startswith("-CLUSTERDOWN") for write in ("SET k", "DEL k"))


def test_restarted_controller_resumes_the_master_in_its_version(stack, binary, tmp_path):
    a, chosen, announced = Server(stack, binary, "a"), ["a"], []
    for restarts in range(2):
        with (
            tenure.Node(data_dir=tmp_path / "leases", node_id="c", session_ttl=LIMIT) as node,
            controlling(node, [a], chosen.pop, 60, announce=lambda *args: announced.append(args)),
        ):
            # The second controller would raise if it asked for a master, because none is left.
            wait_until(lambda restarts=restarts: len(announced) > restarts)
            a.wait_writable()
    assert set(announced) == {("a", 0)}


def test_higher_version_is_reported_until_the_server_is_reset(stack, binary, node, caplog):
    a = Server(stack, binary, "a")
    a.heartbeat(7)
    with controlling(node, [a], lambda: "a", scaled(1)):
        wait_until(lambda: caplog.text.count("a rejects version 0: -STALE 7") > 5)
        assert a("SET k").startswith("-CLUSTERDOWN")
        assert a("CLUSTER RESET") == "+OK"
        a.wait_writable()
