"""Ctrl-C interrupts every blocking call, not only lock acquisition."""

from __future__ import annotations

import pytest

from cluster import free_address

pytestmark = pytest.mark.suite("variants")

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
        print("the call did not block")
    except KeyboardInterrupt:
        print("interrupted")

LONG_TIMEOUTS = {"request_timeout": 600.0, "session_ttl": 600.0}
"""

STOPPED_CLUSTER = """
node = tenure.connect(sys.argv[1], node_id="c", **LONG_TIMEOUTS)
node.wait_ready(timeout=60)
# Nothing is renewed while the cluster is stopped, and a call on an expired lease would not block.
grant, other = node.acquire("k", ttl=600), node.session("other", ttl=600)
other.acquire("n", ttl=600)
granter, orch, shards = node.granter("controller", ttl=600), node.orchestrator(), node.shards()
unconnected = tenure.connect("127.0.0.1:1", **LONG_TIMEOUTS)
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
    "node.admin.transfer_leader()",
    "node.admin.finish_upgrade()",
    "node.admin.raise_limit('max_sessions', 100_000)",
    "node.admin.remove_member('x')",
    "node.admin.join_token_create('x')",
    "node.admin.acl()",
    "node.admin.client_usage()",
    "node.admin.execute('SHOW LOCKS')",
    "granter.promote('primary', 'x')",
    "granter.resign()",
    "orch.run_now('s')",
    "orch.status()",
    "shards.define(4)",
    "node.groups.list()",
    "node.servers.evacuate('c')",
    "grant.renew()",
    "grant.release()",
    "other.release_all()",
    "unconnected.wait_ready(timeout=600)",
    "unconnected.try_acquire('k')",
    "unconnected.session('s')",
    "unconnected.locks()",
    "node.close(timeout=600)",
]


def test_ctrl_c_interrupts_calls_to_an_unresponsive_cluster(start, service):
    """The calls block on a response or, if the client never connected, on opening a session."""
    program = start(PROGRAM + STOPPED_CLUSTER, service.address, *CALLS)
    program.expect("ready")
    service.cluster.pause(0)
    program.send("continue")
    seen = [(call, program.line()) for call in CALLS]
    assert [call for call, line in seen if line != "interrupted"] == []
    program.expect("done")


BLOCKING_CALLS = {
    "gate drain": "gate.drain(timeout=600)",
    "node drain": (
        "node.ops('/health/drain?timeout=600', 'POST', {'Authorization': 'Bearer ' + 'x' * 16})"
    ),
    "catalog change": "commit()",
    "epoch fence": "fence.enter(2, timeout=600)",
    "orchestrator close with a running handler": "orch.close(timeout=600)",
    "node close": "node.close(timeout=600)",
}

HEALTHY_CLUSTER = """
import os
os.chdir(sys.argv[1])
with open(os.open("token", os.O_CREAT | os.O_WRONLY, 0o600), "w") as token:
    token.write("x" * 16)
listen = {"listen": sys.argv[2], "peers": {"a": sys.argv[2]}, "data_dir": "a"}
node = tenure.Node(
    node_id="a", ops_token_file="token", gate_refresh_window=10.0, **listen, **LONG_TIMEOUTS
)
node.wait_ready(timeout=60)
gate = node.gate("g")
gate.hold("primary", ttl=600)
while not gate.check(): time.sleep(0.01)
write = gate.enter()
other = tenure.connect(sys.argv[2], node_id="b", **LONG_TIMEOUTS)
other.gate("g").hold("primary", ttl=600)
while node.holder("primary").waiters == 0: time.sleep(0.01)
tenure.EpochFence.create("fence")
fence = tenure.EpochFence("fence")
fence_entry = fence.enter(1)

def apply(batch):
    raise RuntimeError("the disk is full")

catalog = node.catalog(kinds=["collection"], apply=apply)

def commit():
    with catalog.change(wait=600) as change:
        change.create("collection", "c", b"")

started = threading.Event()
orch = node.orchestrator()
orch.task("work")(lambda task: (started.set(), time.sleep(600)))
orch.schedule("s", "work", scope="singleton")
orch.run_now("s")
started.wait()
interrupted(lambda: eval(sys.argv[3]))
os._exit(0)
"""


@pytest.mark.parametrize("call", BLOCKING_CALLS)
def test_ctrl_c_interrupts_blocking_calls_on_a_healthy_cluster(start, tmp_path, call):
    """The cluster responds immediately, so each call is blocked on something else."""
    program = start(PROGRAM + HEALTHY_CLUSTER, str(tmp_path), free_address(), BLOCKING_CALLS[call])
    program.expect("interrupted")


GROUP_WITH_TOO_FEW_REPLICAS = """
from tenure.replica import EMPTY, Position

class Host:
    modes, end = ["sync"], EMPTY
    position = lambda self, group: self.end
    follow = lambda self, group, primary, epoch: None

    def promote(self, group, epoch):
        self.end = Position(epoch, 0)

def wait_until(condition):
    deadline = time.monotonic() + 600
    while not condition():
        assert time.monotonic() < deadline, condition
        time.sleep(0.01)

with tenure.Node(node_id="a", gate_refresh_window=10.0, **LONG_TIMEOUTS) as node:
    replica, shards = node.replica("g", Host()), node.shards()
    replica.start()
    wait_until(node.servers.list)
    node.groups.create("g", ["a"], size=2, min_in_sync=2, lease_ttl=600)
    wait_until(replica.check)
    permit = replica.write()
    interrupted(lambda: permit.finish_at(1, timeout=600))
    interrupted(lambda: shards.wait_routing(1 << 60))
    node.servers.evacuate("a")
    interrupted(lambda: node.servers.wait("a"))
"""


def test_ctrl_c_interrupts_the_wait_for_replicas(program):
    result = program(PROGRAM + GROUP_WITH_TOO_FEW_REPLICAS)
    assert result.stdout == "interrupted\n" * 3, result.stderr
