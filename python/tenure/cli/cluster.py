"""Cluster administration: ``status``, ``locks``, ``members``, ``transfer`` and ``acl``.

A *survey* queries each member directly instead of going through the leader, so it works even
without a quorum.
"""

from __future__ import annotations

import argparse
import dataclasses
import json
import sys
import threading
from collections.abc import Callable
from itertools import islice
from typing import Any, TypeVar

import tenure
from tenure.cli import groups
from tenure.cli.common import (
    EX_UNAVAILABLE,
    CommandLineError,
    connect,
    did_you_mean,
    name_bytes,
    read_text,
    seconds,
)
from tenure.cli.output import Output, printable

T = TypeVar("T")

_SUGGESTION_CANDIDATES = 1000
"""Maximum number of keys searched for a spelling suggestion."""
_MEMBER_TIMEOUT = 1.0
"""Default timeout for a member's response, in seconds."""
_NO_ACL = (
    "no ACL is set: every client has all permissions, unless the member that it connects to has "
    "an `acl_file`"
)
_EXIT_HELP = (
    "Exit status 0: all members are healthy; 1: a member is unreachable; 69: the cluster has no "
    "quorum or is unreachable."
)
_SURVEY_ALERTS = ("no_quorum", "member_unreachable")
"""Alerts that ``status`` omits, because the member survey reports them in more detail."""

_MEMBER_COLUMNS = ("name", "address", "role", "state", "behind")
_CLIENT_COLUMNS = ("client", "sessions", "locks")
_LOCK_COLUMNS = ("key", "holder", "token", "mode", "remaining", "held_for", "waiters", "metadata")


def status_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = f"{_EXIT_HELP} Any other critical alert also gives status 1."
    _add_timeout(parser)
    parser.add_argument(
        "--clients",
        action="store_true",
        help="also show session and lock counts per client, including the members themselves",
    )


def locks_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.add_argument(
        "prefix", nargs="?", type=name_bytes, default=b"", help="list only keys with this prefix"
    )
    parser.add_argument("--limit", type=int, help="list at most this many locks (default: all)")
    parser.add_argument(
        "--waiters",
        action="store_true",
        help="also list waiters, in queue order",
    )
    parser.add_argument(
        "--force-release",
        metavar="KEY",
        type=name_bytes,
        help="force-release KEY instead of listing locks; exit status 1 if it is not held",
    )


def members_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = f"{_EXIT_HELP} These statuses apply when listing members."
    _add_timeout(parser)
    change = parser.add_mutually_exclusive_group()
    change.add_argument(
        "--remove",
        metavar="NAME",
        help=(
            "remove this member permanently; only a node with an empty data directory can "
            "reuse its name. A quorum of the remaining members must be healthy, or the cluster "
            "becomes unavailable"
        ),
    )
    change.add_argument(
        "--join-token",
        metavar="NAME",
        help="print a single-use token that allows a new node with this name to join",
    )
    parser.add_argument(
        "--ttl",
        metavar="SECONDS",
        type=float,
        default=3600.0,
        help="lifetime of the join token (default: 3600)",
    )


def transfer_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.add_argument("to", metavar="NAME", help="the new leader")


def acl_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    change = parser.add_mutually_exclusive_group()
    change.add_argument(
        "--replace",
        metavar="FILE",
        help="replace the ACL with the contents of FILE (- for standard input)",
    )
    change.add_argument(
        "--remove", action="store_true", help="remove the ACL, including all quotas"
    )


def _add_timeout(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        default=_MEMBER_TIMEOUT,
        help=f"report a member as unreachable after this time (default: {_MEMBER_TIMEOUT})",
    )


