"""``tenure peers`` and ``gossip-key``: gossip peer states and encryption keys."""

from __future__ import annotations

import argparse
import dataclasses
import socket
import time

from tenure.cli.common import CommandLineError, connect, seconds
from tenure.cli.output import Output

_DEFAULT_WAIT = 3.0
"""Default time to listen for gossip, in seconds."""
_COLUMNS = ("node", "address", "state", "since", "incarnation", "breaker")


def peers_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "Joins the gossip protocol briefly. The result is only a hint: a process reported as dead "
        "may still hold locks. Exit status 1: a peer is suspect or dead."
    )
    parser.add_argument(
        "--wait",
        metavar="SECONDS",
        type=seconds,
        default=_DEFAULT_WAIT,
        help=f"how long to listen (default: {_DEFAULT_WAIT})",
    )


def key_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.add_argument(
        "action",
        choices=("rotate", "install", "use", "remove"),
        help="rotate replaces all keys with a new one within a day; install, use and remove are "
        "the individual steps",
    )
    parser.add_argument("key", type=int, nargs="?", default=0, help="key ID, for use and remove")


def peers(args: argparse.Namespace, out: Output) -> int:
    """Lists the gossip peers."""
    with connect(args, gossip_listen=_local_address(args.connect)) as client:
        client.wait_ready()
        time.sleep(args.wait)
        rows = [dataclasses.asdict(peer) for peer in client.peers()]
    out.table(rows, _COLUMNS, "no gossip peers; see the gossip_listen setting")
    return int(any(row["state"] in ("suspect", "dead") for row in rows))


def gossip_key(args: argparse.Namespace, out: Output) -> int:
    """Rotates, installs, activates or removes a gossip key."""
    with connect(args) as client:
        key = client.admin.gossip_key(args.action, args.key)
    outcomes = {
        "rotate": "is being rotated in",
        "install": "is installed",
        "use": "is in use",
        "remove": "was removed",
    }
    out.value({"key": key}, f"key {key} {outcomes[args.action]}")
    return 0


def _local_address(members: str) -> str:
    """Returns a local address that the members can reach."""
    first = members.split(",", maxsplit=1)[0].strip()
    host, _, port = first.rpartition(":")
    if not host or not port.isdecimal():
        raise CommandLineError(f"--connect {first}: expected HOST:PORT")
    family, kind, _, _, address = socket.getaddrinfo(
        host.strip("[]"), int(port), type=socket.SOCK_DGRAM
    )[0]
    with socket.socket(family, kind) as probe:
        # Connecting a UDP socket sends nothing, but makes the kernel choose the source address.
        probe.connect(address)
        local = str(probe.getsockname()[0])
    return f"[{local}]:0" if ":" in local else f"{local}:0"
