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
from tenure.cli.common import CommandLineError, settings
from tenure.cli.output import Output
from tenure.cli.signals import handled_signals
from tenure.cli.systemd import ServiceManager

_POLL_INTERVAL = 0.2
"""Interval between checks of the member's status, in seconds."""
_ELECTION_GRACE = 2.0
"""A missing leader is reported only after this many seconds, to hide ordinary elections."""
_DEV_ADDRESS = "127.0.0.1:7001"
"""Default listen address of a ``--dev`` member."""
_OPS_ADDRESS = "127.0.0.1:7080"
"""Default for the ``ops_listen`` setting."""


def arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "To bootstrap a cluster, start all initial members with the same --peers, which must "
        "list all of them, or with the same --seeds. Later members join through --seeds. "
        "SIGTERM, SIGINT and SIGHUP shut the member down gracefully: a leader first transfers "
        f"its leadership. Health probes are served at http://{_OPS_ADDRESS}/health/ready (change "
        "with --set ops_listen=...)."
    )
    parser.add_argument(
        "--dev",
        action="store_true",
        help=(
            f"run a single-member development cluster: node `dev` at {_DEV_ADDRESS}; its "
            "data is deleted on exit unless --data-dir is given"
        ),
    )
    parser.add_argument(
        "--node-id", metavar="NAME", help="the member's name, unique in the cluster"
    )
    parser.add_argument("--data-dir", metavar="DIR", help="data directory")
    parser.add_argument("--listen", metavar="HOST:PORT", help="listen address")
    parser.add_argument(
        "--advertise",
        metavar="HOST:PORT",
        help="address that other nodes connect to (default: the listen address)",
    )
    parser.add_argument(
        "--peers", metavar="NAME=HOST:PORT,...", help="the cluster's initial members"
    )
    parser.add_argument(
        "--seeds", metavar="HOST:PORT,...", help="members to contact in order to join"
    )
    parser.add_argument(
        "--join-token", metavar="TOKEN", help="token from `tenure members --join-token`"
    )
    parser.add_argument(
        "--close-timeout",
        metavar="SECONDS",
        type=float,
        default=5.0,
        help="graceful shutdown timeout (default: 5)",
    )


def run(args: argparse.Namespace, out: Output) -> int:
    """Runs the member until it receives a termination signal."""
    manager = ServiceManager()
    stop = threading.Event()
    for number in handled_signals():
        signal.signal(number, lambda *_: stop.set())
    with _member_settings(args) as config:
        node = tenure.Node(**config)
        try:
            out.value(
                {
                    "event": "started",
                    "node": node.node_id,
                    "listen": config["listen"],
                    "data_dir": config["data_dir"],
                },
                (
                    f"member {node.node_id}: listening on {config['listen']}, data in "
                    f"{config['data_dir']}"
                ),
            )
            if args.dev and not out.as_json:
                out.value(
                    None,
                    (
                        "for development only; in another terminal: export "
                        f"TENURE_CONNECT={config['listen']}"
                    ),
                )
            return _watch(node, stop, out, manager)
        finally:
            manager.stopping()
            _step_down(node)
            with contextlib.suppress(tenure.OperationTimeout):
                node.close(timeout=args.close_timeout)
            out.value({"event": "closed", "node": node.node_id}, f"member {node.node_id}: closed")


@contextlib.contextmanager
def _member_settings(args: argparse.Namespace) -> Iterator[dict[str, Any]]:
    """Yields the member's settings. Afterwards removes the data directory if it is temporary."""
    config = {"ops_listen": _OPS_ADDRESS, **settings(args)}
    for name in ("node_id", "data_dir", "listen", "advertise", "peers", "seeds", "join_token"):
        value = getattr(args, name)
        if value is not None:
            config[name] = value
    with contextlib.ExitStack() as stack:
        if args.dev:
            if config.get("peers") or config.get("seeds"):
                raise CommandLineError(
                    "cannot use --peers or --seeds with --dev, which runs a single member"
                )
            config.setdefault("node_id", "dev")
            config.setdefault("listen", _DEV_ADDRESS)
            config["peers"] = f"{config['node_id']}={config.get('advertise') or config['listen']}"
            if not config.get("data_dir"):
                temporary = stack.enter_context(tempfile.TemporaryDirectory(prefix="tenure-dev-"))
                # The node writes a marker file next to its data directory, to detect a wiped
                # directory. Use a subdirectory, so that the marker is removed as well.
                config["data_dir"] = os.path.join(temporary, "data")
        for name in ("node_id", "data_dir", "listen"):
            if not config.get(name):
                raise CommandLineError(
                    f"--{name.replace('_', '-')} is required; to try Tenure out, run `tenure node "
                    "--dev`"
                )
        yield config


def _step_down(node: tenure.Node) -> None:
    """Transfers leadership before shutdown, so that the cluster does not wait for an election."""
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
    reported: Any = None
    leader_seen_at = -_ELECTION_GRACE
    while not stop.is_set():
        status = node.status()
        if status["poisoned"]:
            out.error(status["state"], f"the member has stopped: {status['poisoned']}")
            return 1
        # The count of clock checks increases as long as the node's background thread runs.
        manager.ping_watchdog(status["clock"]["checks"])
        cluster = status["cluster"]
        if cluster is None:
            raise CommandLineError("--peers or --seeds is required")
        if cluster["leader"]:
            manager.ready()
            leader_seen_at = time.monotonic()
        current = (cluster["leader"], sorted(m["name"] for m in cluster["members"]))
        if current != reported and (
            cluster["leader"] or time.monotonic() - leader_seen_at >= _ELECTION_GRACE
        ):
            reported = current
            leader, members = current
            out.value(
                {
                    "event": "cluster",
                    "node": node.node_id,
                    "leader": leader,
                    "term": cluster["term"],
                    "members": members,
                },
                (
                    f"member {node.node_id}: leader {leader or 'unknown'}, members "
                    f"{', '.join(members) or 'unknown'}"
                ),
            )
        stop.wait(_POLL_INTERVAL)
    return 0
