"""Simulates hosts with slow disks and links on one machine. Needs root on x86-64 Linux.

Each host is a network namespace with a TUN device. A router in this process moves IP packets
between the devices, and delays or drops them. A seccomp filter suspends each ``fsync`` and
``fdatasync`` until the router resumes it. Unlike ``LD_PRELOAD``, that also works for Go.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import heapq
import itertools
import os
import select
import shutil
import socket
import struct
import subprocess
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNET = 0x4000_0000
TUNSETIFF, IFF_TUN_NO_PI = 0x4004_54CA, 0x1001
PR_SET_PDEATHSIG, SIGKILL = 1, 9
SYS_FSYNC, SYS_FDATASYNC, SYS_SECCOMP = 74, 75, 317
SECCOMP_SET_MODE_FILTER = 1
SECCOMP_NEW_LISTENER, SECCOMP_WAIT_KILLABLE = 8, 32
SECCOMP_ALLOW, SECCOMP_NOTIFY = 0x7FFF_0000, 0x7FC0_0000
SECCOMP_RECEIVE, SECCOMP_SEND = 0xC050_2100, 0xC018_2101
BPF_LOAD, BPF_JUMP_IF_EQUAL, BPF_RETURN = 0x20, 0x15, 0x06
SYNC_FILTER = (
    (BPF_LOAD, 0, 0, 0),
    (BPF_JUMP_IF_EQUAL, 2, 0, SYS_FSYNC),
    (BPF_JUMP_IF_EQUAL, 1, 0, SYS_FDATASYNC),
    (BPF_RETURN, 0, 0, SECCOMP_ALLOW),
    (BPF_RETURN, 0, 0, SECCOMP_NOTIFY),
)


def address(host: str) -> str:
    """Returns the IP address of a host, whose name is one letter."""
    return f"10.18.0.{ord(host)}"


class Rig:
    """A set of hosts. The public attributes may be changed at any time."""

    def __init__(self, hosts: str) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="envelope-", dir="/dev/shm"))
        self.sync_time = 0.0
        """Latency of every sync, in seconds."""
        self.isolated: set[str] = set()
        """Hosts whose packets are dropped."""
        self.syncs: Counter[str] = Counter()
        """Number of syncs by host."""
        self._delays: dict[tuple[str, str], float] = {}
        self._namespaces: dict[str, int] = {}
        self._devices: dict[str, int] = {}
        self._handlers: dict[int, Callable[[], None]] = {}
        self._processes: list[subprocess.Popen[str]] = []
        self._timers: list[tuple[float, int, Callable[[], object]]] = []
        self._sequence = itertools.count()
        self._poll = select.epoll()
        self._running = True
        for host in hosts:
            # unshare() moves only the calling thread into the new namespace.
            thread = threading.Thread(target=self._create_host, args=(host,))
            thread.start()
            thread.join()
        self._router = threading.Thread(target=self._route, daemon=True)
        self._router.start()

    def set_round_trip(self, hosts: str, seconds: float) -> None:
        """Sets the round-trip time between all pairs of these hosts."""
        self._delays.update(dict.fromkeys(itertools.permutations(hosts, 2), seconds / 2))

    def start(self, host: str, *command: str, **options: Any) -> subprocess.Popen[str]:
        """Starts a process on a host. Its standard error goes to ``<host>.log``."""
        parent_socket, child_socket = socket.socketpair()

        def enter_host() -> None:
            LIBC.setns(self._namespaces[host], 0)
            LIBC.prctl(PR_SET_PDEATHSIG, SIGKILL)
            code = b"".join(struct.pack("HBBI", *instruction) for instruction in SYNC_FILTER)
            buffer = ctypes.create_string_buffer(code)
            program = struct.pack("HP", len(SYNC_FILTER), ctypes.addressof(buffer))
            flags = SECCOMP_NEW_LISTENER | SECCOMP_WAIT_KILLABLE
            listener = LIBC.syscall(SYS_SECCOMP, SECCOMP_SET_MODE_FILTER, flags, program)
            socket.send_fds(child_socket, [b"."], [listener])

        with parent_socket, child_socket, (self.directory / f"{host}.log").open("a") as log:
            process = subprocess.Popen(
                command,
                preexec_fn=enter_host,  # noqa: PLW1509
                stderr=log,
                text=True,
                **options,
            )
            self._processes.append(process)
            _, (listener,), _, _ = socket.recv_fds(parent_socket, 1, 1)
        self._register(listener, partial(self._delay_sync, host, listener))
        return process

    def close(self) -> None:
        """Kills all processes and deletes their files."""
        for process in self._processes:
            process.kill()
            process.wait()
        self._running = False
        self._router.join()
        for descriptor in (*self._namespaces.values(), *self._handlers):
            os.close(descriptor)
        shutil.rmtree(self.directory)

    def _create_host(self, host: str) -> None:
        if LIBC.unshare(CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "cannot create a network namespace")
        self._namespaces[host] = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        device = self._devices[host] = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"tun0", IFF_TUN_NO_PI))
        setup = f"link set lo up\naddr add {address(host)}/24 dev tun0\nlink set tun0 mtu 9000 up\n"
        subprocess.run(["ip", "-batch", "-"], input=setup, text=True, check=True)
        self._register(device, partial(self._forward_packet, host))

    def _register(self, descriptor: int, handler: Callable[[], None]) -> None:
        self._handlers[descriptor] = handler
        self._poll.register(descriptor, select.EPOLLIN)

    def _after(self, seconds: float, action: Callable[[], object]) -> None:
        heapq.heappush(self._timers, (time.monotonic() + seconds, next(self._sequence), action))

    def _forward_packet(self, source: str) -> None:
        packet = os.read(self._devices[source], 1 << 16)
        is_ipv4, target = packet[0] >> 4 == 4, chr(packet[19])
        if is_ipv4 and target in self._devices and not self.isolated & {source, target}:
            delay = self._delays.get((source, target), 0.0)
            self._after(delay, partial(os.write, self._devices[target], packet))

    def _delay_sync(self, host: str, listener: int) -> None:
        notification = bytearray(80)
        fcntl.ioctl(listener, SECCOMP_RECEIVE, notification)
        self.syncs[host] += 1
        # The call succeeds without being executed; the files are in memory anyway.
        response = bytes(notification[:8]) + bytes(16)
        self._after(self.sync_time, partial(fcntl.ioctl, listener, SECCOMP_SEND, response))

    def _route(self) -> None:
        while self._running:
            wait = self._timers[0][0] - time.monotonic() if self._timers else 0.2
            # select() has a finer resolution than epoll's milliseconds.
            select.select([self._poll], [], [], min(max(wait, 0.0), 0.2))
            # An operation fails if its process has just exited.
            for descriptor, events in self._poll.poll(0):
                if events & select.EPOLLIN:
                    with contextlib.suppress(OSError):
                        self._handlers[descriptor]()
                else:
                    self._poll.unregister(descriptor)
            while self._timers and self._timers[0][0] <= time.monotonic():
                with contextlib.suppress(OSError):
                    heapq.heappop(self._timers)[2]()