def status(args: argparse.Namespace, out: Output) -> int:
    """Shows the leader, the state of each member, the quorum, the groups and the active alerts."""
    with connect(args) as client:
        survey = _survey(client, args.timeout)
        document = json.loads(client.ops("/status?cluster").body)
        alerts = [
            alert
            for alert in document["alerts"]
            if alert["id"] not in _SURVEY_ALERTS
            and (alert["level"] != "info" or alert["id"] == "version_skew")
        ]
        unsafe_options = client.status()["unsafe_options"]
        # Reading client usage requires a quorum. Without one, show the rest of the status.
        usage = client.admin.client_usage() if args.clients and survey.quorum else []
    releases = {m["name"]: m["version"] for m in document["members"] if m["version"]}
    oldest = document["oldest_release"]
    clients = [{"client": u.name, "sessions": u.sessions, "locks": u.locks} for u in usage]
    value = {
        "leader": survey.leader,
        "term": survey.term,
        "quorum": survey.quorum,
        "members": survey.rows,
        "releases": releases,
        "oldest_release": oldest,
        "unsafe_options": unsafe_options,
        "groups": document["groups"],
        "alerts": alerts,
        **({"clients": clients if survey.quorum else None} if args.clients else {}),
    }
    text = f"leader {survey.leader or 'unknown'}, term {survey.term}, {survey.summary}"
    has_critical = any(alert["level"] == "critical" for alert in alerts)
    if out.as_json:
        out.value(value, "")
        return survey.report_problems(out) or int(has_critical)
    out.value(value, text)
    out.table(survey.rows, _MEMBER_COLUMNS, "no members")
    if args.clients and survey.quorum:
        out.value(None, "")
        out.table(clients, _CLIENT_COLUMNS, "no clients")
    out.value(None, map(groups.summary, document["groups"] or ()))
    if oldest and any(release != oldest for release in releases.values()):
        out.value(oldest, f"the members can be rolled back to release {printable(oldest)}")
    for option in unsafe_options:
        out.value(option, f"unsafe option: {option}")
    for alert in alerts:
        out.value(alert, printable(f"{alert['level']}: {alert['title']}. {alert['text']}"))
        out.value(alert["fix"], printable(f"  {alert['fix']}"))
    return survey.report_problems(out) or int(has_critical)


def locks(args: argparse.Namespace, out: Output) -> int:
    """Lists locks, or force-releases one."""
    if args.limit is not None and args.limit < 0:
        raise CommandLineError(f"--limit: expected at least 0, not {args.limit}")
    with connect(args) as client:
        if args.force_release is not None:
            key = args.force_release
            if not client.force_release(key):
                held = [
                    printable(lock.key) for lock in islice(client.locks(), _SUGGESTION_CANDIDATES)
                ]
                hint = did_you_mean(printable(key), held)
                raise tenure.errors.NotFoundError(
                    f"cannot force-release {printable(key)}: the lock is not held{hint}"
                )
            text = f"{printable(key)}: force-released"
            out.value({"key": key, "released": True}, text)
            return 0
        rows = []
        for lock in islice(client.locks(args.prefix), args.limit):
            rows += [_holder(lock.key, holder) for holder in lock.holders] or [
                {"key": lock.key, "holder": None}
            ]
            if args.waiters:
                waiting = client.contenders(lock.key).waiters
                rows += [
                    {
                        "key": lock.key,
                        "holder": None,
                        "waiter": w.node,
                        "mode": w.mode,
                        "waited": w.waited,
                    }
                    for w in waiting
                ]
    columns = (*_LOCK_COLUMNS, "waiter", "waited") if args.waiters else _LOCK_COLUMNS
    out.table(
        rows,
        columns,
        "no locks" if not args.prefix else f"no locks with prefix {printable(args.prefix)}",
    )
    return 0


def members(args: argparse.Namespace, out: Output) -> int:
    """Lists the members, removes one, or issues a join token."""
    with connect(args) as client:
        if args.join_token is not None:
            token = client.admin.join_token_create(args.join_token, ttl=args.ttl)
            out.value({"node": args.join_token, "token": token, "ttl": args.ttl}, token)
        elif args.remove is not None:
            _with_progress(
                out,
                f"removing {printable(args.remove)}",
                lambda: client.admin.remove_member(args.remove),
            )
            out.value({"removed": args.remove}, f"removed member {printable(args.remove)}")
        else:
            survey = _survey(client, args.timeout)
            out.table(survey.rows, _MEMBER_COLUMNS, "no members")
            return survey.report_problems(out)
    return 0


def transfer(args: argparse.Namespace, out: Output) -> int:
    """Transfers Raft leadership to another member."""
    with connect(args) as client:
        _with_progress(
            out,
            f"transferring leadership to {printable(args.to)}",
            lambda: client.admin.transfer_leader(args.to),
        )
        out.value({"leader": args.to}, f"{printable(args.to)} is the leader")
    return 0


def acl(args: argparse.Namespace, out: Output) -> int:
    """Prints, replaces or removes the ACL."""
    if args.replace is not None:
        text = sys.stdin.read() if args.replace == "-" else read_text(args.replace)
        if not text.strip():
            raise tenure.InvalidArgumentError(
                f"cannot replace the ACL: {args.replace} is empty; use --remove to give every "
                "client all permissions"
            )
        with connect(args) as client:
            client.admin.set_acl(text)
        out.value(text, "ACL replaced")
        return 0
    if args.remove:
        with connect(args) as client:
            client.admin.set_acl("")
        out.value(None, _NO_ACL)
        return 0
    with connect(args) as client:
        text = client.admin.acl()
    if text or out.as_json:
        out.value(text or None, text.rstrip("\n"))
    else:
        print(_NO_ACL, file=sys.stderr)
    return 0


