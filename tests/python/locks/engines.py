"""Drives the public lock API of each engine at random, and compares it with one reference model.

`make test-all PARTS=engines` runs fresh seeds on each. No step depends on the machine's speed: a
key must not become free before the time that its holder was promised. It has become free too late
if it waits for a TTL of ``LONG``, which outlasts the run.
"""

from __future__ import annotations

import contextlib
import random
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

import tenure
from cluster import Cluster
from etcdserver import EtcdServer
from lockmodel import SEMAPHORE_LIMIT, LockModel, Request
from minimumhold import ENDINGS, minimum_hold
from sweep import sweep
from waiting import LIMIT, wait_until

ENGINES = ("memory", "durable", "cluster", "etcd")
LONG = 3_000
"""Seconds that outlast a run."""
BULK_SIZES = (3, 600, 2_500, 4_500, 17_000)
"""Just above each batch: of a query, of releases, of a listing, and of a watch's first state."""
SETTINGS = {"session_ttl": LONG, "request_timeout": LIMIT, "gate_refresh_window": 10}


def outcome(call, *arguments, **options):
    """Returns the result of a call, or the name of its error."""
    try:
        return call(*arguments, **options)
    except tenure.Error as error:
        return type(error).__name__


def eventually(what, read, expected):
    found = []

    def agrees():
        found[:] = [read()]
        return found == [expected]

    try:
        wait_until(agrees, what)
    except AssertionError:
        raise AssertionError(f"{what}: {found[0]!r:.300}, not {expected!r:.300}") from None


@dataclass
class Service:
    """The processes that keep the locks of a cluster or of etcd."""

    setting: tuple[str, str]
    """The setting with which a node reaches them."""
    outage: Callable[[], contextlib.AbstractContextManager]
    directory: Path

    def open_node(self):
        node = tenure.Node(**dict([self.setting]), **SETTINGS)
        node.wait_ready(timeout=LIMIT)
        return node


class View:
    """The holders that a watch has reported."""

    def __init__(self, watch):
        self.watch, self._holders = watch, {}

    def read(self):
        while state := self.watch.next(timeout=0):
            self._holders.pop(state.key.decode(), None)
            if state.held:
                self._holders[state.key.decode()] = (state.token, state.metadata)
        return self._holders


