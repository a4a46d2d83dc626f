"""Whatever a client makes a member keep is charged to the client's name, until it is gone.

``src/ledger/acl/tests/charges.rs`` has the quotas of the components' remaining tables.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import re
import resource
import socket
import struct
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
import rawwire as wire
from rawwire import number, option, sequence, text

import tenure
from certs import TlsCluster
from cluster import LONG_TTL, PATIENT
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

ACL = """\
admin   *  read lock schedule ddl admin
former  *  admin
greedy  *  lock schedule ddl
greedy  quota 1%
"""
LIMITS = {"max_locks": 200_000, "max_sessions": 10_000, "max_connections": 10_000}
GROWTH_MAX = 64 << 20
"""Less than docs/reference/limits.md allows the client, with these limits and this quota."""
DAY_MS = 86_400_000
RPC = 10
"""The kind of the envelope around a call to a member's node."""
_serial = itertools.count(1)


def memory(cluster: TlsCluster, field: str) -> int:
    status = Path(f"/proc/{cluster[0].process.pid}/status").read_text()
    return int(re.findall(rf"{field}:\s+(\d+)", status)[0]) << 10


def cap_memory(cluster: TlsCluster) -> None:
    """Makes the member abort if it allocates far more than the bound, used or not."""
    limit = memory(cluster, "VmData") + 4 * GROWTH_MAX
    resource.prlimit(cluster[0].process.pid, resource.RLIMIT_DATA, (limit, limit))


def connect(cluster: TlsCluster, name: str) -> tenure.Node:
    client = tenure.connect(cluster.addresses, node_id=name, **PATIENT, **cluster.ca.client(name))
    client.wait_ready(timeout=LIMIT)
    return client


def frame(request_id: int, payload: bytes) -> bytes:
    prelude = struct.pack("<QHH", request_id, wire.CALL, 0)
    return wire.seal(wire.REQUEST, prelude + wire.seal(wire.CLIENT, payload))


def take_over(old: int, new: int) -> bytes:
    return number(13) + number(old) + number(new) + text("greedy") + number(DAY_MS) + bytes(2)


def acquire_all(
    keys: list[str], ttl_ms: int = DAY_MS, delay_ms: int = 0, metadata: bytes = b""
) -> bytes:
    spec = number(0) + number(ttl_ms) + number(1) + number(delay_ms) + text(metadata)
    return number(4) + sequence([text(key) for key in keys]) + spec + option(None) + number(1)


def new_keys(count: int, length: int = 0) -> list[str]:
    return [f"{next(_serial):x<{length}}" for _ in range(count)]


class Greedy(contextlib.ExitStack):
    """The connections of the client ``greedy``. They close with the stack."""

    def __init__(self, cluster: TlsCluster) -> None:
        super().__init__()
        self.cluster, self.files = cluster, cluster.ca.client("greedy")

    def raw(self, member: int = 0) -> wire.RawConnection:
        address = self.cluster[member].address
        return self.enter_context(wire.RawConnection(address, "greedy", files=self.files))

    def library(self) -> tenure.Node:
        return self.enter_context(connect(self.cluster, "greedy"))

    def session(self, member: int = 0) -> Callable[[bytes], bytes]:
        """Opens a session, and returns a function that runs an operation in it."""
        raw, secret = self.raw(member), next(_serial)
        opening = wire.request(0, wire.open_session(secret, "greedy", DAY_MS))
        reader = wire.Reader(raw.call(wire.run_request(opening)))
        if reader.take(1) == b"\1":
            reader.text()
        assert reader.take(3) == b"\1\0\0"
        session = reader.number()
        return lambda op: raw.call(wire.run_request(wire.request(session, op)))

    def stalled(self) -> wire.RawConnection:
        """Returns a connection whose responses are stuck, and whose sends give up soon."""
        raw = self.raw()
        raw.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        for _ in range(12):
            raw.send(wire.chunked_locks_request("page/"))
        raw.socket.settimeout(0.5)
        return raw


def count_until(refusal: str, offer: Callable[[], bytes], most: int) -> int:
    """Returns how many offers succeed before the quota refuses one."""
    for count in range(most):
        try:
            response = offer()
        except (wire.Rejected, tenure.errors.LimitError) as error:
            response = str(error).encode()
        if re.search(f"{refusal}.*client greedy|client greedy.*{refusal}".encode(), response):
            return count
    pytest.fail(f"the quota of {refusal} has allowed {most} requests")


