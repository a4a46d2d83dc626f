"""Signal handlers that raise an exception, for example to implement a timeout."""

from __future__ import annotations

import pytest

pytestmark = pytest.mark.suite("variants")

GEVENT = "from gevent import monkey; monkey.patch_all()"

ALARMS = """
import signal, sys, time, warnings
import tenure

class Timeout(Exception):
    pass

def tick(*_):
    global ticks
    ticks += 1
    if armed and ticks % 5 == 0:
        raise Timeout

warnings.simplefilter("ignore", ResourceWarning)
settings = {"session_ttl": 3600, "request_timeout": 600}
node = tenure.connect(sys.argv[1], **settings) if sys.argv[1] else tenure.Node()
node.wait_ready(timeout=60)
outer = node.acquire("outer", ttl=3600, reentrant=True)
ticks = timeouts = 0
kept = []
armed = False
signal.signal(signal.SIGALRM, tick)
signal.setitimer(signal.ITIMER_REAL, 0.001, 0.001)
while timeouts < 50:
    try:
        armed = True
        try:
            CALL
        finally:
            armed = False
    except Timeout as error:
        timeouts += 1
        kept.append(error)  # Keep the traceback alive, like deferred error reporting.
signal.setitimer(signal.ITIMER_REAL, 0)
assert outer.held
outer.release()
while node.locks():
    time.sleep(0.01)
print("free", flush=True)
"""

CALLS = {
    "lock": "with node.lock('k', ttl=3600): pass",
    "lock_as": "with node.lock('k', ttl=3600) as grant: pass",
    "acquire": "with node.acquire('k', ttl=3600) as grant: pass",
    "acquire_all": "with node.acquire_all(['k', 'l'], ttl=3600) as grants: pass",
    "release": "grant = node.try_acquire('k', ttl=3600); grant and grant.release()",
    "election": "with node.election('k', ttl=3600) as leadership: pass",
    "campaign": "with node.election('k', ttl=3600).campaign() as leadership: pass",
    "run": "node.election('k', ttl=3600).run(lambda leadership: None)",
    "reentrant": "with node.lock('outer', ttl=3600, reentrant=True): pass",
    "session": "with node.session('s', ttl=3600) as s, s.lock('k', ttl=3600): pass",
}
INTEGRATION_CALLS = {
    "memory": set(CALLS),
    "client": {"lock", "release", "session"},
    "gevent": {"lock", "run"},
}
"""The calls that ``make test`` covers in each environment. The others are in the slow suite."""


@pytest.mark.parametrize(
    ("environment", "call"),
    [
        pytest.param(environment, call, marks=() if call in calls else pytest.mark.suite("slow"))
        for environment, calls in INTEGRATION_CALLS.items()
        for call in CALLS
    ],
)
def test_exception_from_a_signal_handler_leaks_no_lock(start, request, environment, call):
    """Wherever the exception is raised, the lock is released and the next call can acquire it."""
    program, address = ALARMS.replace("CALL", CALLS[call]), ""
    if environment == "client":
        address = request.getfixturevalue("service").address
    elif environment == "gevent":
        pytest.importorskip("gevent")
        # Another greenlet might be using a grant, so closing its session does not release it.
        program = GEVENT + program.replace(
            "s.acquire('k', ttl=3600)", "s.acquire('k', ttl=3600).release()"
        )
    start(program, address).expect("free")


INTERRUPTED_SUBMISSION = """
import sys, time
import tenure
from tenure._runtime.inbox import inbox

def interrupt(frame, event, function):
    if event == "c_return" and function.__name__ == "submit_acquire":
        while not node.locks():
            time.sleep(0.01)
        inbox().flush(60)
        raise KeyboardInterrupt

node = tenure.Node()
sys.setprofile(interrupt)
try:
    node.election("k", ttl=3600).run(print)
except KeyboardInterrupt:
    while node.locks():
        time.sleep(0.01)
    print("free", flush=True)
"""


def test_lock_that_is_granted_before_its_submission_is_interrupted_is_released(start):
    start(INTERRUPTED_SUBMISSION).expect("free")