@dataclasses.dataclass(frozen=True)
class _Survey:
    """The state of the cluster, from querying each member individually."""

    leader: str | None
    term: int
    quorum: bool
    rows: list[dict[str, Any]]

    @property
    def summary(self) -> str:
        """The number of healthy members, as text."""
        return f"{self._healthy} of {len(self.rows)} members healthy"

    @property
    def _healthy(self) -> int:
        return sum(row["state"] == "healthy" for row in self.rows)

    @property
    def _majority_reachable(self) -> bool:
        return 2 * self._healthy > len(self.rows)

    def report_problems(self, out: Output) -> int:
        """Returns the exit status and prints problems to standard error."""
        unreachable = [row for row in self.rows if row["state"] == "unreachable"]
        if not out.as_json:
            for row in unreachable:
                out.error(
                    "unreachable",
                    (
                        f"{row['name'] or row['address']} is unreachable: "
                        f"{row['error'] or 'no response'}"
                    ),
                )
        if not self.quorum:
            problem = "no leader" if self._majority_reachable else "no quorum"
            out.error("UNAVAILABLE", f"{problem}: {self.summary}{self._remedy(unreachable)}")
            return EX_UNAVAILABLE
        return 1 if unreachable else 0

    def _remedy(self, unreachable: list[dict[str, Any]]) -> str:
        if not self.rows:
            return "; the cluster bootstraps once all initial members are running"
        if all("Connection refused" in row["error"] for row in self.rows):
            return "; start the members, or correct the addresses"
        if len(unreachable) == len(self.rows):
            return "; if the members are running, check the TLS settings (--config)"
        if self._majority_reachable:
            return "; an election takes a second or two, and longer if disks are slow"
        return (
            "; start the unreachable members with their existing data directories"
            if unreachable
            else ""
        )


def _survey(client: tenure.Node, timeout: float) -> _Survey:
    responses = json.loads(client._open.survey(timeout))
    reports = {report["name"]: report for report in responses if report["name"] is not None}
    errors = {report["address"]: report["error"] for report in responses}
    if not reports:
        unknown = [{"name": None, "address": address, "role": None} for address in errors]
        return _Survey(
            None,
            0,
            False,
            [{**row, **_state(False, None, errors[row["address"]])} for row in unknown],
        )
    # Use the view with the highest term, preferring the leader's within that term.
    best = max(reports.values(), key=lambda report: (report["term"], _is_leader(report)))
    quorum = any(report["quorum"] for report in reports.values())
    leader = next((m["name"] for m in best["members"] if m["leader"] and quorum), None)
    newest = max((m["log_end"] for m in best["members"] if m["log_end"] is not None), default=None)
    rows = []
    for m in sorted(best["members"], key=lambda m: m["name"]):
        role = "leader" if m["name"] == leader else "voter" if m["voter"] else "learner"
        # Replication progress may be stale for an unreachable member, or without a quorum.
        has_progress = leader and m["name"] in reports and m["log_end"] is not None
        state = _state(
            m["name"] in reports,
            newest - m["log_end"] if has_progress else None,
            errors.get(m["address"], ""),
        )
        rows.append({**m, "leader": m["name"] == leader, "role": role, **state})
    return _Survey(leader, best["term"], quorum, rows)


def _state(healthy: bool, behind: int | None, error: str) -> dict[str, Any]:
    return {
        "state": "healthy" if healthy else "unreachable",
        "behind": behind,
        "error": error,
    }


def _is_leader(report: dict[str, Any]) -> bool:
    return any(m["leader"] and m["name"] == report["name"] for m in report["members"])


def _holder(key: bytes, holder: tenure.Holder) -> dict[str, Any]:
    return {
        "key": key,
        "holder": holder.node,
        **{k: v for k, v in dataclasses.asdict(holder).items() if k != "node"},
    }


def _with_progress(out: Output, text: str, work: Callable[[], T]) -> T:
    """Runs ``work``, and reports the elapsed time if it takes more than a second."""
    done = threading.Event()

    def report_progress() -> None:
        waited = 0
        while not done.wait(1.0):
            waited += 1
            out.progress(f"tenure: {text}: {waited} s")

    reporter = threading.Thread(target=report_progress, name="tenure-progress")
    reporter.start()
    try:
        return work()
    finally:
        done.set()
        reporter.join()
        out.progress_done()
