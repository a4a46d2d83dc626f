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
WITHOUT_THE_JOURNAL = 2
"""Flag for EXT4_IOC_SHUTDOWN: drops everything that is not on the disk, like a power cut."""


def needs_root(what: str) -> None:
    if not sys.platform.startswith("linux") or os.geteuid() != 0:
        pytest.skip(f"{what}: only for root on Linux")


def run(what: str, *words: str) -> None:
    """Runs a tool. If that fails, the test is skipped."""
    try:
        done = subprocess.run(words, capture_output=True, text=True, check=False)
    except OSError as error:
        pytest.skip(f"{what}: {error}")
    if done.returncode != 0:
        pytest.skip(f"{what}: {done.stderr.strip() or words}")


@contextlib.contextmanager
def small_disk(where: Path, megabytes: int) -> Iterator[SmallDisk]:
    """Mounts a file system of this size in memory."""
    needs_root("a small disk")
    where.mkdir()
    run("a small disk", "mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "tenure", str(where))
    try:
        yield SmallDisk(where)
    finally:
        subprocess.run(["umount", "-l", str(where)], check=False)


class SmallDisk:
    def __init__(self, where: Path) -> None:
        self.where = where
        self.filled = 0

    def fill(self) -> None:
        """Fills the rest of the disk."""
        with (
            (self.where / "filler").open("ab", buffering=0) as filler,
            contextlib.suppress(OSError),
        ):
            while True:
                self.filled += filler.write(b"\1" * 4096)

    def free(self) -> None:
        (self.where / "filler").unlink()


class Power:
    """File system in a file that can lose its power. Data that was not synced is lost then."""

    def __init__(self, image: Path, where: Path, megabytes: int) -> None:
        needs_root("a power cut")
        self.image, self.where = image, where
        self.cuts = 0
        with image.open("wb") as disk:
            disk.truncate(megabytes << 20)
        run("a power cut", "mkfs.ext4", "-q", "-F", str(image))
        where.mkdir()
        self.on()

    def on(self) -> None:
        run("a power cut", "mount", "-o", "loop", str(self.image), str(self.where))

    def cut(self) -> None:
        """Cuts the power: no further write reaches the disk.

        ``restore`` uses an unsynced canary file to verify that data was lost.
        """
        (self.where / "never-synced").write_bytes(b"\1" * 65536)
        root = os.open(self.where, os.O_RDONLY)
        try:
            fcntl.ioctl(root, EXT4_IOC_SHUTDOWN, struct.pack("I", WITHOUT_THE_JOURNAL))
        except OSError as error:
            pytest.skip(f"a power cut: {error}")
        finally:
            os.close(root)

    def back(self) -> None:
        """Restores the power. No process may have a file open on the file system."""
        wait_until(
            lambda: subprocess.run(["umount", str(self.where)], check=False).returncode == 0,
            "nothing uses the file system",
        )
        # A namespace may still have a copy of the mount. Then the next mount would give the dead
        # file system.
        wait_until(lambda: not self.loops(), "the file system is gone")
        self.on()
        lost = self.where / "never-synced"
        assert not lost.exists() or lost.read_bytes() != b"\1" * 65536, (
            "what was never synced is there: no power was cut"
        )
        self.cuts += 1

    def loops(self) -> str:
        """Returns the loop devices that still use the image."""
        return subprocess.run(
            ["losetup", "-j", str(self.image)], capture_output=True, text=True, check=True
        ).stdout

    def off(self) -> None:
        subprocess.run(["umount", "-l", str(self.where)], check=False)
        self.image.unlink(missing_ok=True)


class Injected:
    """Makes system calls of a running process fail or take long, with strace."""

    def __init__(self, pid: int, calls: str, what: str, log: Path) -> None:
        self.log = log
        words = [
            "strace",
            "-f",
            "-qq",
            "-p",
            str(pid),
            "-e",
            f"trace={calls}",
            "-e",
            f"inject={calls}:{what}",
            "-o",
            str(log),
        ]
        try:
            self.tracer = subprocess.Popen(words, stderr=subprocess.PIPE, text=True)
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

        wait_until(traced, "all its threads are traced")

    @property
    def count(self) -> int:
        text = self.log.read_text()
        return text.count("(INJECTED)") + text.count("(DELAYED)")

    def end(self) -> None:
        self.tracer.send_signal(signal.SIGINT)
        self.tracer.wait(LIMIT)
        if self.tracer.stderr is not None:
            self.tracer.stderr.close()


@contextlib.contextmanager
def injected(pid: int, calls: str, what: str, log: Path) -> Iterator[Injected]:
    fault = Injected(pid, calls, what, log)
    try:
        yield fault
    finally:
        fault.end()


@contextlib.contextmanager
def starved(pid: int, percent: float) -> Iterator[Starved]:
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
        yield Starved(group)
    finally:
        with contextlib.suppress(ProcessLookupError):
            (CPU / "cgroup.procs").write_text(str(pid))
        wait_until(lambda: not (group / "cgroup.procs").read_text(), "the group is empty")
        group.rmdir()


class Starved:
    def __init__(self, group: Path) -> None:
        self.group = group

    @property
    def count(self) -> int:
        """Number of times that the process was throttled."""
        stat = dict(line.split() for line in (self.group / "cpu.stat").read_text().splitlines())
        return int(stat["nr_throttled"])


def clock_ahead(seconds: int) -> list[str]:
    """Returns the prefix of a command whose BOOTTIME and MONOTONIC are ahead by ``seconds``."""
    needs_root("a clock of its own")
    prefix = ["unshare", "-T", "--boottime", str(seconds), "--monotonic", str(seconds)]
    run("a clock of its own", *prefix, "true")
    return prefix


def clock_of(pid: int) -> int:
    """Returns the seconds by which the BOOTTIME of a process is ahead."""
    lines = dict(
        line.split()[:2] for line in Path(f"/proc/{pid}/timens_offsets").read_text().splitlines()
    )
    return int(lines["boottime"])
