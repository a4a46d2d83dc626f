"""Processes that fork their workers. ``test_web_recipes.py`` covers real servers."""

from __future__ import annotations

FORKED = """
import os, threading, warnings
import tenure
warnings.simplefilter("ignore", DeprecationWarning)

node = tenure.Node()
held = node.acquire("e")
def campaign():
    node.election("e").campaign()
threading.Thread(target=campaign, daemon=True).start()
while not node.holder("e").waiters:
    pass
child = os.fork()
if child == 0:
    try:
        node.acquire("x")
    except tenure.ForkedError:
        with tenure.Node() as own, own.lock("e"):
            print("a child has a node of its own", flush=True)
else:
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    print("end", flush=True)
"""


def test_campaigning_daemon_thread_exits_quietly(start):
    result = start(FORKED).wait()
    assert (result.code, result.out, result.err) == (0, "a child has a node of its own\nend\n", "")
