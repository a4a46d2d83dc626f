"""Statements for operators: ``SHOW LOCKS``, ``DRAIN NODE db-1``.

``docs/statements.md`` lists them, and the tables that ``SHOW`` reads.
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
    """Answer to a statement."""

    tag: str
    """First words of the statement: ``SHOW``, ``DRAIN NODE``."""
    columns: tuple[str, ...]
    """Names of the columns; none for a statement without rows."""
    types: tuple[str, ...]
    """Types of the columns, as PostgreSQL names them."""
    rows: tuple[tuple[Any, ...], ...]
    """Rows. A ``timestamptz`` is a ``datetime`` in UTC."""
    notice: str | None = None
    """Warning, for people."""

    def dicts(self) -> list[dict[str, Any]]:
        """Returns each row with the names of its columns."""
        return [dict(zip(self.columns, row, strict=True)) for row in self.rows]


class Statements:
    """Executes statements, and keeps what ``SET`` has changed. Any thread may use it."""

    def __init__(self, node: object, open_: _core.Statements) -> None:
        self._node = node  # Keeps the node alive.
        self._open = open_

    def execute(self, statement: str) -> StatementResult:
        """Executes one statement.

        Raises ``InvalidArgumentError`` for a text that is none, with the place, and the errors of
        the cluster. Their messages end with the code that SQL has for them: ``(SQLSTATE 42601)``.
        """
        answer = json.loads(self._open.execute(statement))
        types = tuple(column["type"] for column in answer["columns"])
        return StatementResult(
            tag=answer["tag"],
            columns=tuple(column["name"] for column in answer["columns"]),
            types=types,
            rows=tuple(tuple(map(_value, row, types)) for row in answer["rows"]),
            notice=answer["notice"],
        )


def _value(value: Any, type_: str) -> Any:
    if value is None or type_ != "timestamptz":
        return value
    return _EPOCH + timedelta(milliseconds=value)
