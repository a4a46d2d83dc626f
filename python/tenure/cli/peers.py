"""``tenure peers`` and ``gossip-key``: gossip peer states and encryption keys."""

from __future__ import annotations

import argparse
import dataclasses
import socket
import time

from tenure.cli.common import Usage, connect, seconds
from tenure.cli.output import Output

_WAIT = 3.0
"""Default time for which the command listens, in seconds."""
_COLUMNS = ("node", "address", "state", "since", "incarnation", "breaker")


def peers_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "The command takes part in gossip for a moment. What it shows is a hint: a process that "
        "counts as dead may hold locks. Exit status 1: some do not answer."
    )
    parser.add_argument(
        "--wait",
        metavar="SECONDS",
        type=seconds,
        default=_WAIT,
        help=f"how long to listen (default: {_WAIT})",
    )


def key_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.add_argument(
        "what",
        choices=("rotate", "install", "use", "remove"),
        help="rotate: a new key takes the place of the others within a day; the others are its "
        "steps",
    )
    parser.add_argument("key", type=int, nargs="?", default=0, help="number, for use and remove")


def peers(given: argparse.Namespace, out: Output) -> int:
    """Lists the processes that take part in gossip."""
    with connect(given, gossip_listen=_own_address(given.connect)) as client:
        client.wait_ready()
        time.sleep(given.wait)
        rows = [dataclasses.asdict(peer) for peer in client.peers()]
    out.table(rows, _COLUMNS, "no process takes part in gossip (setting gossip_listen)")
    return int(any(row["state"] in ("suspect", "dead") for row in rows))


def gossip_key(given: argparse.Namespace, out: Output) -> int:
    """Changes the keys of gossip."""
    with connect(given) as client:
        key = client.admin.gossip_key(given.what, given.key)
    done = {"rotate": "follows", "install": "is known", "use": "is in use", "remove": "is gone"}
    out.value({"key": key}, f"key {key} {done[given.what]}")
    return 0


def _own_address(members: str) -> str:
    """Returns an address of this machine that the members can reach."""
    first = members.split(",", maxsplit=1)[0].strip()
    host, _, port = first.rpartition(":")
    if not host or not port.isdecimal():
        raise Usage(f"--connect {first}: expected HOST:PORT")
    family, kind, _, _, address = socket.getaddrinfo(
        host.strip("[]"), int(port), type=socket.SOCK_DGRAM
    )[0]
    with socket.socket(family, kind) as route:
        # Sends nothing: the system chooses the address from which it would.
        route.connect(address)
        own = str(route.getsockname()[0])
    return f"[{own}]:0" if ":" in own else f"{own}:0"
