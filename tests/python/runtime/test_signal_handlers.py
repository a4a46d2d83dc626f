"""Signal handlers that raise an exception, for example to implement a timeout."""

from __future__ import annotations

import pytest

GEVENT = "from gevent import monkey; monkey.patch_all()"

ALARMS = """
import signal, sys, time, warnings
import tenure

class Late(Exception):
    pass

def tick(*_):
    global ticks
    ticks += 1
    if armed and ticks % 5 == 0:
        raise Late

warnings.simplefilter("ignore", ResourceWarning)
settings = {"session_ttl": 3600, "request_timeout": 600}
node = tenure.connect(sys.argv[1], **settings) if sys.argv[1] else tenure.Node()
node.wait_ready(timeout=60)
outer = node.acquire("outer", ttl=3600, reentrant=True)
ticks = late = 0
kept = []
armed = False
signal.signal(signal.SIGALRM, tick)
signal.setitimer(signal.ITIMER_REAL, 0.001, 0.001)
while late < 50:
    try:
        armed = True
        try:
            CALL
        finally:
            armed = False
    except Late as error:
        late += 1
        kept.append(error)  # As a program does that reports it later.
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
    "session": "with node.session('s', ttl=3600) as s: grant = s.acquire('k', ttl=3600)",
}
INTEGRATION_CALLS = {
    "memory": set(CALLS),
    "client": {"lock", "release", "session"},
    "gevent": {"lock", "run"},
}
"""The calls that ``make test`` covers in each environment. The others are in the slow suite."""


@pytest.mark.parametrize(
    ("where", "call"),
    [
        pytest.param(where, call, marks=() if call in calls else pytest.mark.suite("slow"))
        for where, calls in INTEGRATION_CALLS.items()
        for call in CALLS
    ],
)
def test_an_exception_of_a_handler_leaves_nothing_held(start, request, where, call):
    """Wherever the exception arrives, the lock is released, and so the next call gets it."""
    program, address = ALARMS.replace("CALL", CALLS[call]), ""
    if where == "client":
        address = request.getfixturevalue("service").address
    elif where == "gevent":
        pytest.importorskip("gevent")
        program = GEVENT + program
    start(program, address).expect("free")
