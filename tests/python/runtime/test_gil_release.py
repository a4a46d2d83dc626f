"""Every call that waits for another process or thread releases the GIL.

These tests disable preemptive thread switching with ``setswitchinterval``. Each call can return
only after another thread has run, and that thread can run only if the call releases the GIL.
"""

from __future__ import annotations

import inspect
import signal
import sys
import threading

import pytest

import tenure
from cluster import state_of
from waiting import LIMIT, scaled, wait_until

SETTINGS = {"request_timeout": scaled(30.0), "session_ttl": 600.0}


class Handles:
    """Objects whose methods are tested."""

    def __init__(self, node: tenure.Node) -> None:
        self.node = node
        self.session = node.session("other")
        self.grant = node.acquire("held", ttl=600)
        self.manual = node.acquire("manual", ttl=600, renew="manual")
        self.spare = node.acquire("spare", ttl=600)
        self.gate = node.gate("gate")
        self.orchestrator = node.orchestrator()
        self.orchestrator.schedule("s", "t", every=3600, scope="singleton")
        self.granter = node.granter("granter", ttl=600)


def change_catalog(handles: Handles) -> None:
    with (
        handles.node.catalog(kinds=["collection"], apply=lambda batch: None) as catalog,
        catalog.change() as change,
    ):
        change.create("collection", "orders", if_not_exists=True)


# Methods that may send a request. `test_every_public_method_is_classified` detects omissions.
REMOTE_CALLS = {
    "try_acquire": lambda h: h.node.try_acquire("a").release(),
    "acquire": lambda h: h.node.acquire("a").release(),
    "acquire_all": lambda h: h.node.acquire_all(["a", "b"]).release(),
    "lock": lambda h: h.node.lock("a").__enter__().release(),
    "holder": lambda h: h.node.holder("held"),
    "contenders": lambda h: h.node.contenders("held"),
    "locks": lambda h: h.node.locks(),
    "revoke": lambda h: h.session.revoke("nobody"),
    "force_release": lambda h: h.node.force_release("nobody"),
    "release_all": lambda h: h.session.release_all(),
    "session": lambda h: h.node.session("more").close(),
    "take_over": lambda h: (
        old := h.node.session("taken"),
        h.node.take_over("taken", old.secret).close(),
    ),
    "release": lambda h: h.node.release(h.spare.key),
    "issued_leases": lambda h: h.node.issued_leases(),
    "once": lambda h: h.node.once("job", 1),
    "job_ticks": lambda h: h.node.job_ticks(),
    "granter": lambda h: h.node.granter("another").resign(),
    "orchestrator": lambda h: h.node.orchestrator(drive=False).close(),
    "catalog": change_catalog,
    "members": lambda h: h.node.admin.members(),
    "join_token_create": lambda h: h.node.admin.join_token_create("new"),
    "acl": lambda h: h.node.admin.acl(),
    "set_acl": lambda h: h.node.admin.set_acl(""),
    "client_usage": lambda h: h.node.admin.client_usage(),
    "gossip_key": lambda h: h.node.admin.gossip_key("rotate"),
    "execute": lambda h: h.node.admin.execute("SHOW LOCKS"),
    "gate_leases": lambda h: h.node.admin.gate_leases(),
    "grant.renew": lambda h: h.manual.renew(ttl=600),
    "grant.annotate": lambda h: h.grant.annotate("m"),
    "granter.issued_lease": lambda h: h.granter.issued_lease("primary"),
    "granter.promote": lambda h: h.granter.promote("primary", "holder"),
    "orchestrator.schedule": lambda h: h.orchestrator.schedule(
        "s", "t", every=3600, scope="singleton"
    ),
    "orchestrator.get": lambda h: h.orchestrator.get("s"),
    "orchestrator.pause": lambda h: h.orchestrator.pause("s"),
    "orchestrator.health": lambda h: h.orchestrator.health(),
}
LOCAL_METHODS = {
    "watch",
    "watch_peers",
    "watch_prefix",
    "peers",
    "election",
    "gate",
    "replica",
    "shards",
    "holder_local",
    "inherited",
    "status",
    "on_event",
    "statements",
}
OTHER_BLOCKING_METHODS = {
    "wait_ready",
    "drain",
    "close",
    "transfer_leader",
    "finish_upgrade",
    "raise_limit",
    "remove_member",
    "ops",
}


def test_every_public_method_is_classified():
    """Every public method of a node is in one of the three lists."""
    methods = {
        name
        for cls in (tenure.Node, tenure.admin.Admin)
        for name, _ in inspect.getmembers(cls, inspect.isfunction)
        if not name.startswith("_")
    }
    assert (
        methods
        == {name for name in REMOTE_CALLS if "." not in name}
        | LOCAL_METHODS
        | OTHER_BLOCKING_METHODS
    )


@pytest.fixture
def no_switching():
    """Disables preemptive thread switching."""
    before = sys.getswitchinterval()
    sys.setswitchinterval(3600)
    yield
    sys.setswitchinterval(before)


def call_while_stopped(method, handles, member):
    """Calls a method while the member is stopped. Only another Python thread can resume it."""
    member.signal(signal.SIGSTOP)
    wait_until(lambda: state_of(member.process.pid) == "T", "the member is stopped")
    started = threading.Event()

    def resume_member():
        started.wait()
        member.signal(signal.SIGCONT)

    other = threading.Thread(target=resume_member)
    other.start()
    try:
        started.set()
        REMOTE_CALLS[method](handles)
    finally:
        member.signal(signal.SIGCONT)
        other.join()


def test_client_calls_release_the_gil(service, no_switching):
    with tenure.connect(service.address, **SETTINGS) as client:
        client.wait_ready(timeout=LIMIT)
        handles = Handles(client)
        for method in REMOTE_CALLS:
            call_while_stopped(method, handles, service.cluster[0])


class PythonLockService:
    """Lock service whose methods need the GIL, and so run only if the caller releases it."""

    node_id = "n"
    capabilities = tenure.plug.Capabilities(fencing=True, renew=True)

    def __init__(self):
        self.tokens = iter(range(1, 10**9))
        self.held = {}

    def try_acquire(self, key, ttl, timeout):
        return None if key in self.held else self.held.setdefault(key, next(self.tokens))

    def renew(self, key, token, ttl, timeout):
        return self.held.get(key) == token

    def release(self, key, token, timeout):
        return self.held.pop(key, None) == token

    def holder(self, key, timeout):
        return "n" if key in self.held else None


def test_calls_to_a_python_lock_service_release_the_gil(no_switching):
    with tenure.Node(lock_service=PythonLockService(), request_timeout=scaled(30.0)) as node:
        for method in ("try_acquire", "acquire", "lock", "holder"):
            REMOTE_CALLS[method](type("Handles", (), {"node": node}))
