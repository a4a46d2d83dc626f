"""The recipes in examples/web, run by real servers and subjected to failures."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import sys
import urllib.error
import urllib.request

import pytest

import tenure
from cluster import free_address
from paths import ROOT
from waiting import LIMIT, wait_until

GUNICORN = "gunicorn --workers 2 --no-control-socket --timeout 600 --bind {host}:{port}"
UVICORN = "uvicorn --workers 2 --timeout-worker-healthcheck 600 --host {host} --port {port}"
SERVERS = {
    "gunicorn": f"{GUNICORN} --preload plain:wsgi",
    "gunicorn-uvicorn": f"{GUNICORN} -k uvicorn_worker.UvicornWorker plain:asgi",
    "django": f"{GUNICORN} --preload django_app:application",
    "fastapi": f"{UVICORN} fastapi_app:app",
}
PACKAGES = {"gunicorn-uvicorn": "uvicorn_worker", "django": "django", "fastapi": "fastapi"}
PLAIN = "def wsgi(environ, start_response): ...\nasync def asgi(scope, receive, send): ...\n"
JOB = """
    if os.path.exists("fail"):
        print(f"failing in process {os.getpid()}", flush=True)
        raise ConnectionError("the database has restarted")
"""


class Server:
    """A server that runs a copy of the recipes, whose job fails while the file ``fail`` exists."""

    def __init__(self, start, directory, name, cluster_address, ttl):
        for recipe in (ROOT / "examples/web").glob("*.py"):
            text = recipe.read_text().replace(
                '\n    print(f"cleaning', JOB + '    print(f"cleaning'
            )
            text = text.replace('election("cleaner")', f'election("cleaner", ttl={ttl})')
            text = text.replace(".connect()", f".connect(session_ttl={ttl})")
            (directory / recipe.name).write_text(text)
        (directory / "plain.py").write_text(PLAIN)
        self.address = free_address()
        host, port = self.address.split(":")
        command = SERVERS[name].format(host=host, port=port).split()
        self.program = start(
            command=["env", "-C", str(directory), sys.executable, "-m", *command],
            env={"TENURE_CONNECT": cluster_address},
        )

    def next_job(self, verb="cleaning", other_than=None):
        """Waits until a process other than ``other_than`` runs the job, and returns its PID."""

        def next_line():
            found = re.match(rf"{verb} in process (\d+)", self.program.line())
            return found and int(found[1]) != other_than and int(found[1])

        return wait_until(next_line)

    def get(self):
        try:
            url = f"http://{self.address}/orders/1/invoice"
            direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with direct.open(url, timeout=LIMIT) as response:
                return response.status
        except urllib.error.HTTPError as error:
            with error:
                return error.code


@pytest.fixture
def client(service):
    with tenure.connect(service.address, request_timeout=LIMIT, session_ttl=3600) as node:
        yield node


@pytest.fixture
def serve(start, service, client, tmp_path):
    def start_server(name, ttl=3600):
        pytest.importorskip(PACKAGES.get(name, "gunicorn"))
        server = Server(start, tmp_path, name, service.address, ttl)
        wait_until(lambda: (holder := client.holder("cleaner")) and holder.waiters == 1)
        return server

    return start_server


def servers(*integration):
    slow = pytest.mark.suite("slow")
    return [pytest.param(name, marks=() if name in integration else slow) for name in SERVERS]


@pytest.mark.parametrize("name", servers("gunicorn"))
def test_terminated_leader_resigns(serve, client, name):
    """The TTL outlasts the test, so only a resignation can explain the handover."""
    server = serve(name)
    first = server.next_job()
    assert first != server.program.process.pid
    os.kill(first, signal.SIGTERM)
    server.next_job(other_than=first)
    wait_until(lambda: client.holder("cleaner").waiters == 1, "the replacement worker campaigns")
    server.program.signal(signal.SIGTERM)
    result = server.program.wait()
    assert "Traceback" not in result.err, result.err
    assert client.holder("cleaner") is None


@pytest.mark.parametrize("name", servers())
def test_job_resumes_after_failing_in_every_worker(serve, tmp_path, name):
    server = serve(name)
    (tmp_path / "fail").touch()
    first = server.next_job("failing")
    server.next_job("failing", other_than=first)
    (tmp_path / "fail").unlink()
    server.next_job()


@pytest.mark.parametrize("name", servers())
def test_job_resumes_after_a_killed_leader_and_a_cluster_outage(serve, service, client, name):
    server = serve(name, ttl=3)
    first = server.next_job()
    os.kill(first, signal.SIGKILL)
    server.next_job(other_than=first)
    before = wait_until(lambda: client.holder("cleaner")).token
    service.cluster.pause(0)
    wait_until(lambda: any("lost" in line for line in server.program._errors), "the lease is lost")
    service.cluster.resume(0)
    wait_until(lambda: int(re.search(r"(?:token (\d+))?$", server.program.line())[1] or 0) > before)


@pytest.mark.suite("slow")
@pytest.mark.parametrize("name", ["django", "fastapi"])
def test_request_fails_with_503_while_the_lock_is_unavailable(serve, service, client, name):
    server = serve(name)
    wait_until(lambda: server.get() == 200)
    with client.lock("orders/1", ttl=3600):
        assert server.get() == 503
    wait_until(lambda: server.get() == 200)
    service.cluster.pause(0)
    assert server.get() == 503
    service.cluster.resume(0)
    wait_until(lambda: server.get() == 200)


def test_shared_gate_admits_writes_after_a_reload(start, service, client):
    pytest.importorskip("gunicorn")
    host, port = free_address().split(":")
    command = f"{GUNICORN} -c python:shared_gate shared_gate:application".format(
        host=host, port=port
    )
    server = start(
        command=["env", "-C", str(ROOT / "examples/web"), sys.executable, "-m", *command.split()],
        env={"TENURE_CONNECT": service.address},
    )
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    writers = set()

    def write():
        with contextlib.suppress(OSError), direct.open(f"http://{host}:{port}") as response:
            writers.add(response.read().split()[1])
        return len(writers)

    # There are two workers at a time, so the third writer was forked after a reload.
    for count in (1, 2, 3):
        wait_until(lambda count=count: write() >= count)
        server.signal(signal.SIGHUP)
    server.signal(signal.SIGTERM)
    wait_until(lambda: client.holder("indexer/leader") is None)
