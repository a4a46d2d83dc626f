"""Machines, each on a private copy of this machine's files. They need root."""

from __future__ import annotations

import contextlib
import shlex
import subprocess
import time
from pathlib import Path

from netns import Network
from programs import Program
from waiting import LIMIT, wait_until

BOOT = """
mount -t tmpfs none "$1" && cd "$1" && mkdir upper work root
mount -t overlay none -o lowerdir=/,upperdir=upper,workdir=work root
rm -f root/etc/hostname
exec systemd-nspawn --quiet --directory=root --register=no --keep-unit --link-journal=no \
  --console=passive --boot "${@:2}" systemd.unit=basic.target
"""
PRIVATE_DIRECTORIES = """
mount -t tmpfs none "$1" && cd "$1" && hostname "$2"
for directory in /etc /usr/local/bin /var/lib; do
  mkdir -p upper$directory work$directory
  mount -t overlay none -o lowerdir=$directory,upperdir=upper$directory,workdir=work$directory \\
    $directory
done
exec bash
"""


class Shell:
    """A root shell on a machine, which keeps its variables between scripts."""

    _shell: Program

    def run(self, script: str, seconds: float = 2 * LIMIT) -> str:
        """Runs a script in the shell, and returns its output. No command may fail."""
        self._shell.send(f"set -e; eval {shlex.quote(script)} </dev/null 2>&1; echo; echo DONE")
        lines, deadline = [], time.monotonic() + seconds
        while (line := self._shell.line(seconds)) != "DONE":
            print(line)
            assert time.monotonic() < deadline, script
            lines.append(line)
        return "\n".join(lines)


class Machine(Shell):
    """A machine without systemd. It has its own name, network, settings and data."""

    def __init__(self, name: str, network: Network, directory: Path) -> None:
        self.address, inside = network.add(name)
        (mount := directory / name).mkdir()
        script = ["bash", "-ec", PRIVATE_DIRECTORIES, "boot", str(mount), name]
        self._shell = Program([*inside, "unshare", "--mount", "--uts", *script])
        self.pid = self._shell.process.pid

    def close(self) -> None:
        self._shell.kill()


class Container(Shell):
    """A machine that boots systemd."""

    def __init__(self, name: str, network: Network, directory: Path, *options: str) -> None:
        self.address, _ = network.add(name)
        (mount := directory / name).mkdir()
        options += (f"--machine={name}", f"--network-namespace-path={network.path(name)}")
        self._boot = Program(
            ["unshare", "--mount", "bash", "-ec", BOOT, "boot", str(mount), *options]
        )
        self._pid = wait_until(self._find_systemd, f"{name} boots")
        self.root = Path(f"/proc/{self._pid}/root")
        self._shell = Program([*self._enter(), "env", "-i", "PATH=/usr/sbin:/usr/bin", "bash"])

    def _enter(self) -> list[str]:
        return ["nsenter", "--all", f"--target={self._pid}"]

    def _find_systemd(self) -> str | None:
        pid = self._boot.process.pid
        assert self._boot.process.poll() is None, self._boot.wait()
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            command = [
                "nsenter",
                "--all",
                f"--target={child}",
                "systemctl",
                "is-active",
                "basic.target",
            ]
            result = subprocess.run(command, capture_output=True, timeout=LIMIT, check=False)
            with contextlib.suppress(OSError):
                if (
                    result.returncode == 0
                    and Path(f"/proc/{child}/comm").read_text() == "systemd\n"
                ):
                    return child
        return None

    def close(self) -> None:
        subprocess.run(["kill", "-KILL", self._pid], check=False)
        self._shell.kill()
        self._boot.wait()
