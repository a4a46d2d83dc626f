"""``tenure node``: runs a cluster member as a standalone process."""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import tempfile
import threading
import time
from collections.abc import Iterator
from typing import Any

import tenure
from tenure.cli.common import Usage, settings
from tenure.cli.output import Output
from tenure.cli.signals import heeded
from tenure.cli.systemd import ServiceManager

_LOOK = 0.2
"""Interval between two checks of the member's status, in seconds."""
_ELECTION = 2.0
"""Time without a leader that is not worth a line, in seconds."""
_DEV_ADDRESS = "127.0.0.1:7001"
"""Default listen address of a ``--dev`` member."""
_OPS_ADDRESS = "127.0.0.1:7080"
"""Default for the ``ops_listen`` setting."""


def arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "The first members found a cluster together: all are started with the same --peers, "
        "themselves included, or with the same --seeds. Later ones join through --seeds. "
        "SIGTERM, SIGINT and SIGHUP end the member in good order: a leader hands over first. "
        f"Probes are answered at http://{_OPS_ADDRESS}/health/ready (--set ops_listen=...)."
    )
    parser.add_argument(
        "--dev",
        action="store_true",
        help=(
            f"a cluster of one for development: node `dev` at {_DEV_ADDRESS}, forgotten at the "
            "end unless --data-dir is given"
        ),
    )
    parser.add_argument(
        "--node-id", metavar="NAME", help="the member's name, unique in the cluster"
    )
    parser.add_argument("--data-dir", metavar="DIR", help="where it keeps its log")
    parser.add_argument("--listen", metavar="HOST:PORT", help="where it listens")
    parser.add_argument(
        "--advertise",
        metavar="HOST:PORT",
        help="where the others reach it (default: where it listens)",
    )
    parser.add_argument("--peers", metavar="NAME=HOST:PORT,...", help="the founders of the cluster")
    parser.add_argument("--seeds", metavar="HOST:PORT,...", help="members that let this one in")
    parser.add_argument(
        "--join-token", metavar="TOKEN", help="what `tenure members --join-token` printed"
    )
    parser.add_argument(
        "--close-timeout",
        metavar="SECONDS",
        type=float,
        default=5.0,
        help="longest end in good order (default: 5)",
    )


def run(given: argparse.Namespace, out: Output) -> int:
    """Runs the member until a signal ends it."""
    manager = ServiceManager()
    stop = threading.Event()
    for number in heeded():
        signal.signal(number, lambda *_: stop.set())
    with _wanted(given) as wanted:
        node = tenure.Node(**wanted)
        try:
            out.value(
                {
                    "event": "started",
                    "node": node.node_id,
                    "listen": wanted["listen"],
                    "data_dir": wanted["data_dir"],
                },
                (
                    f"member {node.node_id}: listening at {wanted['listen']}, data in "
                    f"{wanted['data_dir']}"
                ),
            )
            if given.dev and not out.as_json:
                out.value(
                    None,
                    (
                        "for development only; in another terminal: export "
                        f"TENURE_CONNECT={wanted['listen']}"
                    ),
                )
            return _watch(node, stop, out, manager)
        finally:
            manager.stopping()
            _leave(node)
            with contextlib.suppress(tenure.OperationTimeout):
                node.close(timeout=given.close_timeout)
            out.value({"event": "closed", "node": node.node_id}, f"member {node.node_id}: closed")


@contextlib.contextmanager
def _wanted(given: argparse.Namespace) -> Iterator[dict[str, Any]]:
    """Returns the member's settings. Removes a temporary data directory at the end of the block."""
    wanted = {"ops_listen": _OPS_ADDRESS, **settings(given)}
    for name in ("node_id", "data_dir", "listen", "advertise", "peers", "seeds", "join_token"):
        value = getattr(given, name)
        if value is not None:
            wanted[name] = value
    with contextlib.ExitStack() as stack:
        if given.dev:
            if wanted.get("peers") or wanted.get("seeds"):
                raise Usage("--dev is a cluster of one: it takes neither --peers nor --seeds")
            wanted.setdefault("node_id", "dev")
            wanted.setdefault("listen", _DEV_ADDRESS)
            wanted["peers"] = f"{wanted['node_id']}={wanted.get('advertise') or wanted['listen']}"
            if not wanted.get("data_dir"):
                made = stack.enter_context(tempfile.TemporaryDirectory(prefix="tenure-dev-"))
                # The data directory is one level deeper, because a marker file is created beside
                # it.
                wanted["data_dir"] = os.path.join(made, "data")
        for name in ("node_id", "data_dir", "listen"):
            if not wanted.get(name):
                raise Usage(
                    f"a member needs --{name.replace('_', '-')}; for a first try: tenure node --dev"
                )
        yield wanted


def _leave(node: tenure.Node) -> None:
    """Hands the leadership over before the member ends, so that the cluster needs no election."""
    status = node.status()
    cluster = status["cluster"]
    if (
        cluster
        and cluster["role"] == "leader"
        and len(cluster["members"]) > 1
        and not status["poisoned"]
    ):
        with contextlib.suppress(tenure.Error):
            node.admin.transfer_leader()


def _watch(node: tenure.Node, stop: threading.Event, out: Output, manager: ServiceManager) -> int:
    """Prints the leader and the members each time they change, until ``stop`` is set."""
    told: Any = None
    led = -_ELECTION
    while not stop.is_set():
        status = node.status()
        if status["poisoned"]:
            out.error(status["state"], f"the member has ended: {status['poisoned']}")
            return 1
        manager.alive(status["clock"]["checks"])
        cluster = status["cluster"]
        if cluster is None:
            raise Usage("a member needs --peers or --seeds")
        if cluster["leader"]:
            manager.ready()
            led = time.monotonic()
        seen = (cluster["leader"], sorted(m["name"] for m in cluster["members"]))
        if seen != told and (cluster["leader"] or time.monotonic() - led >= _ELECTION):
            told = seen
            leader, members = seen
            out.value(
                {
                    "event": "cluster",
                    "node": node.node_id,
                    "leader": leader,
                    "term": cluster["term"],
                    "members": members,
                },
                (
                    f"member {node.node_id}: leader {leader or 'not known'}, members "
                    f"{', '.join(members) or 'not known'}"
                ),
            )
        stop.wait(_LOOK)
    return 0
