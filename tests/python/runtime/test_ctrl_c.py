"""Ctrl-C interrupts every blocking call, not only lock acquisition."""

from __future__ import annotations

import pytest

from cluster import free_address

PROGRAM = """
import signal, sys, threading, time
import tenure

# SIGALRM acts like Ctrl-C, and its timer gives the call time to block first.
signal.signal(signal.SIGALRM, signal.default_int_handler)

def interrupted(call, after=0.3):
    try:
        signal.setitimer(signal.ITIMER_REAL, after)
        call()
        signal.setitimer(signal.ITIMER_REAL, 0)
        print("it did not wait")
    except KeyboardInterrupt:
        print("interrupted")

PATIENT = {"request_timeout": 600.0, "session_ttl": 600.0}
"""

SILENT = """
node = tenure.connect(sys.argv[1], node_id="c", **PATIENT)
node.wait_ready(timeout=60)
grant, other = node.acquire("k"), node.session("other")
other.acquire("n")
granter, orch, shards = node.granter("controller"), node.orchestrator(), node.shards()
watched = tenure.connect("127.0.0.1:1", **PATIENT)
print("ready")
input()
for call in sys.argv[2:]:
    interrupted(lambda: eval(call), after=0.1)
print("done")
input()
"""

CALLS = [
    "node.try_acquire('l')",
    "node.acquire('l')",
    "node.acquire_all(['l', 'm'])",
    "node.holder('k')",
    "node.holder_local('k')",
    "node.contenders('k')",
    "node.locks()",
    "node.watch('k').next(timeout=600)",
    "node.revoke('k')",
    "node.force_release('k')",
    "node.session('s')",
    "node.granter('other')",
    "node.issued_leases()",
    "node.once('job', time.time())",
    "node.admin.gate_leases()",
    "node.admin.switchover('g', timeout=600)",
    "node.admin.transfer_leader()",
    "node.admin.remove_member('x')",
    "node.admin.join_token_create('x')",
    "node.admin.acl()",
    "node.admin.client_usage()",
    "node.admin.execute('SHOW LOCKS')",
    "granter.promote('office', 'x')",
    "granter.resign()",
    "orch.run_now('s')",
    "orch.status()",
    "shards.execute(evacuate='c')",
    "grant.renew()",
    "grant.release()",
    "other.release_all()",
    "watched.wait_ready(timeout=600)",
    "watched.try_acquire('k')",
    "watched.session('s')",
    "watched.locks()",
    "node.close(timeout=600)",
]


def test_a_cluster_that_does_not_answer(start, service):
    """Calls wait for its answers, and clients that were never connected for their sessions."""
    program = start(PROGRAM + SILENT, service.address, *CALLS)
    program.expect("ready")
    service.cluster.stop(0)
    program.say("go on")
    seen = [(call, program.line()) for call in CALLS]
    assert [call for call, line in seen if line != "interrupted"] == []
    program.expect("done")


BUSY = {
    "a drain": "gate.drain(timeout=600)",
    "a drain of the node": (
        "node.ops('/health/drain?timeout=600', 'POST', {'Authorization': 'Bearer ' + 'x' * 16})"
    ),
    "a switchover": "node.admin.switchover('office', timeout=600)",
    "a change of the catalog": "commit()",
    "an epoch fence": "fence.enter(2, timeout=600)",
    "an orchestrator whose handler goes on": "orch.close(timeout=600)",
    "a closing node": "node.close(timeout=600)",
}

WORKING = """
import os
os.chdir(sys.argv[1])
with open(os.open("token", os.O_CREAT | os.O_WRONLY, 0o600), "w") as token:
    token.write("x" * 16)
listen = {"listen": sys.argv[2], "peers": {"a": sys.argv[2]}, "data_dir": "a"}
node = tenure.Node(node_id="a", ops_token_file="token", gate_refresh_window=10.0, **listen, **PATIENT)
node.wait_ready(timeout=60)
gate = node.gate("g")
gate.hold("office", ttl=600)
while not gate.check(): time.sleep(0.01)
write = gate.enter()
other = tenure.connect(sys.argv[2], node_id="b", **PATIENT)
other.gate("g").hold("office", ttl=600)
while node.holder("office").waiters == 0: time.sleep(0.01)
tenure.EpochFence.create("fence")
fence = tenure.EpochFence("fence")
passing = fence.enter(1)

def apply(batch):
    raise RuntimeError("the disk is full")

catalog = node.catalog(kinds=["collection"], apply=apply)

def commit():
    with catalog.change(wait=600) as change:
        change.create("collection", "c", b"")

began = threading.Event()
orch = node.orchestrator(ramp_up=0)
orch.task("work")(lambda task: (began.set(), time.sleep(600)))
orch.schedule("s", "work", scope="singleton")
orch.run_now("s")
began.wait()
interrupted(lambda: eval(sys.argv[3]))
os._exit(0)
"""


@pytest.mark.parametrize("what", BUSY)
def test_a_cluster_that_works(start, tmp_path, what):
    """The cluster answers at once, and the call waits for something else."""
    program = start(PROGRAM + WORKING, str(tmp_path), free_address(), BUSY[what])
    program.expect("interrupted")
