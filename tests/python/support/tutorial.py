"""Follows the tutorial, with the Tenure that is installed for this interpreter.

It needs only the standard library, so it can test a wheel in any virtual environment:
``VENV/bin/python tests/python/support/tutorial.py``.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path

from docpages import example_blocks
from paths import ROOT

LIMIT = 120 * float(os.environ.get("TENURE_TEST_TIME_SCALE", "1"))


def poll(condition: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + LIMIT
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)


class Terminal:
    """A shell into which commands are typed."""

    def __init__(self, directory: Path, name: str) -> None:
        self._log = directory / f"{name}.terminal"
        inherited = {k: v for k, v in os.environ.items() if not k.startswith("TENURE_")}
        with self._log.open("w") as log:
            self._shell = subprocess.Popen(
                ["bash"],
                cwd=directory,
                # Python does not buffer its output in a real terminal either.
                env={**inherited, "PYTHONUNBUFFERED": "1"},
                text=True,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def type(self, commands: str) -> None:
        self._shell.stdin.write(commands)
        self._shell.stdin.flush()

    def expect(self, output: str) -> None:
        # A new cluster's tokens depend on the time.
        pattern = re.sub(r"\d{16}", r"\\d{16}", re.escape(output))
        poll(lambda: bool(re.search(pattern, self._log.read_text())), repr(output))

    def close(self) -> None:
        """Kills every process of the terminal, and prints its transcript."""
        os.killpg(self._shell.pid, signal.SIGKILL)
        self._shell.communicate()
        print(f"--- {self._log.name}\n{self._log.read_text()}")


def fetch(url: str) -> str:
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(url, timeout=LIMIT) as response:
        return response.read().decode()


def check_status_page(host: str) -> None:
    """Checks the page's address, and that its data has what the tutorial says it shows."""
    page = (ROOT / "docs/getting-started/tutorial.md").read_text(encoding="utf-8")
    # The later address is that of the cluster on three machines.
    port = re.findall(r"<http://127\.0\.0\.1:(\d+)/>", page)[0]
    assert "<title>" in fetch(f"http://{host}:{port}/")

    def is_complete() -> bool:
        status = json.loads(fetch(f"http://{host}:{port}/status?cluster"))
        return (
            len(status["members"]) == 3
            and "report" in json.dumps(status["locks"])
            and "lost the lock report" in json.dumps(status["events"])
        )

    poll(is_complete, "the members, the held lock and the lost lock in the status")


def follow_tutorial(directory: Path) -> None:
    """Executes the steps after the installation, and waits for each documented output."""
    activate = directory / "venv/bin/activate"
    activate.parent.mkdir(parents=True)
    activate.write_text(f'PATH="{Path(sys.executable).parent}:$PATH"\n')
    # On a loopback address of their own, the tutorial's ports are free.
    host = "127." + ".".join(str(random.randrange(1, 255)) for _ in range(3))
    with contextlib.ExitStack() as cleanup:
        terminals = {
            name: cleanup.enter_context(contextlib.closing(Terminal(directory, name)))
            for name in ("first", "second")
        }
        for block in example_blocks("tutorial"):
            text = block.text.replace("127.0.0.1", host)
            if block.language == "python":
                # Members respond slowly on a busy machine.
                text = text.replace(".connect()", f".connect(request_timeout={LIMIT})")
                (directory / block.role).write_text(text)
            elif block.role == "cleanup":
                check_status_page(host)
                terminals["first"].type(f"{text}wait; echo all stopped\n")
                terminals["first"].expect("all stopped")
            elif block.language == "sh":
                terminals[block.role].type(text)
            else:
                terminals[block.role].expect(text)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        follow_tutorial(Path(name))
    print("tutorial: passed")
