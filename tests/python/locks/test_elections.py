"""``election.run``: leader-only work that stops on leadership loss, on request or on SIGTERM."""

from __future__ import annotations

import asyncio
import signal
import threading

import pytest

import tenure
import tenure.aio
from waiting import LIMIT, wait_until, wait_until_async

LEADER = """
import sys, tenure

def work(leadership):
    print("elected", leadership.token, flush=True)
    leadership.stop.wait()
    print("stopped", flush=True)

with tenure.connect(sys.argv[1], request_timeout=60) as node:
    node.election("e").run(work)
print("end", flush=True)
"""

AIO_LEADER = """
import asyncio, sys, tenure.aio

async def work(leadership):
    print("elected", leadership.token, flush=True)
    await leadership.stop.wait()
    print("stopped", flush=True)

async def main():
    async with tenure.aio.connect(sys.argv[1], request_timeout=60) as node:
        await node.election("e").run(work)

asyncio.run(main())
print("end", flush=True)
"""


@pytest.mark.parametrize(
    ("first", "second"), [(LEADER, AIO_LEADER), (AIO_LEADER, LEADER)], ids=["threads", "asyncio"]
)
def test_sigterm_makes_the_leader_resign(start, service, first, second):
    """SIGTERM stops the work, releases the leadership and lets the program exit.

    A waiting candidate also exits, without running its work.
    """
    leader = start(first, service.address)
    token = int(leader.line().removeprefix("elected "))
    with tenure.connect(service.address, request_timeout=LIMIT) as client:
        successor = start(second, service.address)
        wait_until(lambda: client.holder("e").waiters == 1, "one candidate is queued")
        third = start(first, service.address)
        wait_until(lambda: client.holder("e").waiters == 2, "two candidates are queued")
        leader.signal(signal.SIGTERM)
        result = leader.wait()
        assert (result.code, result.out, result.err) == (0, "stopped\nend\n", "")
        # The successor prints its token once its work has started.
        assert int(successor.line().removeprefix("elected ")) > token
        for program in (successor, third):
            program.signal(signal.SIGTERM)
        assert successor.wait().out == "stopped\nend\n"
        # The third candidate may have been elected after the successor exited.
        assert third.wait().out.splitlines()[-1] == "end"


SEVERAL = """
import asyncio, tenure.aio

async def work(leadership):
    print("elected", flush=True)
    await asyncio.sleep(3600)

async def main():
    async with tenure.aio.Node() as node:
        await asyncio.gather(*(node.election(name).run(work) for name in "ab"))

asyncio.run(main())
print("end", flush=True)
"""


def test_sigterm_stops_every_election_in_the_process(start):
    leader = start(SEVERAL)
    leader.expect("elected")
    leader.expect("elected")
    leader.signal(signal.SIGTERM)
    result = leader.wait()
    assert (result.code, result.out) == (0, "end\n"), result.err


SIGNAL_ON_ANOTHER_THREAD = """
import asyncio, signal, threading, tenure.aio

async def work(leadership):
    threading.Timer(0.3, signal.raise_signal, [signal.SIGTERM]).start()
    await asyncio.sleep(3600)

async def main():
    async with tenure.aio.Node() as node:
        await node.election("e").run(work)

asyncio.run(main())
"""


def test_sigterm_on_another_thread_stops_an_idle_event_loop(start):
    result = start(SIGNAL_ON_ANOTHER_THREAD).wait()
    assert result.code == 0, result.err


HANDLER_REINSTALLED = """
import signal, tenure

saved = []
with tenure.Node() as node:
    node.election("e").run(lambda leadership: saved.append(signal.getsignal(signal.SIGTERM)))
signal.signal(signal.SIGTERM, saved[0])
signal.raise_signal(signal.SIGTERM)
"""


def test_sigterm_terminates_the_process_if_the_handler_outlives_the_election(start):
    assert start(HANDLER_REINSTALLED).wait().code == -signal.SIGTERM


POOL = """
import asyncio, itertools, multiprocessing, signal, warnings
import tenure, tenure.aio
warnings.simplefilter("ignore", DeprecationWarning)

fork = multiprocessing.get_context("fork")

def run_child(started):
    started.set()
    # A Python signal handler would not run during this native call.
    sum(itertools.repeat(0))

def terminate_child(wait):
    started = fork.Event()
    child = fork.Process(target=run_child, args=(started,))
    child.start()
    if wait:
        started.wait()
    child.terminate()
    child.join()
    return child.exitcode

def work(leadership):
    codes = {terminate_child(wait) for wait in (True, False) * 10}
    is_blocked = signal.SIGTERM in signal.pthread_sigmask(signal.SIG_BLOCK, [])
    print("child", codes == {-signal.SIGTERM} and not is_blocked, flush=True)

async def aio_work(leadership):
    work(leadership)
    # Give the loop time to handle the child's signal, if it was misdelivered here.
    for _ in range(10):
        await asyncio.sleep(0)
    print("done", flush=True)

async def main():
    async with tenure.aio.Node() as node:
        await node.election("e").run(aio_work)

with tenure.Node() as node:
    node.election("e").run(work)
asyncio.run(main())
"""


