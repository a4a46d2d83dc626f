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
    print("leads", leadership.token, flush=True)
    leadership.stop.wait()
    print("stops", flush=True)

with tenure.connect(sys.argv[1], request_timeout=60) as node:
    node.election("e").run(work)
print("end", flush=True)
"""

AIO_LEADER = """
import asyncio, sys, tenure.aio

async def work(leadership):
    print("leads", leadership.token, flush=True)
    try:
        await asyncio.sleep(3600)
    finally:
        print("stops", flush=True)

async def main():
    async with tenure.aio.connect(sys.argv[1], request_timeout=60) as node:
        await node.election("e").run(work)

asyncio.run(main())
print("end", flush=True)
"""


@pytest.mark.parametrize(
    ("first", "second"), [(LEADER, AIO_LEADER), (AIO_LEADER, LEADER)], ids=["threads", "asyncio"]
)
def test_a_leader_that_is_told_to_end_makes_place(start, service, first, second):
    """SIGTERM ends the work, gives the office up and lets the program end.

    A waiting candidate also exits, without running its work.
    """
    leader = start(first, service.address)
    token = int(leader.line().removeprefix("leads "))
    with tenure.connect(service.address, request_timeout=LIMIT) as client:
        heir = start(second, service.address)
        wait_until(lambda: client.holder("e").waiters == 1, "one stands")
        third = start(first, service.address)
        wait_until(lambda: client.holder("e").waiters == 2, "two stand")
        leader.signal(signal.SIGTERM)
        ended = leader.end()
        assert (ended.code, ended.out, ended.err) == (0, "stops\nend\n", "")
        # The work of the heir has begun once it prints.
        assert int(heir.line().removeprefix("leads ")) > token
        for program in (heir, third):
            program.signal(signal.SIGTERM)
        assert heir.end().out == "stops\nend\n"
        # The third may have led after the heir had ended.
        assert third.end().out.splitlines()[-1] == "end"


SEVERAL = """
import asyncio, tenure.aio

async def work(leadership):
    print("leads", flush=True)
    await asyncio.sleep(3600)

async def main():
    async with tenure.aio.Node() as node:
        await asyncio.gather(*(node.election(name).run(work) for name in "ab"))

asyncio.run(main())
print("end", flush=True)
"""


def test_a_program_that_leads_in_several_elections_ends(start):
    """SIGTERM ends the work of all elections in which a program leads."""
    leader = start(SEVERAL)
    leader.expect("leads")
    leader.expect("leads")
    leader.signal(signal.SIGTERM)
    ended = leader.end()
    assert (ended.code, ended.out) == (0, "end\n"), ended.err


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
    ended = start(SIGNAL_ON_ANOTHER_THREAD).end()
    assert ended.code == 0, ended.err


POOL = """
import asyncio, multiprocessing, signal, time, warnings
import tenure, tenure.aio
warnings.simplefilter("ignore", DeprecationWarning)

fork = multiprocessing.get_context("fork")

def help(begun):
    begun.set()
    time.sleep(3600)

def work(leadership):
    begun = fork.Event()
    helper = fork.Process(target=help, args=(begun,))
    helper.start()
    begun.wait()
    helper.terminate()
    helper.join()
    print("helper", helper.exitcode == -signal.SIGTERM, flush=True)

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


def test_a_leader_may_end_its_helpers(start):
    """A leader can terminate its forked helpers with SIGTERM.

    They must not keep the leader's signal handler.
    """
    ended = start(POOL).end()
    assert (ended.code, ended.out) == (0, "helper True\nhelper True\ndone\n"), ended.err


