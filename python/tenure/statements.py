"""Administrative SQL statements, such as ``SHOW LOCKS`` and ``DRAIN NODE db-1``.

``docs/reference/statements.md`` lists the statements and the tables that ``SHOW`` reads.

Experimental: this API may change in any release.
"""

from __future__ import annotations

import dataclasses
import json
from datetime import datetime, timedelta, timezone
from typing import Any

from tenure import _core

__all__ = ["StatementResult", "Statements"]

_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)


@dataclasses.dataclass(frozen=True)
class StatementResult:
    """Result of a statement."""

    tag: str
    """Command tag, such as ``SHOW`` or ``DRAIN NODE``."""
    columns: tuple[str, ...]
    """Column names. Empty if the statement returns no rows."""
    types: tuple[str, ...]
    """PostgreSQL type names of the columns."""
    rows: tuple[tuple[Any, ...], ...]
    """Rows. A ``timestamptz`` is a ``datetime`` in UTC."""
    notice: str | None = None
    """Human-readable warning, if any."""

    def dicts(self) -> list[dict[str, Any]]:
        """Returns the rows as dicts keyed by column name."""
        return [dict(zip(self.columns, row, strict=True)) for row in self.rows]


class Statements:
    """A statement session, which keeps ``SET`` parameters between calls. It is thread-safe."""

    def __init__(self, node: object, open_: _core.Statements) -> None:
        self._node = node  # Keeps the node alive.
        self._open = open_

    def execute(self, statement: str) -> StatementResult:
        """Executes one statement.

        Raises ``InvalidArgumentError`` with the position of a syntax error, or an error from the
        cluster. Messages end with the SQL error code, such as ``(SQLSTATE 42601)``.
        """
        response = json.loads(self._open.execute(statement))
        types = tuple(column["type"] for column in response["columns"])
        return StatementResult(
            tag=response["tag"],
            columns=tuple(column["name"] for column in response["columns"]),
            types=types,
            rows=tuple(tuple(map(_value, row, types)) for row in response["rows"]),
            notice=response["notice"],
        )


def _value(value: Any, type_: str) -> Any:
    if value is None or type_ != "timestamptz":
        return value
    return _EPOCH + timedelta(milliseconds=value)