class Round:
    """Three sessions and some gates that compete for three keys."""

    def __init__(self, rng, name, nodes, service, has_ledger, bulk_sizes):
        self.rng, self.name, self.nodes, self.service = rng, name, nodes, service
        # A lock service has only exclusive locks, and shows neither its queue nor its changes.
        self.has_ledger, self.bulk_sizes = has_ledger, bulk_sizes
        has_slots = nodes[0].status()["engine"] in {"durable", "client"}
        self.model = LockModel(has_slots=has_slots)
        self.node, self.gates, self.serial = nodes[0], [], 0
        self.keys = [f"{name}/key/{letter}" for letter in "abc"]
        self.sessions = [self.node, self.new_session(0), self.new_session(-1)]
        self.threads = ThreadPoolExecutor(64)
        self.view = View(self.node.watch_prefix(f"{name}/key/")) if has_ledger else None

    def new_name(self):
        self.serial += 1
        return f"{self.name}-{self.serial}"

    def new_session(self, node):
        return self.nodes[node].session(self.new_name(), ttl=LONG)

    def run(self, steps, has_slow_steps):
        weights = {
            self.try_acquire: 10,
            self.acquire_all: 3,
            self.wait: 8,
            self.cancel: 2,
            self.release: 14,
            self.renew: 4,
            self.annotate: 3,
            self.release_all: 3,
            self.force_release: 2,
            self.revoke: 2,
            self.close_session: 0.3,
            self.hold_gate: 2,
            self.end_gate: 2,
            self.expire: 0.3,
        }
        plan = self.rng.choices(list(weights), list(weights.values()), k=steps)
        for size in self.bulk_sizes:
            plan.insert(self.rng.randrange(steps), lambda size=size: self.bulk(size))
        slow = [self.shorten, *([self.outage, self.minimum_hold] if self.service else [])]
        for step in slow if has_slow_steps else []:
            plan.insert(self.rng.randrange(steps), step)
        for number, step in enumerate(plan):
            try:
                step()
                self.serve_waiters()
                self.compare()
            except BaseException:
                print(f"{self.name}: after", *(s.__name__ for s in plan[: number + 1][-12:]))
                raise

    def options(self, *, reentrant=False):
        rng = self.rng
        options = {"ttl": LONG, "renew": rng.choice(["auto", "manual"])}
        if self.has_ledger:
            options["mode"] = rng.choice(["exclusive", "exclusive", "shared", "semaphore"])
            options["metadata"] = rng.choice([b"", b"m", b"x" * 1_024])
            options["lock_delay"] = LONG if rng.random() < 0.03 else 0
        if options.get("mode") == "semaphore":
            options.update(units=rng.randint(1, 2), limit=SEMAPHORE_LIMIT)
        if reentrant and options.get("mode", "exclusive") == "exclusive":
            options["reentrant"] = rng.random() < 0.5
        return options

    def request(self, *, count=1, reentrant=False):
        keys, session = self.rng.sample(self.keys, count), self.rng.choice(self.sessions)
        return Request(session, keys, self.options(reentrant=reentrant))

    def some_grant(self):
        """Returns a holding and one of its grants, which may have ended."""
        holdings = self.model.holdings + self.model.ended[-2:]
        pairs = [(holding, grant) for holding in holdings for grant in holding.grants]
        return self.rng.choice(pairs) if pairs else (None, None)

    def is_held(self, holding):
        return holding in self.model.holdings and not holding.loss

    def granted(self, request, grants):
        for key, grant in zip(request.keys, grants, strict=True):
            assert grant.key == key
            self.model.grant(request, key, grant.token, grant)

    def serve_waiters(self):
        while request := self.model.next_served():
            if request.gate:
                wait_until(request.gate.check, "the gate opens")
                self.model.grant(request, request.keys[0], request.gate.require())
            else:
                self.granted(request, request.result.result(LIMIT))

    def compare(self):
        model = self.model
        for key in self.keys:
            eventually(f"state of {key}", lambda key=key: self.observed(key), self.expected(key))
        for holding in model.holdings + model.ended[-4:]:
            for grant in holding.grants:
                if self.is_held(holding):
                    assert grant.held
                    assert not grant.lost.is_set()
                else:
                    eventually(
                        "loss", lambda g=grant: (g.held, g.lost.reason), (False, holding.loss)
                    )
        for gate in self.gates:
            if any(holding.request.gate is gate for holding in model.holdings):
                # A gate is closed for as long as a stalled machine does not refresh it.
                wait_until(gate.check, "the gate is open")
            else:
                assert not gate.check()
        assert not any(r.result and r.result.done() for r in model.queue + model.unsent)
        if self.view:
            oldest = [holders[0] for holders in map(model.holders, self.keys) if holders]
            eventually("watch", self.view.read, {h.key: (h.token, h.metadata) for h in oldest})

    def observed(self, key):
        if not self.has_ledger:
            return [holder.token for holder in [self.node.holder(key)] if holder]
        found = self.node.contenders(key)
        holders = [(h.token, h.mode, h.units, h.metadata) for h in found.holders]
        return holders, [waiter.mode for waiter in found.waiters], found.delay > 0

    def expected(self, key):
        holders = self.model.holders(key)
        if not self.has_ledger:
            return [holding.token for holding in holders]
        holders = [(h.token, h.request.mode, h.request.units, h.metadata) for h in holders]
        return holders, [w.mode for w in self.model.waiters(key)], key in self.model.delayed

    def try_acquire(self):
        request = self.request(reentrant=True)
        (key,), session = request.keys, request.session
        for outer in self.model.holders(key):
            if outer.request.session is session and outer.request.options.get("reentrant"):
                outer.grants.append(session.try_acquire(key, **outer.request.options))
                assert outer.grants[-1].token == outer.token
                return

        def attempt():
            return session.try_acquire(key, **request.options)

        if not self.model.is_grantable(request):
            assert attempt() is None
        else:
            # A cancelled waiter leaves the queue of a lock service in the background.
            self.granted(request, [attempt() if self.has_ledger else wait_until(attempt)])

    def acquire_all(self):
        if not self.has_ledger:
            return
        request = self.request(count=self.rng.randint(1, 3))
        grants = outcome(request.session.acquire_all, request.keys, timeout=0, **request.options)
        if self.model.is_grantable(request):
            self.granted(request, grants)
        else:
            assert grants == "LockTimeout"

    def can_queue(self, request):
        """The order of two waiters is known only where the first can be seen in the queue."""
        has_unsent = any(other.keys == request.keys for other in self.model.unsent)
        if has_unsent and not self.model.has_slot_for(request):
            return False
        waiters = self.model.waiters(request.keys[0])
        return len(self.model.queue) < 32 if self.has_ledger else not waiters

    def wait(self):
        request = self.request(count=self.rng.choice([1, 1, 2, 3]) if self.has_ledger else 1)
        session, keys, options = request.session, request.keys, request.options
        if not self.can_queue(request):
            return
        if len(keys) > 1:
            request.result = self.threads.submit(outcome, session.acquire_all, keys, **options)
        else:
            lock = request.lock = session.lock(keys[0], **options)
            request.result = self.threads.submit(outcome, lambda: lock.acquire() and [lock.grant])
        self.model.wait(request)

    def cancel(self):
        if waiting := [r for r in self.model.queue + self.model.unsent if r.lock]:
            request = self.rng.choice(waiting)
            # A cancellation has no effect until the other thread has started its wait.
            wait_until(lambda: (request.lock.cancel(), request.result.done())[1])
            assert request.result.result() == "CancelledError"
            self.model.withdraw(request)

    def release(self):
        holding, grant = self.some_grant()
        if not holding:
            return
        holding.grants.remove(grant)
        if not self.is_held(holding):
            assert outcome(grant.release) in {"NotHolderError", "ClosedError"}
            return
        grant.release()
        assert outcome(grant.release) == "NotHolderError"
        if not holding.grants:
            self.model.end(holding)

    def renew(self):
        (holding, grant), ttl = self.some_grant(), self.rng.choice([LONG / 3, LONG / 2, LONG])
        if not holding:
            return
        remaining = outcome(grant.renew, ttl=ttl)
        if not self.is_held(holding):
            assert remaining in {"NotHolderError", "ExpiredError", "ClosedError"}
            return
        ttl = ttl if holding.request.options["renew"] == "manual" else LONG
        assert all(0.7 * ttl < left <= ttl for left in (remaining, grant.remaining))
        if self.has_ledger:
            holders = self.node.contenders(holding.key).holders
        else:
            holders = [self.node.holder(holding.key)]
        (seen,) = (holder.remaining for holder in holders if holder.token == holding.token)
        assert grant.remaining <= seen, "the holder counts on more than others see"
        assert seen <= ttl + 1, "others wait for longer than the holder has asked"

    def annotate(self):
        (holding, grant), metadata = self.some_grant(), self.rng.choice([b"", b"n", b"y" * 1_024])
        if not holding or not self.has_ledger:
            return
        if self.is_held(holding):
            grant.annotate(metadata)
            holding.metadata = metadata
        else:
            assert outcome(grant.annotate, metadata) in {"NotHolderError", "ClosedError"}

    def held_by(self, session):
        holdings = self.model.holdings
        return [h for h in holdings if h.request.session is session and not h.request.gate]

    def release_all(self):
        session = self.rng.choice(self.sessions)
        assert session.release_all() == len(self.held_by(session))
        for holding in self.held_by(session):
            self.model.end(holding)

    def revocable(self, key):
        """Returns the holders of a key, or nothing if one of them would have to confirm."""
        holders = self.model.holders(key)
        return holders if self.has_ledger and not any(h.request.gate for h in holders) else []

    def force_release(self):
        key, delay = self.rng.choice(self.keys), LONG if self.rng.random() < 0.03 else 0
        if holders := self.revocable(key):
            assert self.node.force_release(key, delay)
            for holding in holders:
                self.model.end(holding, "forced", delay=bool(delay))

    def revoke(self):
        if holders := self.revocable(self.rng.choice(self.keys)):
            holding = self.rng.choice(holders)
            assert self.node.revoke(holding.key, "why", 0.001, holding.token) == 1
            delay = bool(holding.request.options["lock_delay"])
            self.model.end(holding, "revoked", delay=delay)

    def close_session(self):
        index = self.rng.randint(1, 2)
        session, self.sessions[index] = self.sessions[index], self.new_session(1 - index)
        session.close()
        for request in [r for r in self.model.queue + self.model.unsent if r.session is session]:
            assert request.result.result(LIMIT) == "ClosedError"
            self.model.withdraw(request)
        # Another thread may still rely on these locks, so they are left to expire.
        for holding in self.held_by(session):
            holding.loss = "closed"

    def hold_gate(self):
        request = Request(self.node, [self.rng.choice(self.keys)], {})
        requests = self.model.queue + [holding.request for holding in self.model.holdings]
        if self.can_queue(request) and not any(r.gate and r.keys == request.keys for r in requests):
            request.gate = self.node.gate(self.new_name())
            request.gate.hold(request.keys[0], ttl=LONG)
            self.gates.append(request.gate)
            self.model.queue.append(request)

    def end_gate(self):
        if not self.gates:
            return
        gate = self.gates.pop(self.rng.randrange(len(self.gates)))
        self.rng.choice([gate.resign, gate.close])()
        assert outcome(gate.check) in {False, "ClosedError"}
        self.model.queue = [request for request in self.model.queue if request.gate is not gate]
        for holding in [h for h in self.model.holdings if h.request.gate is gate]:
            self.model.end(holding)

    def expire(self):
        """A successor gets a lock only after the time that its holder was promised."""
        key, (holder, rival) = self.new_name(), self.rng.sample(self.sessions, 2)
        grant = outcome(holder.try_acquire, key, ttl=0.3, renew="manual")
        if grant == "UnavailableError":
            return
        self.take_over(rival, key, grant.token, time.monotonic() + grant.remaining)
        assert outcome(grant.release) == "NotHolderError"

    def take_over(self, rival, key, token, promised):
        with rival.acquire(key, ttl=LONG, timeout=LIMIT) as successor:
            assert time.monotonic() >= promised, "the key was free too early"
            assert successor.token > token

    def shorten(self):
        """The last renewal decides when a key becomes free, even if its node has closed."""
        key, ttls = self.new_name(), self.rng.choice([[1], [LONG / 2, 1], [3, LONG, 1], [2, 3]])
        with self.service.open_node() if self.service else self.new_session(0) as holder:
            grant = holder.acquire(key, ttl=LONG, renew="manual")
            # A stall makes a short renewal time out, or come too late.
            if any(isinstance(outcome(grant.renew, ttl=ttl), str) for ttl in ttls):
                return
            promised = time.monotonic() + grant.remaining
        self.take_over(self.rng.choice(self.sessions), key, grant.token, promised)

    def minimum_hold(self):
        """A key is free when its hold ends, whatever has become of the holder's process."""
        key, rival = self.new_name(), self.rng.choice(self.sessions)
        hold = key, self.rng.choice([0.3, 1, 2.5]), self.rng.choice(ENDINGS)
        with minimum_hold(self.service.directory, self.service.setting, *hold) as (token, end):
            if self.rng.random() < 0.5:
                self.take_over(rival, key, token, end)
                return
            wait_until(lambda: self.node.holder(key) is None, f"the hold ends: {hold}")
            assert time.monotonic() >= end, "the key was free too early"
            grant = rival.try_acquire(key)
            assert grant is not None, "the key is still busy after its hold"
            grant.release()

    def outage(self):
        """What was released during an outage is free afterwards. Nothing else changes."""
        self.try_acquire()
        held = [h for h in self.model.holdings if self.is_held(h) and len(h.grants) == 1]
        released = self.rng.sample(held, self.rng.randint(min(len(held), 1), len(held)))
        with self.service.outage():
            releases = [self.threads.submit(outcome, h.grants.pop().release) for h in released]
            # A cluster's client waits for the members to return.
            wait(releases, timeout=0.5)
        for holding, release in zip(released, releases, strict=True):
            assert release.result(2 * LIMIT) in {None, "UnavailableError"}
            self.model.end(holding)
        for node in self.nodes:
            wait_until(lambda node=node: [node.holder(self.keys[0])], "the node has reconnected")

    def bulk(self, size):
        """Many locks end at once, while their session waits for the first of them."""
        prefix, session = self.new_name() + "/", self.new_session(0)
        keys = [f"{prefix}{number:05}" for number in range(size)]
        options = {"ttl": LONG, "renew": self.rng.choice(["auto", "manual"])}
        if self.has_ledger:
            parts = [keys[start : start + 250] for start in range(0, size, 250)]
            grants = [grant for part in parts for grant in session.acquire_all(part, **options)]
        else:
            grants = [session.try_acquire(key, **options) for key in keys]
        heir = self.threads.submit(session.acquire, keys[0], **options)
        if self.has_ledger:
            wait_until(lambda: self.node.contenders(keys[0]).waiters)
            listed = [
                (lock.key.decode(), lock.holders[0].token) for lock in self.node.locks(prefix)
            ]
            assert listed == [(grant.key, grant.token) for grant in grants]
            view = View(self.node.watch_prefix(prefix))
            eventually("watched locks", lambda: len(view.read()), size)
        # If a slow member makes the client resend, the count is unknown. The locks still end.
        allowed = {size, "UnavailableError"} if self.service else {size}
        assert outcome(session.release_all) in allowed
        heir = heir.result(LIMIT)
        assert self.sessions[2].try_acquire(keys[0]) is None, "a lock has two holders"
        assert heir.held
        assert not any(grant.held for grant in grants)
        if self.has_ledger:
            eventually("watched locks", view.read, {keys[0]: (heir.token, b"")})
            view.watch.close()
        heir.release()
        session.close()


