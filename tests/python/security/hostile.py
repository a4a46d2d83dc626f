"""Measures the effect of a hostile client on another one.

    python tests/python/security/hostile.py --seconds 60 --connections 1000

It starts three members and measures a client's latency, first alone and then alongside hostile
connections. These send garbage, truncated frames, every operation with fields of all sizes,
queries whose responses they never read, and requests for other clients' sessions.

The result is one line of JSON. The program fails if a lease was lost, or if a member died or
used too much memory. Latencies are reported but not checked.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import multiprocessing
import os
import random
import resource
import struct
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

import rawwire as wire

import tenure
from cluster import PATIENT, Cluster
from waiting import LIMIT, scaled

KEYS = 10_000
"""Number of lock names in use. The limit for the names of one client is not tested here."""
MAX_MEMORY = 200_000_000
"""Maximum resident memory of a member, in bytes."""
MIN_MESSAGES = 200
"""The attack continues past its deadline until this many messages have been sent."""


class MessageGenerator:
    """Generates random messages for a hostile client."""

    def __init__(self, seed: int, sizes: tuple[int, ...] = (0, 1, 8, 200)) -> None:
        self.rng = random.Random(seed)
        self.sizes = sizes

    def size(self) -> int:
        return self.rng.choice(self.sizes)

    def key(self) -> bytes:
        return wire.text(
            f"k{self.rng.randrange(KEYS)}" if self.rng.random() < 0.95 else b"x" * self.size()
        )

    def count(self) -> bytes:
        return wire.number(self.rng.choice((0, 1, 1_000, 60_000, 2**31, 2**32 - 1)))

    def big(self) -> bytes:
        return wire.number(self.rng.choice((0, 1, 2**32, 2**63, 2**64 - 1)))

    def blob(self) -> bytes:
        return wire.text(b"m" * self.size())

    def flag(self) -> bytes:
        return bytes([self.rng.randrange(2)])

    def spec(self) -> bytes:
        mode = self.rng.choice(
            (wire.number(0), wire.number(1), wire.number(2) + self.count() + self.count())
        )
        return mode + self.count() + self.flag() + self.count() + self.flag() + self.blob()

    def op(self) -> bytes:
        """Returns a random operation with random fields."""
        maybe = self.rng.choice((b"\0", b"\1" + self.big()))
        short = self.rng.choice((b"\0", b"\1" + self.count()))
        keys = wire.sequence([self.key() for _ in range(self.rng.choice((0, 1, 2, 60)))])
        encoders = {
            0: lambda: wire.number(self.rng.getrandbits(100)) + self.blob() + self.count(),
            3: lambda: self.key() + self.spec() + maybe + self.big(),
            4: lambda: keys + self.spec() + maybe + self.big(),
            5: lambda: keys + self.big(),
            6: lambda: self.key() + self.big(),
            8: lambda: self.key() + self.big() + self.count(),
            9: lambda: wire.text(f"hostile-{self.rng.randrange(9)}") + maybe + short,
            11: lambda: self.rng.randbytes(40),
            12: lambda: self.rng.randbytes(200),
            13: lambda: self.key() + maybe + self.blob() + short,
            14: lambda: self.key() + self.big() + self.blob(),
            15: lambda: (
                wire.number(self.rng.getrandbits(100))
                + wire.number(self.rng.getrandbits(100))
                + self.blob()
                + self.count()
                + self.flag()
            ),
            16: lambda: self.key() + self.big() + self.blob(),
        }
        variant = self.rng.randrange(18)
        return wire.number(variant) + encoders.get(variant, bytes)()

    def message(self, session: int) -> bytes:
        kind = self.rng.randrange(10)
        if kind < 6:
            owner = session if self.rng.random() < 0.8 else self.rng.getrandbits(30)
            return wire.run_request(
                *(wire.request(owner, self.op()) for _ in range(self.rng.choice((1, 1, 5, 30))))
            )
        if kind < 8:
            return wire.locks_request("", self.rng.choice((10, 4_096, 1_000_000)))
        if kind == 8:
            return wire.attach_request(*((self.rng.getrandbits(40), 1) for _ in range(50)))
        return self.rng.randbytes(100)


def frame(number: int, message: bytes) -> bytes:
    return wire.seal(
        wire.REQUEST,
        struct.pack("<QHH", number, wire.CALL, 0) + wire.seal(wire.CLIENT, message),
    )


def large_frames(seed: int) -> list[list[bytes]]:
    """Returns frames with fields at and beyond their bounds, four for each request number.

    They are built only once, because computing their checksums in Python is slow.
    """
    generator = MessageGenerator(seed, (0, 255, 256, 1_024, 1_025, 4_096, 70_000))
    return [[frame(number, generator.message(0)) for _ in range(4)] for number in range(2, 52)]


async def open_session(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, name: str
) -> int:
    """Opens a session like an ordinary client and returns its ID."""
    writer.write(
        frame(
            1, wire.run_request(wire.request(0, wire.open_session(random.getrandbits(100), name)))
        )
    )
    head = await reader.readexactly(12)
    body = await reader.readexactly(struct.unpack("<I", head[4:8])[0])
    if head[3] != wire.RESPONSE:
        raise ConnectionError("no session")
    response = wire.Reader(body[24:])
    if response.take(1) == b"\1":
        response.text()
    _ = response.number(), response.number(), response.number()
    return response.number()


def should_stop(deadline: float, sent: list[int]) -> bool:
    """Returns whether the attack should stop."""
    late = time.monotonic() - deadline
    return late > LIMIT or (late > 0 and sent[0] >= MIN_MESSAGES)


async def connection(
    address: str,
    number: int,
    seed: int,
    deadline: float,
    sent: list[int],
    prebuilt: list[list[bytes]],
) -> None:
    """Opens connections in sequence until the deadline. Each misbehaves in a random way."""
    generator = MessageGenerator(seed)
    host, port = address.rsplit(":", 1)
    while not should_stop(deadline, sent):
        writer = None
        try:
            reader, writer = await asyncio.wait_for(asyncio.open_connection(host, int(port)), 10)
            behavior = generator.rng.randrange(6)
            if behavior == 0:
                writer.write(generator.rng.randbytes(2_000))
                await asyncio.sleep(0.2)
                continue
            writer.write(wire.hello(f"hostile-{number}"))
            head = await asyncio.wait_for(reader.readexactly(12), 10)
            await reader.readexactly(struct.unpack("<I", head[4:8])[0])
            session = await asyncio.wait_for(open_session(reader, writer, f"hostile-{number}"), 10)
            reads = behavior != 1
            for turn in range(50):
                if should_stop(deadline, sent):
                    break
                data = (
                    generator.rng.choice(prebuilt[turn])
                    if generator.rng.random() < 0.3
                    else frame(turn + 2, generator.message(session))
                )
                # Some connections send only half of a frame.
                writer.write(data[: len(data) // 2] if behavior == 2 and turn == 40 else data)
                sent[0] += 1
                await asyncio.wait_for(writer.drain(), 5)
                if reads and turn % 5 == 4:
                    await asyncio.wait_for(reader.read(1 << 20), 5)
                await asyncio.sleep(0)
        except (OSError, asyncio.TimeoutError, asyncio.IncompleteReadError):
            await asyncio.sleep(0.05)
        finally:
            if writer is not None:
                writer.close()


def attack(addresses: list[str], connections: int, seconds: float, seed: int, sent: Any) -> None:
    """Runs the hostile connections. Called in a separate process."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 65_536), hard))
    counted, prebuilt = [0], large_frames(seed)

    async def run_connections() -> None:
        deadline = time.monotonic() + seconds
        await asyncio.gather(
            *(
                connection(
                    addresses[i % len(addresses)], i, seed * 10_000 + i, deadline, counted, prebuilt
                )
                for i in range(connections)
            )
        )

    asyncio.run(run_connections())
    sent.value = counted[0]


