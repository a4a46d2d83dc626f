"""Types of the results of shard administration. :mod:`tenure.shards` exports them."""

from __future__ import annotations

from typing import Literal, TypedDict

from tenure.replica import Problem


class ShardRange(TypedDict):
    """An inclusive range of shards."""

    first: int
    last: int


class _OptionalRangeStatus(TypedDict, total=False):
    migration: int
    """ID of a migration that includes some of the shards."""


class RangeStatus(ShardRange, _OptionalRangeStatus):
    """A range of shards that have the same owner."""

    group: str | None
    """``None`` if the shards are unassigned."""
    replicas: list[str]
    primary: str | None
    epoch: int | None
    address: str | None
    """Address at which the application's clients reach the primary."""


class MigrationAbort(TypedDict):
    """Why a migration was rolled back."""

    aborted: Literal["requested", "stalled", "unreachable", "pause_exceeded", "rejected"]


# The class syntax cannot declare `from`, which is a keyword.
_MigrationSubject = TypedDict(
    "_MigrationSubject",
    {
        "shards": list[ShardRange],
        "from": str,
        "to": str,
        "group": str,
        "replica": str | None,
        "replaces": str | None,
    },
    total=False,
)


class MigrationStatus(_MigrationSubject):
    """The state of a migration.

    A migration of shards also has the keys ``shards``, ``from`` and ``to``. A change of a group's
    replicas has ``group``, ``replica`` (the server that is added) and ``replaces`` (the server that
    is removed).
    """

    id: int
    rev: int
    """Revision of the routing table at which the migration last changed."""
    step: Literal["copy", "fence", "cleanup", "catch_up", "replace", "rollback"]
    attempt: int
    """Number of the current cutover attempt, starting at 0."""
    copied: int
    """Amount of data copied so far, in the host's unit."""
    total: int
    pause_us: int | None
    """How long the cutover paused writes."""
    age_ms: int
    idle_ms: int
    """How long the migration has run without progress."""
    note: str | None
    end: Literal["done"] | MigrationAbort | None
    """The outcome, once the migration has finished."""


class Migrations(TypedDict):
    """The migrations that the routing table knows."""

    open: list[MigrationStatus]
    """The migrations in progress, oldest first."""
    ended: list[MigrationStatus]
    """The most recently finished migrations, in the order in which they finished."""


class Explanation(Problem):
    """A problem with its subject."""

    subject: str
    """What has the problem, such as ``group g1``."""


class _PlannedArguments(TypedDict, total=False):
    shards: str
    group: str
    node: str
    replaces: str | None
    to: str
    migration: int


class PlannedChange(_PlannedArguments):
    """A change that the rebalancer would make. The other keys are the arguments of ``action``."""

    action: Literal["migrate", "abort", "add", "remove", "switchover"]
    """The method of ``Shards`` or ``Groups`` that makes the change."""


class ShardPlan(TypedDict):
    """Result of a dry run."""

    rejections: list[str]
    """Reasons why the scenario would be rejected."""
    changes: list[PlannedChange]
    notes: list[str]
    """Explanations for operators."""
