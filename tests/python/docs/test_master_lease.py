"""The server and the controller of "Add a master lease" in examples/kvgate/kvrocks.md."""

from __future__ import annotations

import contextlib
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

SERVER, CONTROLLER = examples("master-lease")


@pytest.fixture(scope="module")
def binary(prefix, tmp_path_factory):
    directory = tmp_path_factory.mktemp("master_lease")
    (directory / "snippet_0.inc").write_text(SERVER)
    flags = ["-std=c++17", f"-I{directory}", f"-I{ROOT}/tests/c", "-Wl,--no-as-needed", "-lrocksdb"]
    sources = ["tests/cpp/master_lease_guide.cpp"]
    return native.compile_program(prefix, sources, directory / "server", *flags, compiler="c++")


class Server:
    def __init__(self, stack, binary, name, directory):
        (directory / name).mkdir(exist_ok=True)
        command = [binary, name, directory / name]
        self.process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        stack.callback(self.process.kill)
        self.address = ("127.0.0.1", int(self.process.stdout.readline()))
        with socket.create_connection(self.address, LIMIT) as connection:
            self.stream = stack.enter_context(connection.makefile("rwb", buffering=0))

    def __call__(self, command):
        self.stream.write(f"{command}\r\n".encode())
        return self.stream.readline().decode().strip()


def test_paused_master_acknowledges_nothing_after_the_failover(binary, tmp_path):
    page, stop, chosen = {}, threading.Event(), ["a"]
    exec(CONTROLLER, page)
    with contextlib.ExitStack() as stack:
        a, b = (Server(stack, binary, name, tmp_path) for name in "ab")
        node = stack.enter_context(tenure.Node(session_ttl=LIMIT))
        pool = stack.enter_context(ThreadPoolExecutor(1))
        stack.callback(stop.set)
        addresses = {"a": a.address, "b": b.address}
        control = pool.submit(page["control"], node, addresses, lambda: chosen[-1], stop, scaled(1))
        wait_until(lambda: a("SET k") == "+OK")
        # The controller's next heartbeats wait in the sockets of the paused server.
        a.process.send_signal(signal.SIGSTOP)
        chosen.append("b")
        wait_until(lambda: b("SET k") == "+OK")
        a.process.send_signal(signal.SIGCONT)
        for _ in range(200):
            assert a("SET k").startswith("-ERR Operation aborted: the gate is closed")
        stop.set()
        control.result(LIMIT)


def test_mode_cold_start_demotion_and_info(binary, tmp_path):
    with contextlib.ExitStack() as stack:
        a = Server(stack, binary, "a", tmp_path)
        assert a("SET k").endswith("never_granted")
        assert [a("MODE log-only"), a("SET k"), a("MODE block-write")] == ["+OK"] * 3
        assert " lease_passed:1 " in a("INFO")
        assert "first on its connection" in a("CLUSTERX HEARTBEAT a 300000 0")
        assert a("CLUSTERX HEARTBEAT a 300000 0") == "+OK"
        wait_until(lambda: a("SET k") == "+OK")
        assert a("CLUSTERX HEARTBEAT a 300000 1") == a("SLAVEOF b") == "+OK"
        assert a("SET k").endswith("reset")
    with contextlib.ExitStack() as stack:
        a = Server(stack, binary, "a", tmp_path)
        assert a("CLUSTERX HEARTBEAT a 300000 0").endswith("local=1, received=0")
        assert a("SET k").startswith("-ERR")
