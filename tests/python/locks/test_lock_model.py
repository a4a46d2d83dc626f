"""Model-based test of the lock table, through the Python API."""

from __future__ import annotations

import gc

import pytest
from hypothesis import HealthCheck, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, consumes, initialize, invariant, rule

import tenure
from sweep import SEED

pytestmark = pytest.mark.suite("variants")

KEYS = st.sampled_from(["a", "b", b"\xff\x00", "a/b"])
SESSIONS = st.integers(0, 2)


@pytest.fixture(autouse=True)
def frozen_heap():
    """Keeps the garbage collection after each example from scanning all of pytest's objects."""
    gc.freeze()
    yield
    gc.unfreeze()


@seed(SEED)
class Locks(RuleBasedStateMachine):
    """Exclusive and shared locks of three sessions on one node."""

    grants = Bundle("grants")

    @initialize()
    def open(self):
        self.node = tenure.Node()
        self.sessions = [self.node, self.node.session("s1"), self.node.session("s2")]
        self.held: dict[bytes, dict[int, tuple[str, int]]] = {}
        self.last_token = 0

    def key_bytes(self, key):
        return key.encode() if isinstance(key, str) else key

    def free_for(self, key, mode, session_index):
        holders = self.held.get(self.key_bytes(key), {}).values()
        if any(owner == session_index for _, owner in holders):
            return False
        return not holders or (mode == "shared" and all(m == "shared" for m, _ in holders))

    @rule(
        target=grants,
        key=KEYS,
        session_index=SESSIONS,
        mode=st.sampled_from(["exclusive", "shared"]),
    )
    def acquire(self, key, session_index, mode):
        free = self.free_for(key, mode, session_index)
        owned = [
            t
            for t, (_, owner) in self.held.get(self.key_bytes(key), {}).items()
            if owner == session_index
        ]
        if owned:
            return None
        grant = self.sessions[session_index].try_acquire(key, ttl=3600, mode=mode)
        assert (grant is not None) == free
        if grant is None:
            return None
        assert grant.token > self.last_token
        self.last_token = grant.token
        self.held.setdefault(self.key_bytes(key), {})[grant.token] = (mode, session_index)
        return grant

    @rule(keys=st.lists(KEYS, min_size=1, max_size=3, unique=True), session_index=SESSIONS)
    def acquire_all(self, keys, session_index):
        free = all(self.free_for(key, "exclusive", session_index) for key in keys)
        if any(
            owner == session_index
            for key in keys
            for _, owner in self.held.get(self.key_bytes(key), {}).values()
        ):
            return
        try:
            with self.sessions[session_index].acquire_all(keys, timeout=0) as grants:
                assert free
                tokens = [g.token for g in grants]
                assert tokens == sorted(set(tokens))
                assert tokens[0] > self.last_token
                self.last_token = tokens[-1]
        except tenure.LockTimeout:
            assert not free

    @rule(grant=consumes(grants))
    def release(self, grant):
        if grant is None:
            return
        current = grant.token in self.held.get(self.key_bytes(grant.key), {})
        if current:
            grant.release()
            del self.held[self.key_bytes(grant.key)][grant.token]
        else:
            with pytest.raises(tenure.NotHolderError):
                grant.release()
            grant._mark_released()

    @rule(key=KEYS)
    def force(self, key):
        assert self.node.force_release(key) == bool(self.held.pop(self.key_bytes(key), {}))

    @rule(session_index=SESSIONS)
    def release_all(self, session_index):
        owned = [
            (k, t)
            for k, holders in self.held.items()
            for t, (_, owner) in holders.items()
            if owner == session_index
        ]
        assert self.sessions[session_index].release_all() == len(owned)
        for key, token in owned:
            del self.held[key][token]

    @invariant()
    def table_matches_the_model(self):
        if not hasattr(self, "node"):
            return
        found = {info.key: {h.token: h.mode for h in info.holders} for info in self.node.locks()}
        expected = {
            key: {t: mode for t, (mode, _) in holders.items()}
            for key, holders in self.held.items()
            if holders
        }
        assert found == expected

    def teardown(self):
        if hasattr(self, "node"):
            self.node.close()


TestLocks = Locks.TestCase
TestLocks.settings = settings(
    max_examples=60, stateful_step_count=30, deadline=None, suppress_health_check=list(HealthCheck)
)