@contextlib.contextmanager
def outage_of_cluster(cluster):
    for index in range(len(cluster)):
        cluster.kill(index)
    yield
    cluster.restart_all()


@contextlib.contextmanager
def opener(engine: str, directory: Path):
    """Yields a function that opens the nodes of one round, and their service if they have one."""
    if engine == "memory":
        yield (lambda: [tenure.Node(**SETTINGS)]), None
        return
    if engine == "durable":
        yield (lambda: [tenure.Node(data_dir=str(directory / "data"), **SETTINGS)]), None
        return
    with Cluster(directory) if engine == "cluster" else EtcdServer(directory) as servers:
        if engine == "cluster":
            setting = ("connect", ",".join(servers.addresses))
            service = Service(setting, lambda: outage_of_cluster(servers), directory)
        else:
            servers.start()
            service = Service(("etcd", servers.url), servers.outage, directory)
        yield (lambda: [service.open_node() for _ in range(2)]), service


def run(
    engine: str, seed: int, directory: Path, rounds: int, steps: int, bulk_sizes, slow_rounds: int
) -> None:
    """The last ``slow_rounds`` rounds also have one of each step that takes seconds."""
    rng, has_ledger = random.Random(seed), engine != "etcd"
    with opener(engine, directory) as (open_nodes, service):
        for number in range(rounds):
            with contextlib.ExitStack() as stack:
                nodes = [stack.enter_context(node) for node in open_nodes()]
                for node in nodes:
                    node.wait_ready(timeout=LIMIT)
                sizes = bulk_sizes[number::rounds]
                # The name keeps the round's grants alive until the nodes are closed.
                current = Round(rng, f"r{number}", nodes, service, has_ledger, sizes)
                current.run(steps, has_slow_steps=number >= rounds - slow_rounds)


if __name__ == "__main__":
    chosen = sys.argv.pop(1)
    if chosen not in ENGINES:
        sys.exit(f"the first argument must be one of {', '.join(ENGINES)}")
    # etcd takes a round trip for each lock.
    sizes = BULK_SIZES[:3] if chosen == "etcd" else BULK_SIZES
    sys.exit(sweep(lambda seed, path: run(chosen, seed, path, 10, 150, sizes, 10), __doc__, chosen))