def test_leader_can_terminate_its_forked_children(start):
    """SIGTERM terminates a forked child, even right after the fork or during a native call."""
    result = start(POOL).wait()
    assert (result.code, result.out) == (0, "child True\nchild True\ndone\n"), result.err


def test_leader_campaigns_again_after_losing_leadership(node):
    """A loss stops the work, which then restarts with a higher token."""
    terms, stop = [], threading.Event()

    def work(leadership):
        terms.append(leadership.token)
        assert leadership.stop.wait(LIMIT)
        # Act as a leader that has not noticed the loss.
        leadership.proclaim("late")

    leader = threading.Thread(target=node.election("e").run, args=(work, stop))
    leader.start()
    for count in (1, 2):
        wait_until(lambda count=count: len(terms) == count, "the candidate is elected")
        node.force_release("e")
    wait_until(lambda: len(terms) == 3, "the candidate is re-elected")
    stop.set()
    leader.join(LIMIT)
    assert not leader.is_alive()
    assert terms == sorted(set(terms))
    assert node.holder("e") is None


def in_threads(session, work):
    session.election("e").run(work)


def in_asyncio(session, work):
    async def async_work(leadership):
        work(leadership)

    asyncio.run(tenure.aio.Session(session).election("e").run(async_work))


@pytest.mark.parametrize("run", [in_threads, in_asyncio])
@pytest.mark.suite("integration")
def test_candidate_campaigns_again_after_its_session_is_lost(node, run):
    """In production, a paused machine or a network partition causes this."""
    terms, session = [], node.session("standby")
    held = node.acquire("e")
    candidate = threading.Thread(
        target=run, args=(session, lambda leadership: terms.append(leadership.token))
    )
    candidate.start()
    wait_until(lambda: node.holder("e").waiters, "the candidate is queued")
    before = session.id
    node.take_over("another", session.secret, keep=False)
    wait_until(
        lambda: [w for w in node.contenders("e").waiters if w.session != before],
        "the candidate is queued again",
    )
    held.release()
    candidate.join(LIMIT)
    assert len(terms) == 1


def test_run_exits_when_the_work_returns_or_raises(node):
    done = []
    node.election("e").run(done.append)
    assert len(done) == 1
    with pytest.raises(ZeroDivisionError):
        node.election("e").run(lambda leadership: 1 / 0)
    assert node.holder("e") is None
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL


def test_candidate_returns_when_its_node_is_closed():
    calls = []
    with tenure.Node() as node, node.session("other") as other:
        held = other.acquire("e")
        candidate = threading.Thread(
            target=lambda: (node.election("e").run(calls.append), calls.append("returned"))
        )
        candidate.start()
        wait_until(lambda: node.holder("e").waiters, "the candidate is queued")
        node.close()
        candidate.join(LIMIT)
        assert held.lost
    assert calls == ["returned"]


def test_leader_returns_when_its_node_is_closed():
    """``run`` returns normally even though the work fails by using the closed node."""
    started, returned = threading.Event(), []

    def work(leadership):
        started.set()
        assert leadership.stop.wait(LIMIT)
        leadership.proclaim("late")

    with tenure.Node() as node:
        leader = threading.Thread(
            target=lambda: (node.election("e").run(work), returned.append(True))
        )
        leader.start()
        assert started.wait(LIMIT)
    leader.join(LIMIT)
    assert returned


def test_aio_work_restarts_after_a_loss_and_stops_on_request():
    """A loss cancels the work, which then restarts.

    ``run`` exits when ``stop`` is set or when its task is cancelled.
    """

    async def main():
        async with tenure.aio.Node() as node:
            terms, stopped, stop = [], [], asyncio.Event()

            async def work(leadership):
                terms.append(leadership.token)
                try:
                    # Only a loss cancels the work at once.
                    await (leadership.stop.wait() if len(terms) > 1 else asyncio.sleep(3600))
                finally:
                    stopped.append(leadership.token)

            async def wait_for_term(count):
                await wait_until_async(lambda: len(terms) >= count)

            election = node.election("e")
            leading = asyncio.create_task(election.run(work, stop))
            await wait_for_term(1)
            await node.force_release("e")
            await wait_for_term(2)
            stop.set()
            await asyncio.wait_for(leading, LIMIT)
            assert await node.holder("e") is None
            leading = asyncio.create_task(election.run(work))
            await wait_for_term(3)
            leading.cancel()
            with pytest.raises(asyncio.CancelledError):
                await leading
            assert await node.holder("e") is None
            assert stopped == terms == sorted(set(terms))

            async def fail(_):
                raise ZeroDivisionError

            with pytest.raises(ZeroDivisionError):
                await election.run(fail)

            await election.run(lambda _: asyncio.sleep(0))

    asyncio.run(main())


def test_aio_exception_raised_during_cancellation_propagates():

    async def main():
        async with tenure.aio.Node() as node:
            stop = asyncio.Event()

            async def work(_):
                stop.set()
                try:
                    await asyncio.sleep(3600)
                finally:
                    raise ZeroDivisionError

            with pytest.raises(ZeroDivisionError):
                await asyncio.wait_for(node.election("e").run(work, stop), LIMIT)

    asyncio.run(main())
