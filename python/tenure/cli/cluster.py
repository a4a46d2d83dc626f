"""Cluster administration: ``status``, ``locks``, ``members``, ``transfer`` and ``acl``."""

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
from tenure.cli.common import (
    EX_UNAVAILABLE,
    Usage,
    connect,
    did_you_mean,
    name_of,
    seconds,
    text_of,
)
from tenure.cli.output import Output, printable

T = TypeVar("T")

_SUGGESTION_CANDIDATES = 1000
"""Number of keys that are searched for a similar spelling."""
_ANSWER = 1.0
"""Default time for a member to answer, in seconds."""
_ALL_ALLOWED = (
    "no rights are set: every client may do everything, unless the setting `acl_file` of its member "
    "says otherwise"
)
_EXIT = (
    "Exit status 0: all members answer; 1: some do not; 69: there is no majority, or nobody "
    "answers."
)
_SURVEYED = ("no_quorum", "member_unreachable")
"""Items of attention that the survey of the members tells with more detail."""

_MEMBER_COLUMNS = ("name", "address", "role", "state", "behind")
_CLIENT_COLUMNS = ("client", "sessions", "locks")
_LOCK_COLUMNS = ("key", "holder", "token", "mode", "remaining", "held_for", "waiters", "metadata")


def status_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        f"{_EXIT} Status 1 also says that something else is bad, such as refused writes."
    )
    _patience(parser)
    parser.add_argument(
        "--clients",
        action="store_true",
        help="also the sessions and locks of each client; members' own are under their names",
    )


def locks_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.add_argument(
        "prefix", nargs="?", type=name_of, default=b"", help="only names that start with it"
    )
    parser.add_argument("--limit", type=int, help="list at most this many locks (default: all)")
    parser.add_argument(
        "--waiters",
        action="store_true",
        help="also those who wait, in the order in which they are served",
    )
    parser.add_argument(
        "--force-release",
        metavar="KEY",
        type=name_of,
        help="take KEY away from whoever holds it, instead of listing; exit status 1: nobody does",
    )


def members_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.epilog = f"Of the list: {_EXIT[0].lower()}{_EXIT[1:]}"
    _patience(parser)
    change = parser.add_mutually_exclusive_group()
    change.add_argument(
        "--remove",
        metavar="NAME",
        help=(
            "remove this member for good; its name can be used again only by a new, empty one. A "
            "majority of the others has to answer, or the cluster stops"
        ),
    )
    change.add_argument(
        "--join-token",
        metavar="NAME",
        help="print a token that lets one new node of this name join, once",
    )
    parser.add_argument(
        "--ttl",
        metavar="SECONDS",
        type=float,
        default=3600.0,
        help="how long the token is good for (default: 3600)",
    )


def transfer_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.add_argument("to", metavar="NAME", help="the member that is to lead")


def acl_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    change = parser.add_mutually_exclusive_group()
    change.add_argument(
        "--replace",
        metavar="FILE",
        help="replace all rights and shares by those in FILE (-: standard input)",
    )
    change.add_argument("--remove", action="store_true", help="remove all rights and shares")


def _patience(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        default=_ANSWER,
        help=f"a member that has not answered by then is called silent (default: {_ANSWER})",
    )