def sessions(greedy: Greedy) -> int:
    """Each operation alone seems to need no new session."""
    raw, secret = greedy.raw(), next(_serial)
    reopen = wire.request(0, wire.open_session(secret, "greedy", DAY_MS))
    raw.call(wire.run_request(reopen))

    def offer() -> bytes:
        takeover = wire.request(0, take_over(secret, next(_serial)))
        return raw.call(wire.run_request(takeover, reopen))

    return count_until("max_sessions", offer, 150)


def locks(greedy: Greedy) -> int:
    run = greedy.session()
    return count_until("max_locks", lambda: run(acquire_all(new_keys(250))), 10)


def long_keys(greedy: Greedy) -> int:
    run = greedy.session()
    return count_until("bytes in locks", lambda: run(acquire_all(new_keys(50, 1_000))), 10)


def metadata(greedy: Greedy) -> int:
    run, data = greedy.session(), bytes(1_024)
    return count_until("bytes in locks", lambda: run(acquire_all(new_keys(100), metadata=data)), 10)


def lock_delays(greedy: Greedy) -> int:
    run, observer = greedy.session(), greedy.cluster[0]

    def offer() -> bytes:
        keys = new_keys(250)
        response = run(acquire_all(keys, ttl_ms=100, delay_ms=DAY_MS))
        wait_until(lambda: observer.holder(keys[-1]) is None, "the locks expire")
        return response

    return count_until("max_locks", offer, 10)


def checkpoints(greedy: Greedy) -> int:
    orchestrator, saved = greedy.library().orchestrator(), list[bool]()

    @orchestrator.task("save")
    def save(task: tenure.orchestrator.Task) -> None:
        try:
            task.save_checkpoint(bytes(65_536))
            saved.append(True)
        except tenure.errors.LimitError:
            saved.append(False)

    tasks = [{"kind": "save", "name": str(n), "after": [str(n - 1)][:n]} for n in range(32)]
    orchestrator.schedule("job", tasks)
    orchestrator.run_now("job")
    wait_until(lambda: len(saved) == len(tasks), "every task has run")
    assert not all(saved), "the checkpoints have no quota"
    return sum(saved)


def catalog_objects(greedy: Greedy) -> int:
    admin = greedy.library().admin

    def offer() -> bytes:
        admin.execute(f"CREATE collection c{next(_serial)} AS '{'x' * 65_000}'")
        return b""

    return count_until("bytes in the catalog", offer, 50)


def listings(greedy: Greedy) -> int:
    """Each listing is followed by an empty one, from a draining worker, which is never asked."""
    orchestrator = greedy.library().orchestrator()
    other, asked = greedy.session(), greedy.session()
    targets = {"target": new_keys(800, 128)}

    def op(index: int, *fields: object) -> bytes:
        return wire.component_op(1, wire.variant(index, *fields))

    for run, is_draining in ((other, True), (asked, False)):
        run(op(2, [["list"], {}, 1, 1, is_draining, False, False], int(time.time() * 1_000)))

    def offer() -> bytes:
        name = f"s{next(_serial)}"
        orchestrator.schedule(name, [{"kind": "list"}], scope="each_target")
        asked(op(18, name))
        response = asked(op(19, name, targets))
        other(op(19, name, {}))
        return response

    return count_until("bytes in schedules", offer, 16)


def connections(greedy: Greedy) -> int:
    opened = list[wire.RawConnection]()

    def offer() -> bytes:
        # The member closes a connection that has been silent for some seconds.
        for raw in opened:
            raw.socket.sendall(wire.seal(wire.PING, bytes(12)))
        opened.append(greedy.raw())
        return b""

    return count_until("connections", offer, 150)


def watches(greedy: Greedy) -> int:
    """No connection reaches its own limit."""
    turns = itertools.cycle([greedy.raw() for _ in range(4)])

    def offer() -> bytes:
        return next(turns).call(number(3) + number(0) + text(new_keys(1, 1_000)[0]))

    return count_until("bytes in watches", offer, 1_000)