def test_a_leader_that_loses_its_office_stands_again(node):
    """After a loss the work is told to stop, and begins again under a larger token."""
    terms, stop = [], threading.Event()

    def work(leadership):
        terms.append(leadership.token)
        assert leadership.stop.wait(LIMIT)
        # Act as a leader that has not noticed the loss.
        leadership.proclaim("late")

    leader = threading.Thread(target=node.election("e").run, args=(work, stop))
    leader.start()
    for count in (1, 2):
        wait_until(lambda count=count: len(terms) == count, "it leads")
        node.force_release("e")
    wait_until(lambda: len(terms) == 3, "it leads again")
    stop.set()
    leader.join(LIMIT)
    assert not leader.is_alive()
    assert terms == sorted(set(terms))
    assert node.holder("e") is None


def in_threads(session, work):
    session.election("e").run(work)


def in_asyncio(session, work):
    async def do(leadership):
        work(leadership)

    asyncio.run(tenure.aio.Session(session).election("e").run(do))


@pytest.mark.parametrize("run", [in_threads, in_asyncio])
@pytest.mark.suite("integration")
def test_a_candidate_whose_session_ends_stands_again(node, run):
    """A candidate whose session has ended campaigns again.

    This happens after a machine was stopped or its network was cut.
    """
    terms, session = [], node.session("standby")
    held = node.acquire("e")
    candidate = threading.Thread(
        target=run, args=(session, lambda leadership: terms.append(leadership.token))
    )
    candidate.start()
    wait_until(lambda: node.holder("e").waiters, "it stands")
    before = session.id
    node.take_over("another", session.secret, keep=False)
    wait_until(
        lambda: [w for w in node.contenders("e").waiters if w.session != before], "it stands again"
    )
    held.release()
    candidate.join(LIMIT)
    assert len(terms) == 1


def test_work_that_fails_or_is_done_ends_the_run(node):
    """``run`` ends when the work returns or raises while in office."""
    done = []
    node.election("e").run(done.append)
    assert len(done) == 1
    with pytest.raises(ZeroDivisionError):
        node.election("e").run(lambda leadership: 1 / 0)
    assert node.holder("e") is None
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL


def test_a_candidate_ends_with_its_node():
    """``run`` returns without an exception when the node of a candidate is closed."""
    failed = []
    with tenure.Node() as node, node.session("other") as other:
        held = other.acquire("e")
        candidate = threading.Thread(
            target=lambda: (node.election("e").run(failed.append), failed.append("ended"))
        )
        candidate.start()
        wait_until(lambda: node.holder("e").waiters, "it stands")
        node.close()
        candidate.join(LIMIT)
        assert held.lost
    assert failed == ["ended"]


def test_a_leader_ends_with_its_node():
    """``run`` returns without an exception when the node of a leader is closed.

    The work uses the closed node before it looks at ``stop``.
    """
    begun, ended = threading.Event(), []

    def work(leadership):
        begun.set()
        assert leadership.stop.wait(LIMIT)
        leadership.proclaim("late")

    with tenure.Node() as node:
        leader = threading.Thread(target=lambda: (node.election("e").run(work), ended.append(True)))
        leader.start()
        assert begun.wait(LIMIT)
    leader.join(LIMIT)
    assert ended


def test_aio_leaders():
    """With asyncio a loss cancels the work, which then begins again.

    ``run`` exits when ``stop`` is set or when its task is cancelled.
    """

    async def main():
        async with tenure.aio.Node() as node:
            terms, stopped, stop = [], [], asyncio.Event()

            async def work(leadership):
                terms.append(leadership.token)
                try:
                    await asyncio.sleep(3600)
                except asyncio.CancelledError:
                    stopped.append(leadership.token)
                    raise

            async def leads(count):
                await wait_until_async(lambda: len(terms) >= count)

            election = node.election("e")
            leading = asyncio.create_task(election.run(work, stop))
            await leads(1)
            await node.force_release("e")
            await leads(2)
            stop.set()
            await asyncio.wait_for(leading, LIMIT)
            assert await node.holder("e") is None
            leading = asyncio.create_task(election.run(work))
            await leads(3)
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


def test_aio_work_that_fails_when_it_is_told_to_stop_has_failed():
    """Work that raises an exception when it is cancelled has failed."""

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