def status(given: argparse.Namespace, out: Output) -> int:
    """Shows the leader, the members that answer, whether a majority works, and what needs
    attention.
    """
    with connect(given) as client:
        seen = _survey(client, given.timeout)
        told = json.loads(client.ops("/status?cluster").body)
        attention = [
            item
            for item in told["alerts"]
            if item["id"] not in _SURVEYED
            and (item["level"] != "info" or item["id"] == "version_skew")
        ]
        modes = client.status()["unsafe_options"]
        # Without a majority nobody can tell, and the rest is shown all the same.
        usage = client.admin.client_usage() if given.clients and seen.majority else []
    releases = {m["name"]: m["version"] for m in told["members"] if m["version"]}
    oldest = told["oldest_release"]
    clients = [{"client": u.name, "sessions": u.sessions, "locks": u.locks} for u in usage]
    value = {
        "leader": seen.leader,
        "term": seen.term,
        "majority": seen.majority,
        "members": seen.rows,
        "releases": releases,
        "oldest_release": oldest,
        "unsafe_options": modes,
        "alerts": attention,
        **({"clients": clients if seen.majority else None} if given.clients else {}),
    }
    text = f"leader {seen.leader or 'not known'}, term {seen.term}, {seen.answers}"
    needed = any(item["level"] == "critical" for item in attention)
    if out.as_json:
        out.value(value, "")
        return seen.judge(out) or int(needed)
    out.value(value, text)
    out.table(seen.rows, _MEMBER_COLUMNS, "no members")
    if given.clients and seen.majority:
        out.value(None, "")
        out.table(clients, _CLIENT_COLUMNS, "no clients")
    if oldest and any(release != oldest for release in releases.values()):
        out.value(oldest, f"the members can go back to release {printable(oldest)}")
    for mode in modes:
        out.value(mode, f"weaker mode: {mode}")
    for item in attention:
        out.value(item, printable(f"{item['level']}: {item['title']}. {item['text']}"))
        out.value(item["fix"], printable(f"  {item['fix']}"))
    return seen.judge(out) or int(needed)


def locks(given: argparse.Namespace, out: Output) -> int:
    """Lists locks, or takes one away from its holder."""
    if given.limit is not None and given.limit < 0:
        raise Usage(f"--limit: expected at least 0, not {given.limit}")
    with connect(given) as client:
        if given.force_release is not None:
            key = given.force_release
            if not client.force_release(key):
                held = [
                    printable(lock.key) for lock in islice(client.locks(), _SUGGESTION_CANDIDATES)
                ]
                hint = did_you_mean(printable(key), held)
                raise tenure.errors.NotFoundError(f"nobody holds the lock {printable(key)}{hint}")
            text = f"{printable(key)}: taken away from its holder"
            out.value({"key": key, "released": True}, text)
            return 0
        rows = []
        for lock in islice(client.locks(given.prefix), given.limit):
            rows += [_holder(lock.key, holder) for holder in lock.holders] or [
                {"key": lock.key, "holder": None}
            ]
            if given.waiters:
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
    columns = (*_LOCK_COLUMNS, "waiter", "waited") if given.waiters else _LOCK_COLUMNS
    out.table(
        rows,
        columns,
        "no locks" if not given.prefix else f"no locks that start with {printable(given.prefix)}",
    )
    return 0


def members(given: argparse.Namespace, out: Output) -> int:
    """Lists the members, removes one, or issues a join token."""
    with connect(given) as client:
        if given.join_token is not None:
            token = client.admin.join_token_create(given.join_token, ttl=given.ttl)
            out.value({"node": given.join_token, "token": token, "ttl": given.ttl}, token)
        elif given.remove is not None:
            _with_progress(
                out,
                f"removing {printable(given.remove)}",
                lambda: client.admin.remove_member(given.remove),
            )
            out.value({"removed": given.remove}, f"{printable(given.remove)} is no member any more")
        else:
            seen = _survey(client, given.timeout)
            out.table(seen.rows, _MEMBER_COLUMNS, "no members")
            return seen.judge(out)
    return 0


def transfer(given: argparse.Namespace, out: Output) -> int:
    """Hands the leadership to another member."""
    with connect(given) as client:
        _with_progress(
            out,
            f"handing over to {printable(given.to)}",
            lambda: client.admin.transfer_leader(given.to),
        )
        out.value({"leader": given.to}, f"{printable(given.to)} leads")
    return 0


def acl(given: argparse.Namespace, out: Output) -> int:
    """Prints the rights and shares of clients, or replaces them."""
    if given.replace is not None:
        text = sys.stdin.read() if given.replace == "-" else text_of(given.replace)
        if not text.strip():
            raise tenure.InvalidArgumentError(
                f"{given.replace}: is empty; --remove lets every client do everything"
            )
        with connect(given) as client:
            client.admin.set_acl(text)
        out.value(text, "the rights are replaced")
        return 0
    if given.remove:
        with connect(given) as client:
            client.admin.set_acl("")
        out.value(None, _ALL_ALLOWED)
        return 0
    with connect(given) as client:
        text = client.admin.acl()
    if text or out.as_json:
        out.value(text or None, text.rstrip("\n"))
    else:
        print(_ALL_ALLOWED, file=sys.stderr)
    return 0