def unsent_changes(greedy: Greedy) -> int:
    """Each change is queued for 200 nested prefixes, whose watcher reads nothing."""
    watcher, run, stem = greedy.raw(), greedy.session(), "x" * 200
    for length in range(1, len(stem) + 1):
        watcher.call(number(3) + number(1) + text(stem[:length]))
    for _ in range(5):
        keys = [stem + key for key in new_keys(200)]
        run(acquire_all(keys, metadata=bytes(1_024)))
        run(number(5) + sequence([text(key) for key in keys]) + number(1))
    return 1


def unread_requests(greedy: Greedy) -> int:
    query = number(2) + number(3) + text(bytes(100_000))
    frames = [frame(100 + n, query) for n in range(40)]
    for raw in [greedy.stalled() for _ in range(24)]:
        with contextlib.suppress(OSError):
            raw.socket.sendall(b"".join(frames))
    return 1


def small_requests(greedy: Greedy) -> int:
    frames = b"".join(frame(100 + n, number(2) + number(1)) for n in range(4_000))
    for raw in [greedy.stalled() for _ in range(24)]:
        with contextlib.suppress(OSError):
            raw.socket.sendall(frames)
    return 1


def parts_of_frames(greedy: Greedy) -> int:
    """One byte follows a large request, whose buffer that byte must not keep."""
    data = frame(1, number(2) + number(3) + text(bytes(1_000_000))) + b"T"
    for _ in range(80):
        raw = greedy.raw()
        raw.socket.sendall(data)
        raw.read()
    return 1


def decoded_calls(greedy: Greedy) -> int:
    """A client without permissions sends lists of empty strings, which grow 24-fold in memory."""
    kinds = b"\x9a" + struct.pack(">I", 400_000) + b"\x60" * 400_000
    catalog_open = number(15) + number(1) + text(b"\x82\x07\x81\x82\x00\x85\x01" + kinds)
    call = wire.seal(RPC, number(1) + wire.request(0, catalog_open) + number(1))
    data = frame(1, number(2) + number(3) + text(call))
    address, files = greedy.cluster[0].address, greedy.cluster.ca.client("nobody")
    raws = [wire.RawConnection(address, "nobody", files=files) for _ in range(12)]
    for part in (data[:-1], data[-1:]):
        for raw in raws:
            raw.socket.sendall(part)
    for raw in raws:
        with raw, contextlib.suppress(wire.Rejected, OSError):
            raw.read()
    return 1


@dataclass(frozen=True)
class Row:
    fill: Callable[[Greedy], int]
    """Takes as much as the member allows, and returns how much that was."""
    outlives_sessions: bool = False
    """Whether the charge stays, even through a restart, after the client has gone."""


ROWS = [
    Row(sessions),
    Row(locks),
    Row(long_keys),
    Row(metadata),
    Row(lock_delays, outlives_sessions=True),
    Row(checkpoints),
    Row(catalog_objects, outlives_sessions=True),
    Row(listings, outlives_sessions=True),
    Row(connections),
    Row(watches),
    Row(unsent_changes),
    Row(unread_requests),
    Row(small_requests),
    Row(parts_of_frames),
    Row(decoded_calls),
]


@contextlib.contextmanager
def guarded(root: Path, count: int = 1, net_bytes: int = 8 << 20) -> Iterator[TlsCluster]:
    with TlsCluster(
        root, count, net_bytes=net_bytes, snapshot_bytes=65_536, **LIMITS, **PATIENT
    ) as cluster:
        # Issuing a certificate is slow.
        cluster.ca.client = functools.cache(cluster.ca.client)  # type: ignore[method-assign]
        cluster[0].admin.set_acl(ACL)
        yield cluster


def hold_a_page(admin: tenure.Node) -> list[tenure.Grant]:
    """Takes locks whose listing is a large response."""
    parts = [[f"page/{n}/{k}" for k in range(200)] for n in range(4)]
    held = (admin.acquire_all(keys, ttl=LONG_TTL, metadata=bytes(1_000)) for keys in parts)
    return [grant for grants in held for grant in grants]


