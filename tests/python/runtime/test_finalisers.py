"""The garbage collector and signal handlers can interrupt any line of the package.

Both may call back into Tenure, so the package must not hold a mutex while Python code runs. A trace
function triggers a collection or a signal before the first execution of each line.
"""

from __future__ import annotations

import pytest

from waiting import LIMIT

TRACED = """
import faulthandler, gc, os, signal, sys, threading, warnings
import tenure, tenure.aio
faulthandler.dump_traceback_later(240, exit=True)
warnings.simplefilter("ignore", ResourceWarning)
warnings.filterwarnings("ignore", "lock .* is still held")
package_dir = os.path.dirname(tenure.__file__)
names = iter(range(10**9))
lines = set()
armed = False

class Dropped:
    # A reference cycle, freed only by the collector, that owns unclosed resources.
    def __init__(self):
        self.me = self
        self.grant = node.try_acquire(f"dropped-{next(names)}")
        self.grant.lost.add_callback(lambda lost: None)
        if next(names) % 16 == 0:
            self.session = node.session("dropped")
            self.held = self.session.try_acquire(f"dropped-{next(names)}")
            self.node = tenure.Node()
            self.node.on_event(print)

def collect():
    Dropped()
    gc.collect()

def handle(*_):
    # Typical work of a signal handler.
    with node.lock(f"handled-{next(names)}") as grant:
        grant.lost.add_callback(lambda lost: None)
        stop = node.on_event(lambda event: None)
        grant.lost.is_set(), grant.lost.reason, grant.lost.wait(0)
        stop()
    if next(names) % 16 == 0:
        with tenure.Node(), node.session("handled") as session:
            session.acquire(f"handled-{next(names)}").release()
        forced = node.acquire(f"forced-{next(names)}")
        node.force_release(forced.key)
        assert forced.lost.wait(40)

signal.signal(signal.SIGUSR1, handle)
interrupt = collect if sys.argv[1] == "collector" else lambda: signal.raise_signal(signal.SIGUSR1)

def trace(frame, kind, _):
    if not frame.f_code.co_filename.startswith(package_dir):
        return None
    at = (frame.f_code.co_filename, frame.f_lineno)
    # A signal handler runs on the main thread only, the collector on any.
    here = interrupt is collect or threading.current_thread() is threading.main_thread()
    if armed and at not in lines and here:
        lines.add(at)
        interrupt()
    return trace

# The first node starts the inbox's thread, which is traced too.
threading.settrace(trace)
node = tenure.Node(node_id="n")

def program():
    own = tenure.Node(node_id="own")
    notified = threading.Event()
    stop = own.on_event(lambda event: None)
    session = own.session("s")
    with session.lock("a"), own.acquire_all(["b", "c"]):
        pass
    grant = session.acquire("k")
    grant.lost.add_callback(lambda lost: notified.set())
    own.force_release("k")
    assert notified.wait(40) and grant.lost.reason == "forced"
    kept = session.acquire("l")
    assert not kept.lost.wait(0)
    kept.release()
    with own.election("e").campaign(b"me") as leadership:
        leadership.proclaim(b"more")
    watch = own.watch("a")
    watch.next(), watch.close()
    orphan = session.acquire("m")
    orphan.lost.add_callback(lambda lost: None)
    stop()
    session.close()
    own.close()
    with tenure.Node() as other:
        left = other.acquire("x")
        left.lost.add_callback(lambda lost: None)
    assert left.lost.wait(40)

program()
gc.collect(); gc.freeze()
armed = True
sys.settrace(trace)
program()
armed = False
sys.settrace(None)
assert len(lines) > 100, lines
node.close()
print("end")
"""


@pytest.mark.parametrize("interrupted_by", ["collector", "signal"])
def test_reentry_from_a_finaliser_or_signal_handler_does_not_deadlock(start, interrupted_by):
    result = start(TRACED, interrupted_by).wait(4 * LIMIT)
    assert (result.code, result.out) == (0, "end\n"), result.err
    assert "Traceback" not in result.err, result.err


LOOP = """
import faulthandler, tenure, warnings
faulthandler.dump_traceback_later(240, exit=True)
warnings.simplefilter("ignore", ResourceWarning)
warnings.filterwarnings("ignore", "lock .* is still held")
node = tenure.Node()
class Worker:
    def __init__(self, i):
        self.me = self
        self.grant = node.try_acquire(f"k{i}")
        self.grant.lost.add_callback(self.lost)
    def lost(self, lost):
        pass
for i in range(20000):
    Worker(i)
print("end")
"""


def test_grants_in_reference_cycles_are_collected_without_deadlock(start):
    result = start(LOOP).wait(4 * LIMIT)
    assert (result.code, result.out) == (0, "end\n"), result.err


def test_dropping_a_client_of_an_unresponsive_cluster_does_not_block(service, start):
    """A finaliser never waits for a response from the cluster."""
    program = """
import sys, gc, warnings, tenure
warnings.simplefilter("ignore", ResourceWarning)
warnings.filterwarnings("ignore", "lock .* is still held")
client = tenure.connect(sys.argv[1], request_timeout=600, session_ttl=600)
client.wait_ready(timeout=60)
grant = client.acquire("k", renew="manual", ttl=600)
session = client.session("s")
print("ready"); sys.stdin.readline()
del grant, session, client
gc.collect()
print("dropped"); sys.stdin.readline()
import os; os._exit(0)
"""
    client = start(program, service.address)
    client.expect("ready")
    service.cluster.pause(0)
    client.send("stopped")
    client.expect("dropped")
    client.send("end")
    assert client.wait().code == 0