@dataclasses.dataclass(frozen=True)
class _Survey:
    """The state of the cluster, from querying each member individually."""

    leader: str | None
    term: int
    majority: bool
    rows: list[dict[str, Any]]

    @property
    def answers(self) -> str:
        """Text that says how many members answer."""
        return f"{sum(row['answers'] for row in self.rows)} of {len(self.rows)} answer"

    @property
    def _most_answer(self) -> bool:
        answering = [row for row in self.rows if row["answers"]]
        return 2 * len(answering) > len(self.rows)

    def judge(self, out: Output) -> int:
        """Returns the exit status and prints problems to standard error."""
        silent = [row for row in self.rows if not row["answers"]]
        if not out.as_json:
            for row in silent:
                out.error(
                    "unreachable",
                    (
                        f"{row['name'] or row['address']} is silent: "
                        f"{row['error'] or 'it was not reached'}"
                    ),
                )
        if not self.majority:
            lacks = "no member leads" if self._most_answer else "no majority"
            out.error("UNAVAILABLE", f"{lacks}: {self.answers}{self._remedy(silent)}")
            return EX_UNAVAILABLE
        return 1 if silent else 0

    def _remedy(self, silent: list[dict[str, Any]]) -> str:
        if not self.rows:
            return "; a cluster is founded when all founders run"
        if all("Connection refused" in row["error"] for row in self.rows):
            return "; start the members, or correct the addresses"
        if len(silent) == len(self.rows):
            return "; if they run, look at the settings of TLS (--config)"
        if self._most_answer:
            return "; an election takes a second or two, and longer if disks are slow"
        return "; start the silent members with the directories that they had" if silent else ""


def _survey(client: tenure.Node, timeout: float) -> _Survey:
    told = json.loads(client._open.survey(timeout))
    answers = {one["name"]: one for one in told if one["name"] is not None}
    errors = {one["address"]: one["error"] for one in told}
    if not answers:
        unknown = [{"name": None, "address": address, "role": None} for address in errors]
        return _Survey(
            None,
            0,
            False,
            [{**row, **_state(False, None, errors[row["address"]])} for row in unknown],
        )
    # The leader's view is the best one. Without a leader it is that of the member with the
    # latest term.
    best = max(answers.values(), key=lambda one: (one["term"], _leads(one)))
    majority = any(one["quorum"] for one in answers.values())
    leader = next((m["name"] for m in best["members"] if m["leader"] and majority), None)
    newest = max((m["log_end"] for m in best["members"] if m["log_end"] is not None), default=None)
    rows = []
    for m in sorted(best["members"], key=lambda m: m["name"]):
        role = "leader" if m["name"] == leader else "voter" if m["voter"] else "learner"
        # A leader's figure for a silent member may be old, and so may any figure without a
        # majority.
        known = leader and m["name"] in answers and m["log_end"] is not None
        state = _state(
            m["name"] in answers,
            newest - m["log_end"] if known else None,
            errors.get(m["address"], ""),
        )
        rows.append({**m, "leader": m["name"] == leader, "role": role, **state})
    return _Survey(leader, best["term"], majority, rows)


def _state(answers: bool, behind: int | None, error: str) -> dict[str, Any]:
    return {
        "answers": answers,
        "state": "healthy" if answers else "unreachable",
        "behind": behind,
        "error": error,
    }


def _leads(one: dict[str, Any]) -> bool:
    return any(m["leader"] and m["name"] == one["name"] for m in one["members"])


def _holder(key: bytes, holder: tenure.Holder) -> dict[str, Any]:
    return {
        "key": key,
        "holder": holder.node,
        **{k: v for k, v in dataclasses.asdict(holder).items() if k != "node"},
    }


def _with_progress(out: Output, text: str, work: Callable[[], T]) -> T:
    """Runs ``work``, and reports the elapsed time if it takes more than a second."""
    done = threading.Event()

    def tell() -> None:
        waited = 0
        while not done.wait(1.0):
            waited += 1
            out.progress(f"tenure: {text}: {waited} s")

    teller = threading.Thread(target=tell, name="tenure-progress")
    teller.start()
    try:
        return work()
    finally:
        done.set()
        teller.join()
        out.progress_done()