@pytest.mark.suite("slow")
@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.fill.__name__)
def test_client_fills_only_its_own_account(tmp_path: Path, row: Row) -> None:
    with guarded(tmp_path) as cluster, connect(cluster, "admin") as admin:
        admin.orchestrator().task("drive")(lambda _: None)
        page = hold_a_page(admin)
        cap_memory(cluster)
        before = memory(cluster, "VmHWM")
        with Greedy(cluster) as greedy:
            amount = row.fill(greedy)
            assert amount > 0
            admin.acquire("other", timeout=LIMIT).release()
            assert memory(cluster, "VmHWM") - before < GROWTH_MAX

        def refill() -> int:
            files = cluster.ca.client("admin")
            with wire.RawConnection(cluster[0].address, "admin", files=files) as raw:
                end_sessions = number(18) + text("greedy") + number(0)
                raw.call(wire.run_request(wire.request(0, end_sessions)))
            with Greedy(cluster) as greedy:
                return row.fill(greedy)

        if not row.outlives_sessions:
            wait_until(lambda: refill() == amount, "the whole quota is free again")
        cluster.kill(0)
        cluster.restart(0)
        admin.acquire("other", timeout=LIMIT).release()
        assert all(grant.held for grant in page)
        if row.outlives_sessions:
            assert refill() == 0
    # Dropping the grants is harmless only now that their client is closed.
    del page


@pytest.mark.suite("slow")
def test_waiting_error_is_no_larger_than_its_request(tmp_path: Path) -> None:
    """Each error quotes a name in five times its size, and waits for an unknown session."""
    opening = wire.open_session(1, "\1" * 500_000)
    ops = wire.request(1 << 50, wire.close_session()), wire.request(0, opening)
    payload, count = wire.run_request(*ops), 20
    frames = b"".join(frame(10 + n, payload) for n in range(count))
    with guarded(tmp_path, 2, net_bytes=192 << 20) as cluster, Greedy(cluster) as greedy:
        greedy.raw().sessions()
        cluster.kill(1)
        raw, before = greedy.raw(), memory(cluster, "VmHWM")
        # The member handles this query after the others, and needs no quorum for it.
        raw.socket.sendall(frames + frame(100, number(2) + number(1)))
        while struct.unpack("<Q", raw.read()[1][:8])[0] != 100:
            pass
        assert memory(cluster, "VmHWM") - before < 2 * len(frames)


def test_quota_holds_across_members(tmp_path: Path) -> None:
    """Each member alone would admit its request, which takes 80% of the quota."""
    with guarded(tmp_path, 3) as cluster, Greedy(cluster) as greedy:
        raws = [greedy.raw(member) for member in range(3)]
        for raw in raws:
            raw.sessions()
        for raw in raws:
            opens = [wire.open_session(next(_serial), "greedy", DAY_MS) for _ in range(80)]
            raw.send(wire.run_request(*(wire.request(0, op) for op in opens)))
        for raw in raws:
            raw.read()
        with connect(cluster, "admin") as admin:
            usage = {client.name: client.sessions for client in admin.admin.client_usage()}
        assert 80 <= usage["greedy"] <= 100


def test_parked_acl_is_authorized_when_it_is_submitted(tmp_path: Path) -> None:
    """The ACL waits behind responses that its sender reads only after it has lost `admin`."""
    with guarded(tmp_path) as cluster, connect(cluster, "admin") as admin:
        page = hold_a_page(admin)
        admin.admin.set_acl(ACL + "former * read\n")
        files = cluster.ca.client("former")
        with wire.RawConnection(cluster[0].address, "former", files=files) as raw:
            for _ in range(40):
                raw.send(wire.chunked_locks_request("page/"))
            # The listings wait for a read index, during which the ACL would overtake them.
            for _ in range(3):
                assert admin.holder(page[0].key) is not None
            seizure = wire.component_op(2, wire.variant(0, "former * admin"))
            last = raw.send(wire.run_request(wire.request(0, seizure)))
            for _ in range(3):
                assert admin.holder(page[0].key) is not None
            admin.admin.set_acl(ACL.replace("former  *  admin", "former  *  read"))
            while struct.unpack("<Q", (response := raw.read()[1])[:8])[0] != last:
                pass
        assert b"lacks the `admin` permission" in response
        admin.admin.set_acl(ACL)


def test_one_application_without_an_acl_has_nearly_all_of_each_limit(tmp_path: Path) -> None:
    with TlsCluster(tmp_path, 1, max_locks=1_000, **PATIENT) as cluster:
        with connect(cluster, "app") as app, connect(cluster, "operator") as operator:
            held = [app.acquire_all(new_keys(100)) for _ in range(9)]
            with pytest.raises(tenure.errors.LimitError, match="900 of its quota of 900"):
                app.try_acquire("more")
            operator.acquire("more", timeout=LIMIT).release()
        del held
