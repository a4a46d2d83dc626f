"""Machine faults: full and failing disks, power loss, clock offsets and CPU starvation.

Most faults need root. Each one counts its effects, so that a test can verify that the fault
occurred. A test is skipped, with the reason, if this machine cannot inject its fault.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import signal
import struct
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from waiting import LIMIT, wait_until

CPU = Path("/sys/fs/cgroup/cpu")
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2
"""EXT4_IOC_SHUTDOWN flag that discards all unsynced data, as a power loss does."""


def needs_root(fault: str) -> None:
    if not sys.platform.startswith("linux") or os.geteuid() != 0:
        pytest.skip(f"{fault}: requires root on Linux")


def run(fault: str, *command: str) -> None:
    """Runs a tool, and skips the test if it fails."""
    try:
        result = subprocess.run(command, capture_output=True, text=True, check=False)
    except OSError as error:
        pytest.skip(f"{fault}: {error}")
    if result.returncode != 0:
        pytest.skip(f"{fault}: {result.stderr.strip() or command}")


@contextlib.contextmanager
def small_disk(mount_point: Path, megabytes: int) -> Iterator[SmallDisk]:
    """Mounts a tmpfs of this size."""
    needs_root("a small disk")
    mount_point.mkdir()
    run(
        "a small disk",
        "mount",
        "-t",
        "tmpfs",
        "-o",
        f"size={megabytes}m",
        "tenure",
        str(mount_point),
    )
    try:
        yield SmallDisk(mount_point)
    finally:
        subprocess.run(["umount", "-l", str(mount_point)], check=False)


@contextlib.contextmanager
def btrfs_disk(mount_point: Path, megabytes: int) -> Iterator[SmallDisk]:
    """Mounts a new Btrfs file system of this size."""
    needs_root("Btrfs")
    image = mount_point.with_suffix(".image")
    with image.open("wb") as disk:
        disk.truncate(megabytes << 20)
    run("Btrfs", "mkfs.btrfs", "-q", str(image))
    mount_point.mkdir()
    run("Btrfs", "mount", "-o", "loop", str(image), str(mount_point))
    try:
        yield SmallDisk(mount_point)
    finally:
        subprocess.run(["umount", "-l", str(mount_point)], check=False)


class SmallDisk:
    def __init__(self, mount_point: Path) -> None:
        self.mount_point = mount_point
        self.filled = 0

    def fill(self) -> None:
        """Fills the rest of the disk."""
        with (
            (self.mount_point / "filler").open("ab", buffering=0) as filler,
            contextlib.suppress(OSError),
        ):
            while True:
                self.filled += filler.write(b"\1" * 4096)

    def free(self) -> None:
        (self.mount_point / "filler").unlink()


class PowerLossDisk:
    """Loop-mounted file system that simulates power loss by discarding unsynced data."""

    def __init__(self, image: Path, mount_point: Path, megabytes: int) -> None:
        needs_root("a power cut")
        self.image, self.mount_point = image, mount_point
        self.cuts = 0
        with image.open("wb") as disk:
            disk.truncate(megabytes << 20)
        run("a power cut", "mkfs.ext4", "-q", "-F", str(image))
        mount_point.mkdir()
        self.mount()

    def mount(self) -> None:
        run("a power cut", "mount", "-o", "loop", str(self.image), str(self.mount_point))

    def cut(self) -> None:
        """Cuts the power: no further write reaches the disk.

        ``restore`` uses an unsynced canary file to verify that data was lost.
        """
        (self.mount_point / "never-synced").write_bytes(b"\1" * 65536)
        descriptor = os.open(self.mount_point, os.O_RDONLY)
        try:
            fcntl.ioctl(
                descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH)
            )
        except OSError as error:
            pytest.skip(f"a power cut: {error}")
        finally:
            os.close(descriptor)

    def restore(self) -> None:
        """Restores the power. No process may have a file open on the file system."""
        wait_until(
            lambda: subprocess.run(["umount", str(self.mount_point)], check=False).returncode == 0,
            "the file system is unmounted",
        )
        # Another namespace may still hold a copy of the mount, in which case mounting again would
        # return the file system that was shut down.
        wait_until(lambda: not self.loop_devices(), "the loop device is released")
        self.mount()
        lost = self.mount_point / "never-synced"
        assert not lost.exists() or lost.read_bytes() != b"\1" * 65536, (
            "the unsynced file survived, so the power loss had no effect"
        )
        self.cuts += 1

    def loop_devices(self) -> str:
        """Returns the loop devices that still use the image."""
        return subprocess.run(
            ["losetup", "-j", str(self.image)], capture_output=True, text=True, check=True
        ).stdout

    def remove(self) -> None:
        subprocess.run(["umount", "-l", str(self.mount_point)], check=False)
        self.image.unlink(missing_ok=True)


class SyscallFault:
    """Uses strace to inject errors or delays into the system calls of a running process."""

    def __init__(self, pid: int, calls: str, fault: str, log: Path) -> None:
        self.log = log
        command = [
            "strace",
            "-f",
            "-qq",
            "-p",
            str(pid),
            "-e",
            f"trace={calls}",
            "-e",
            f"inject={calls}:{fault}",
            "-o",
            str(log),
        ]
        try:
            self.tracer = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
        except OSError as error:
            pytest.skip(f"failing system calls: {error}")

        def traced() -> bool:
            if self.tracer.poll() is not None:
                assert self.tracer.stderr is not None
                pytest.skip(f"failing system calls: {self.tracer.stderr.read()}")
            tasks = Path(f"/proc/{pid}/task").iterdir()
            try:
                return all(
                    f"TracerPid:\t{self.tracer.pid}\n" in (task / "status").read_text()
                    for task in tasks
                )
            except (FileNotFoundError, ProcessLookupError):
                # A thread exited after the directory was listed.
                return False

        wait_until(traced, "all threads are traced")

    @property
    def count(self) -> int:
        text = self.log.read_text()
        return text.count("(INJECTED)") + text.count("(DELAYED)")

    def stop(self) -> None:
        self.tracer.send_signal(signal.SIGINT)
        self.tracer.wait(LIMIT)
        if self.tracer.stderr is not None:
            self.tracer.stderr.close()


@contextlib.contextmanager
def injected(pid: int, calls: str, fault: str, log: Path) -> Iterator[SyscallFault]:
    injection = SyscallFault(pid, calls, fault, log)
    try:
        yield injection
    finally:
        injection.stop()


@contextlib.contextmanager
def starved(pid: int, percent: float) -> Iterator[CpuQuota]:
    """Limits a process to a share of one processor."""
    needs_root("a CPU quota")
    group = CPU / f"tenure-{pid}"
    try:
        group.mkdir()
        (group / "cpu.cfs_period_us").write_text("1000000")
        (group / "cpu.cfs_quota_us").write_text(str(int(percent * 10_000)))
        (group / "cgroup.procs").write_text(str(pid))
    except OSError as error:
        pytest.skip(f"a CPU quota: {error}")
    try:
        yield CpuQuota(group)
    finally:
        with contextlib.suppress(ProcessLookupError):
            (CPU / "cgroup.procs").write_text(str(pid))
        wait_until(lambda: not (group / "cgroup.procs").read_text(), "the cgroup is empty")
        group.rmdir()


class CpuQuota:
    def __init__(self, group: Path) -> None:
        self.group = group

    @property
    def count(self) -> int:
        """Number of times that the process was throttled."""
        stat = dict(line.split() for line in (self.group / "cpu.stat").read_text().splitlines())
        return int(stat["nr_throttled"])


def clock_ahead(seconds: int) -> list[str]:
    """Returns a command prefix that advances BOOTTIME and MONOTONIC by ``seconds``."""
    needs_root("a time namespace")
    prefix = ["unshare", "-T", "--boottime", str(seconds), "--monotonic", str(seconds)]
    run("a time namespace", *prefix, "true")
    return prefix


def clock_offset(pid: int) -> int:
    """Returns the BOOTTIME offset of a process, in seconds."""
    lines = dict(
        line.split()[:2] for line in Path(f"/proc/{pid}/timens_offsets").read_text().splitlines()
    )
    return int(lines["boottime"])
