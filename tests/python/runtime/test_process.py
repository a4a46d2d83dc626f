"""Process lifecycle: Ctrl-C, exit with pending work, fork and spawn."""

from __future__ import annotations

import contextlib
import signal
import subprocess
import sys
import threading

import pytest

from waiting import LIMIT

pytestmark = pytest.mark.suite("variants")

# A shell's background jobs inherit an ignored SIGINT, so restore the default handler.
PREFIX = """
import os, sys, threading, time, signal
signal.signal(signal.SIGINT, signal.default_int_handler)
import tenure
"""


@contextlib.contextmanager
def start(code):
    """Runs a program. A timer kills it, so that a reader of its output never hangs."""
    with subprocess.Popen(
        [sys.executable, "-c", PREFIX + code],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        watchdog = threading.Timer(2 * LIMIT, process.kill)
        watchdog.start()
        try:
            yield process
        finally:
            watchdog.cancel()
            process.kill()


INTERRUPTED = """
node = tenure.Node()
other = node.session("other")
held = other.acquire("k")
gate = node.gate("w", refresh_window=10); gate.heartbeat(1, ttl=60, nonce=gate.next_nonce())
permit = gate.enter()
is_calling = False
def announce():
    while not is_calling: time.sleep(0.001)
    while node.holder("k").waiters == 0 and WAITS: time.sleep(0.001)
    print("waiting", flush=True)
async def ticking(wait):
    # A signal that arrives just before the event loop sleeps is handled only when it next wakes.
    async def tick():
        while True: await asyncio.sleep(0.05)
    ticks = asyncio.ensure_future(tick())
    try:
        await wait
    finally:
        ticks.cancel()
# The thread stays referenced: Python discards a KeyboardInterrupt that arrives in its finalizer.
announcer = threading.Thread(target=announce)
announcer.start()
try:
    is_calling = True
    CALL
except KeyboardInterrupt:
    print("interrupted", flush=True)
while node.holder("k").waiters: time.sleep(0.001)
held.release()
assert list(node.locks()) == []
node.close()
print("done", flush=True)
"""


@pytest.mark.parametrize(
    "call",
    [
        "node.acquire('k')",
        "node.acquire('k', timeout=60)",
        "node.acquire_all(['k', 'l'])",
        "held.lost.wait()",
        "gate.drain(timeout=60)",
        "gate.grace(timeout=60)",
        (
            "import asyncio, tenure.aio\n    n = tenure.aio.Node(); n._opened = node; "
            "asyncio.run(ticking(n.acquire('k')))"
        ),
    ],
)
def test_ctrl_c_interrupts_a_wait(call):
    with start(
        INTERRUPTED.replace("CALL", call).replace("WAITS", str("acquire" in call))
    ) as process:
        assert process.stdout.readline() == "waiting\n"
        process.send_signal(signal.SIGINT)
        output = process.stdout.readline()
        last = process.stdout.readline()
        _, err = process.communicate()
    assert (output, last, process.returncode) == ("interrupted\n", "done\n", 0), err


UNREACHABLE_CLUSTER = """
with tenure.connect("127.0.0.1:1") as node:
    try:
        print("waiting", flush=True)
        node.wait_ready(timeout=3600)
    except KeyboardInterrupt:
        print("interrupted", flush=True)
"""


def test_ctrl_c_interrupts_wait_ready():
    with start(UNREACHABLE_CLUSTER) as process:
        assert process.stdout.readline() == "waiting\n"
        process.send_signal(signal.SIGINT)
        out, err = process.communicate()
    assert (out, process.returncode) == ("interrupted\n", 0), err


INTERRUPT_DURING_GRANT = """
class Service:
    node_id = "n"
    capabilities = tenure.plug.Capabilities(fencing=True)
    held = {}
    def try_acquire(self, key, ttl, timeout):
        token = self.held[key] = time.monotonic_ns()
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
        return token
    def release(self, key, token, timeout):
        return self.held.pop(key, None) == token
    def holder(self, key, timeout):
        return "n" if key in self.held else None

with tenure.Node(lock_service=Service()) as node:
    try:
        CALL
    except KeyboardInterrupt:
        while Service.held: time.sleep(0.001)
        print("released", flush=True)
"""


@pytest.mark.parametrize(
    "call",
    [
        "node.try_acquire('k', ttl=3600)",
        "node.acquire('k', ttl=3600)",
        "node.acquire_all(['k'], ttl=3600, timeout=60)",
    ],
)
def test_ctrl_c_that_races_with_a_grant_leaks_no_lock(call):
    """Ctrl-C arrives after the lock is granted but before the call returns.

    The TTL outlasts the test, so only a release can free the lock.
    """
    with start(INTERRUPT_DURING_GRANT.replace("CALL", call)) as process:
        out, err = process.communicate()
    assert (out, process.returncode) == ("released\n", 0), err


EXITS = {
    "a held lock": "n = tenure.Node(); g = n.acquire('k')",
    "a wait on a daemon thread": """
n = tenure.Node(); g = n.acquire('k')
def wait():
    try: n.acquire('k')
    except tenure.ClosedError: pass
threading.Thread(target=wait, daemon=True).start()
while n.holder('k').waiters == 0: time.sleep(0.001)
""",
    "an asyncio wait": """
import asyncio, tenure.aio
async def main():
    n = await tenure.aio.Node()
    g = await n.acquire('k')
    t = asyncio.create_task(n.acquire('k'))
    await asyncio.sleep(0.01)
asyncio.run(main())
""",
    "a reference cycle": """
class A: pass
a = A(); a.n = tenure.Node(); a.g = a.n.acquire('k'); a.me = a
a.g.lost.add_callback(lambda lost: a)
""",
    "sys.exit in a callback": """
n = tenure.Node(); n.on_event(lambda e: sys.exit(9)); g = n.acquire('k'); n.force_release('k')
""",
    "a node that closes itself in a callback": """
n = tenure.Node(); done = threading.Event()
n.on_event(lambda e: (n.close(), done.set()))
g = n.acquire('k'); n.force_release('k'); assert done.wait(60)
""",
    "an open gate": """
n = tenure.Node(gate_start_open=True, gate_refresh_window=10); gate = n.gate('w'); p = gate.enter()
""",
}


@pytest.mark.parametrize("scenario", EXITS)
def test_exit_with_work_pending_is_clean(program, scenario):
    result = program(PREFIX + EXITS[scenario] + "\nprint('end')")
    assert (result.returncode, result.stdout) == (0, "end\n"), result.stderr
    for word in ("Fatal", "panic", *(["Traceback"] if "sys.exit" not in scenario else [])):
        assert word not in result.stderr, result.stderr


SHUTDOWN = """
n = tenure.Node()
n.on_event(lambda e: time.sleep(0.0005))
def churn(name):
    s = n.session(name)
    while True:
        try:
            g = s.acquire(name)
            g.lost.add_callback(lambda lost: None)
            n.force_release(name)
        except tenure.Error:
            return
for name in 'ab':
    threading.Thread(target=churn, args=(name,), daemon=True).start()
time.sleep(float(sys.argv[1]))
sys.exit(7)
"""


@pytest.mark.parametrize(
    "n", [n if n % 4 == 0 else pytest.param(n, marks=pytest.mark.suite("slow")) for n in range(20)]
)
def test_exit_while_callbacks_fire(program, n):
    """``sys.exit()`` is called while events, completions and callbacks arrive."""
    result = program(PREFIX + SHUTDOWN, str(n * 0.004))
    assert result.returncode == 7, result.stderr
    assert "Fatal" not in result.stderr, result.stderr


def test_forked_child_cannot_use_inherited_handles_and_exits_cleanly(program):
    code = """
import warnings; warnings.simplefilter('ignore', DeprecationWarning)
import asyncio, gc, tenure.aio
node = tenure.Node(); grant = node.acquire('k'); gate = node.gate('w')
session = node.session('s'); context = node.lock('z')
grant.lost.add_callback(lambda lost: None)
pid = os.fork()
if pid == 0:
    rejected = 0
    for call in (lambda: node.try_acquire('x'), lambda: node.acquire('x'),
                 lambda: node.holder('k'), lambda: node.locks(), grant.release, grant.renew,
                 lambda: grant.remaining, context.__enter__, node.status,
                 lambda: session.acquire('x'), gate.drain,
                 lambda: gate.heartbeat(1, ttl=5, nonce=1),
                 lambda: node.session('t')):
        try: call()
        except tenure.ForkedError: rejected += 1
    assert rejected == 13, rejected
    assert grant.lost.is_set() and grant.lost.reason == 'forked'
    try: gate.enter()
    except tenure.ForkedError as e: pass
    else: raise SystemExit(2)
    assert not gate.check()
    node.close()
    del grant, gate, session, context, node, call; gc.collect()
    with tenure.Node() as own, own.lock('k') as g:
        assert g.token == 1
        events = []; own.on_event(events.append); own.force_release('k'); assert g.lost.wait(60)
        g._mark_released()
    async def main():
        async with tenure.aio.Node() as n:
            held = await n.acquire('k')
            t = asyncio.create_task(n.acquire('k')); await asyncio.sleep(0.01)
            await held.release(); await (await t).release()
    asyncio.run(main())
    sys.exit(5)
_, status = os.waitpid(pid, 0)
assert os.waitstatus_to_exitcode(status) == 5, status
assert node.holder('k').token == grant.token and grant.held
grant.release(); node.close(); print('end')
"""
    result = program(PREFIX + code)
    assert (result.returncode, result.stdout) == (0, "end\n"), result.stderr


CHILDREN = """
import multiprocessing, warnings
import tenure
node = grant = None

def child(queue):
    try:
        if node is not None:
            node.try_acquire('x')
        with tenure.Node() as own, own.lock('k') as g:
            queue.put(('own', g.token))
    except tenure.ForkedError as e:
        queue.put(('forked', e.code))

if __name__ == '__main__':
    warnings.simplefilter('ignore', DeprecationWarning)
    import sys
    context = multiprocessing.get_context(sys.argv[1])
    node = tenure.Node(); grant = node.acquire('k')
    queue = context.Queue()
    children = [context.Process(target=child, args=(queue,)) for _ in range(4)]
    for c in children: c.start()
    print(sorted(queue.get(timeout=60) for _ in children))
    for c in children: c.join(60)
    assert [c.exitcode for c in children] == [0] * 4, [c.exitcode for c in children]
    assert grant.held
    grant.release(); node.close()
"""


@pytest.mark.parametrize(
    ("method", "output"),
    [("fork", "('forked', 103)"), ("spawn", "('own', 1)"), ("forkserver", "('own', 1)")],
)
def test_multiprocessing(tmp_path, method, output):
    script = tmp_path / "children.py"
    script.write_text(CHILDREN)
    result = subprocess.run(
        [sys.executable, script, method],
        capture_output=True,
        text=True,
        timeout=4 * LIMIT,
        check=False,
    )
    assert (result.returncode, result.stdout) == (0, f"[{', '.join([output] * 4)}]\n"), (
        result.stderr
    )


SUBINTERPRETER = """
try: import _interpreters as interpreters
except ImportError: import _xxsubinterpreters as interpreters
from tenure import Node
other = interpreters.create()
run = getattr(interpreters, 'exec', None) or interpreters.run_string
program = (
    "try:\\n from tenure import Node\\n"
    "except ImportError: pass\\nelse: raise SystemError('imported')"
)
try: output = run(other, program)
except BaseException as e: output = e
assert output is None, output
with tenure.Node() as n, n.lock('k'): print('end')
"""


def test_import_in_a_subinterpreter_is_rejected(program):
    result = program(PREFIX + SUBINTERPRETER)
    assert (result.returncode, result.stdout) == (0, "end\n"), result.stderr


LOGGED = """
import logging
form = '%(levelname)s %(name)s %(message)s'
logging.basicConfig(level=sys.argv[1], stream=sys.stdout, format=form)
with tenure.Node() as n, n.gate('w') as gate:
    gate.heartbeat(1, ttl=60, nonce=gate.next_nonce())
    gate.observe(2, 'other')
"""


def test_log_records_reach_logging(program):
    verbose = program(PREFIX + LOGGED, "INFO")
    assert verbose.returncode == 0, verbose.stderr
    lines = verbose.stdout.splitlines()
    assert any(
        line.startswith("INFO tenure.") and "open with epoch 1" in line and "w" in line
        for line in lines
    ), lines
    assert any(line.startswith("WARNING tenure.") and "superseded" in line for line in lines), lines
    quiet = program(PREFIX + LOGGED, "ERROR")
    assert (quiet.returncode, quiet.stdout) == (0, "")
