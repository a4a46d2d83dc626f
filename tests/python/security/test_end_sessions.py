"""An administrator ends a client's sessions with ``tenure acl end-sessions``."""

from __future__ import annotations

import json
import signal
import socket

import pytest

import tenure
from certs import TlsCluster
from cluster import PATIENT
from jobs import workers
from paths import ROOT
from programs import Program, python
from shell import LONG_TIMEOUTS, STATUS_TIMEOUT, tenure_command, values
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

ACL = "admin * read admin lock schedule\nweb* * lock schedule revoke\nweb* tenure/group/* serve\n"
OFFENDER = """
import json, sys, tenure
from idlehost import IdleHost

node = tenure.connect(sys.argv[1], node_id="web", session_ttl=3600, **json.loads(sys.argv[2]))
node.wait_ready()
lock = node.session("web").acquire("lock", ttl=3600)
gate = node.gate("writes")
gate.hold("lease", ttl=3600)
gate.wait(timeout=3600)
node.orchestrator().task("job")(print)
replica = node.replica("group", IdleHost())
replica.start()
catalog = node.catalog(kinds=["table"], apply=lambda batch: None)
print("ready")
sys.stdin.read()
"""


@pytest.fixture
def cluster(tmp_path):
    (tmp_path / "acl").write_text(ACL)
    with TlsCluster(tmp_path, 1, acl_file=str(tmp_path / "acl"), **PATIENT) as cluster:
        yield cluster


def connect(cluster, name):
    return tenure.connect(cluster.addresses, node_id=name, **PATIENT, **cluster.ca.client(name))


def command_of(cluster, name):
    settings = {"connect": cluster.addresses[0], "node_id": name, **cluster.ca.client(name)}
    options = [*LONG_TIMEOUTS, "--json", *(f"--set={k}={v}" for k, v in settings.items())]
    return lambda *words: tenure_command(*words, *options)


def test_registrations_end_at_once_but_a_gate_lease_does_not_pass_on(cluster, request):
    settings = json.dumps({"request_timeout": LIMIT, **cluster.ca.client("web")})
    support = {"PYTHONPATH": str(ROOT / "tests/python/support")}
    offender = Program(python(OFFENDER, cluster.addresses[0], settings), support)
    request.addfinalizer(offender.kill)
    offender.expect("ready")
    with connect(cluster, "admin") as admin, connect(cluster, "web2") as neighbor:
        run, orchestrator = command_of(cluster, "admin"), admin.orchestrator()
        kept = neighbor.acquire("kept", ttl=600)

        def registrations():
            status = json.loads(run("status", *STATUS_TIMEOUT).stdout)
            return [
                "web" in workers(orchestrator),
                any(server["alive"] for server in values(run("server", "list").stdout)),
                bool(status["hosts"]),
                bool(values(run("gate", "list").stdout)),
            ]

        wait_until(lambda: all(registrations()))
        # The offender cannot learn of its loss, so its gate stays open.
        offender.signal(signal.SIGSTOP)
        denied = command_of(cluster, "web3")("acl", "end-sessions", "web")
        assert "lacks the `admin` permission" in denied.stderr
        (ended,) = values(run("acl", "end-sessions", "web").stdout)
        assert ended == {"client": "web", "sessions": 2}
        wait_until(lambda: not any(registrations()))
        admin.acquire("lock", timeout=LIMIT).release()
        assert admin.try_acquire("lease") is None
        assert admin.holder("kept").token == kept.token

        again = run("acl", "end-sessions", "web")
        assert (again.returncode, "it has none" in again.stderr) == (1, True)
        texts = [event["text"] for event in values(run("events", *STATUS_TIMEOUT).stdout)]
        (recorded,) = (text for text in texts if "acl end-sessions web" in text)
        assert "admin" in recorded


@pytest.mark.suite("variants")
def test_running_client_loses_thousands_of_sessions(cluster):
    with connect(cluster, "web") as client, connect(cluster, "admin") as admin:
        sessions = [client.session("web", ttl=3600) for _ in range(2_100)]
        grant = sessions[-1].acquire("lock", ttl=600)
        run = command_of(cluster, "admin")
        admin.admin.set_acl(ACL.splitlines()[0])
        (ended,) = values(run("acl", "end-sessions", "web").stdout)
        assert ended["sessions"] >= len(sessions)
        assert grant.lost.wait(LIMIT)

        def clients():
            status = json.loads(run("status", "--clients", *STATUS_TIMEOUT).stdout)
            return {row["client"] for row in status["clients"]}

        wait_until(lambda: "web" not in clients())


def test_listing_tells_apart_the_processes_that_share_a_certificate(cluster, start):
    code = """
import json, sys, tenure
node = tenure.connect(sys.argv[1], session_ttl=3600, **json.loads(sys.argv[2]))
grant = node.acquire(sys.argv[3], ttl=3600)
print("ready")
sys.stdin.read()
"""
    settings = json.dumps({"request_timeout": LIMIT, **cluster.ca.client("web")})
    programs = {key: start(code, cluster.addresses[0], settings, key) for key in "ab"}
    for program in programs.values():
        program.expect("ready")
    rows = values(command_of(cluster, "admin")("locks", "list").stdout)
    assert {row["key"]: (row["holder"], row["process"]) for row in rows} == {
        key: ("web", f"{socket.gethostname()} pid {program.process.pid}")
        for key, program in programs.items()
    }