def measure_cycles(client: tenure.Node, seconds: float) -> list[float]:
    """Acquires and releases a lock repeatedly, at least five times.

    Returns the duration of each cycle, in seconds.
    """
    durations: list[float] = []
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline or len(durations) < 5:
        start = time.monotonic()
        client.acquire("worker", ttl=scaled(30.0), timeout=LIMIT).release()
        durations.append(time.monotonic() - start)
    return durations


def quantile(values: list[float], fraction: float) -> float:
    return sorted(values)[min(len(values) - 1, int(len(values) * fraction))]


def memory(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize()


def run(root: Path, seconds: float, connections: int, seed: int) -> dict[str, Any]:
    """Runs the measurement and returns the results."""
    with Cluster(root, 3, **PATIENT) as cluster:
        addresses = [member.address for member in cluster]
        with tenure.connect(
            addresses, node_id="worker", session_ttl=scaled(30.0), request_timeout=scaled(30.0)
        ) as client:
            client.wait_ready(timeout=LIMIT)
            kept = client.acquire("kept", ttl=scaled(30.0), timeout=LIMIT)
            alone = measure_cycles(client, min(5, seconds))
            sent = multiprocessing.get_context("spawn").Value("q", 0)
            hostile = multiprocessing.get_context("spawn").Process(
                target=attack, args=(addresses, connections, seconds, seed, sent)
            )
            hostile.start()
            under_attack, peak_memory = [], 0
            while hostile.is_alive():
                under_attack += measure_cycles(client, 0.2)
                peak_memory = max(peak_memory, *(memory(member.process.pid) for member in cluster))
            hostile.join()
            assert all(member.alive for member in cluster), "a member has exited"
            assert kept.held, "a lease was lost"
            kept.release()
            rejected: dict[str, int] = {}
            for member in cluster:
                for reason, count in member.view()["net"]["rejected"].items():
                    rejected[reason] = rejected.get(reason, 0) + count
    assert sent.value > 0, "nothing hostile was sent"
    assert peak_memory <= MAX_MEMORY, f"{peak_memory} bytes resident"
    return {
        "seed": seed,
        "seconds": seconds,
        "connections": connections,
        "messages": sent.value,
        "pairs": [len(alone), len(under_attack)],
        "p50_ms": [round(1e3 * quantile(times, 0.5), 2) for times in (alone, under_attack)],
        "p99_ms": [round(1e3 * quantile(times, 0.99), 2) for times in (alone, under_attack)],
        "p99_ratio": round(quantile(under_attack, 0.99) / quantile(alone, 0.99), 1),
        "memory_mb": round(peak_memory / 1e6),
        "rejected": rejected,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--connections", type=int, default=1_000)
    parser.add_argument("--seed", type=int, default=int.from_bytes(os.urandom(2), "little"))
    options = parser.parse_args()
    print(f"seed {options.seed}", file=sys.stderr)
    with tempfile.TemporaryDirectory() as root:
        print(json.dumps(run(Path(root), options.seconds, options.connections, options.seed)))


if __name__ == "__main__":
    main()
