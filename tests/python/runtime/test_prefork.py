"""Servers that fork their workers, such as gunicorn."""

from __future__ import annotations

import importlib.util
import re
import signal
import sys

import pytest

import tenure
from cluster import free_address
from paths import ROOT
from waiting import LIMIT, wait_until

GUIDE = ROOT / "docs/leader-election.md"
APP = """
def app(environ, start_response):
    start_response("200 OK", [])
    return [b""]
"""
BOOTED = """
import pathlib

def post_worker_init(worker):
    pathlib.Path(worker.cfg.chdir, f"booted-{worker.pid}").touch()
"""
"""Hook that tells which workers have installed their signal handlers."""


@pytest.mark.skipif(
    importlib.util.find_spec("gunicorn") is None, reason="gunicorn is not installed"
)
@pytest.mark.parametrize("preload", [[], ["--preload"]], ids=["", "preload"])
def test_one_worker_of_gunicorn_leads(start, service, tmp_path, preload):
    """With the guide's configuration one worker of gunicorn leads, never the master.

    Stopping a worker leaves no exception, with and without ``--preload``.
    """
    (config,) = [
        text
        for text in re.findall(
            r"^```python\n(.*?)^```", GUIDE.read_text(), re.MULTILINE | re.DOTALL
        )
        if "post_fork" in text
    ]
    (tmp_path / "gunicorn.conf.py").write_text(config + BOOTED)
    (tmp_path / "application.py").write_text(APP)
    options = [
        "--config",
        str(tmp_path / "gunicorn.conf.py"),
        "--chdir",
        str(tmp_path),
        "--workers",
        "3",
        "--bind",
        free_address(),
    ]
    server = start(
        command=[
            sys.executable,
            "-m",
            "gunicorn",
            *options,
            "--no-control-socket",
            *preload,
            "application:app",
        ],
        env={"TENURE_CONNECT": service.address},
    )
    with tenure.connect(service.address, request_timeout=LIMIT) as client:
        wait_until(
            lambda: (holder := client.holder("cleaner")) is not None and holder.waiters == 2,
            "one leads and two stand by",
        )
        wait_until(lambda: len(list(tmp_path.glob("booted-*"))) >= 3, "all heed signals")
        server.signal(signal.SIGTERM)
        ended = server.end()
        assert ended.code == 0, ended.err
        assert "Traceback" not in ended.err, ended.err
        assert "Error" not in ended.err, ended.err
        assert client.holder("cleaner") is None


FORKED = """
import os, threading, warnings
import tenure
warnings.simplefilter("ignore", DeprecationWarning)

node = tenure.Node()
held = node.acquire("e")
def campaign():
    node.election("e").campaign()
threading.Thread(target=campaign, daemon=True).start()
while not node.holder("e").waiters:
    pass
child = os.fork()
if child == 0:
    try:
        node.acquire("x")
    except tenure.ForkedError:
        with tenure.Node() as own, own.lock("e"):
            print("a child has a node of its own", flush=True)
else:
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    print("end", flush=True)
"""


def test_a_daemon_thread_that_campaigns_ends_quietly(start):
    """The exit of the process ends a campaigning daemon thread without an exception."""
    ended = start(FORKED).end()
    assert (ended.code, ended.out, ended.err) == (0, "a child has a node of its own\nend\n", "")
