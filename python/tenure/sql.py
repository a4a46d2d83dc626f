"""Exposes the tables of ``docs/statements.md`` inside a PostgreSQL server.

``tenure sql --print`` prints the output of :func:`script`, which creates the schema ``tenure`` with
one view per table and a function that executes statements. They call this module through PL/Python.
See ``docs/sql.md`` for a guide.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NoReturn

import tenure
from tenure import _core

_SQLSTATE = re.compile(r" \(SQLSTATE (\w{5})\)$")

_HEAD = """\
-- The schema `tenure`: locks, gates, members and shards of a cluster as tables.
-- Made by `tenure sql --print`. Run it again after an upgrade: it replaces the settings, and keeps
-- grants and all that depends on the tables.
BEGIN;
SET LOCAL client_min_messages = warning;
CREATE EXTENSION IF NOT EXISTS plpython3u;
CREATE SCHEMA IF NOT EXISTS tenure;
CREATE SCHEMA IF NOT EXISTS tenure_private;
DO $tenure$
DECLARE
  found record;
BEGIN
  -- The owner of a schema could replace what superusers run there.
  FOR found IN SELECT nspname, rolname FROM pg_namespace JOIN pg_roles r ON r.oid = nspowner
    WHERE nspname IN ('tenure', 'tenure_private') AND NOT rolsuper
  LOOP
    RAISE 'the schema % belongs to %, who is no superuser: rename it or drop it',
      found.nspname, found.rolname;
  END LOOP;
END
$tenure$;
CREATE TABLE IF NOT EXISTS tenure_private.settings (name text PRIMARY KEY, value text NOT NULL);
DELETE FROM tenure_private.settings;
"""

_ENTER = """\
  import sys
  if "tenure" not in GD:
    found = plpy.execute("SELECT name, value FROM tenure_private.settings")
    settings = {row["name"]: row["value"] for row in found}
    path = settings.pop("python_path", None)
    if path and path not in sys.path:
      sys.path.append(path)
    from tenure import sql
    GD["tenure"] = sql.Backend(plpy, settings)
"""

_ROWS = """
CREATE OR REPLACE FUNCTION tenure_private.rows(name text) RETURNS SETOF record
LANGUAGE plpython3u SECURITY DEFINER SET search_path = pg_catalog AS $tenure$
{enter}  return GD["tenure"].rows(name)
$tenure$;
"""

# The function returns the view's row type, because PostgreSQL can add columns when it replaces a
# view, but not when it replaces a function.
_TABLE = """
CREATE OR REPLACE VIEW tenure.{name} AS
  SELECT * FROM tenure_private.rows('{name}') AS ({columns});
CREATE OR REPLACE FUNCTION tenure.{name}(prefix text DEFAULT '') RETURNS SETOF tenure.{name}
LANGUAGE plpython3u SECURITY DEFINER SET search_path = pg_catalog AS $tenure$
{enter}  return GD["tenure"].rows("{name}", prefix)
$tenure$;
COMMENT ON VIEW tenure.{name} IS {text};
{comments}"""

_TAIL = """
CREATE OR REPLACE FUNCTION tenure.execute(statement text) RETURNS SETOF json
LANGUAGE plpython3u SECURITY DEFINER SET search_path = pg_catalog AS $tenure$
{enter}  return GD["tenure"].execute(statement)
$tenure$;
COMMENT ON FUNCTION tenure.execute IS 'Executes a statement, such as DRAIN NODE db-1.';
REVOKE EXECUTE ON FUNCTION tenure.execute FROM PUBLIC;
COMMIT;
"""


def _quoted(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def script(settings: Mapping[str, str]) -> str:
    """Returns the SQL script that creates the schema ``tenure``.

    ``settings`` are client settings and must include ``connect``. A superuser must run the script,
    because PL/Python runs with all privileges of the server process.
    """
    parts = [_HEAD]
    kept = {**settings, "python_path": str(Path(tenure.__file__).resolve().parent.parent)}
    for name, value in kept.items():
        row = f"{_quoted(name)}, {_quoted(value)}"
        parts.append(f"INSERT INTO tenure_private.settings VALUES ({row});\n")  # noqa: S608
    parts.append(_ROWS.format(enter=_ENTER))
    for name, text, columns in _core.tables():
        comments = "".join(
            f"COMMENT ON COLUMN tenure.{name}.{column} IS {_quoted(meaning)};\n"
            for column, _, meaning in columns
        )
        parts.append(
            _TABLE.format(
                name=name,
                columns=", ".join(f"{column} {type_}" for column, type_, _ in columns),
                enter=_ENTER,
                text=_quoted(text),
                comments=comments,
            )
        )
    parts.append(_TAIL.format(enter=_ENTER))
    return "".join(parts)


_PARAMETERS = ("tenure.read_consistency", "tenure.ddl_wait")
"""Statement parameters. PostgreSQL stores their ``SET`` values per connection."""


class Backend:
    """Cluster client inside one PostgreSQL backend process. ``plpy`` is the PL/Python module."""

    def __init__(self, plpy: Any, settings: Mapping[str, str]) -> None:
        self._plpy = plpy
        others: Any = {name: value for name, value in settings.items() if name != "connect"}
        try:
            self._client = tenure.connect(settings["connect"], **others)
        except tenure.Error as error:
            self._refuse(error)
        self._statements = self._client.admin.statements()
        self._parameters = dict.fromkeys(_PARAMETERS, "")

    def rows(self, table: str, prefix: str = "") -> list[dict[str, Any]]:
        """Returns the rows of a table that match ``prefix``: ``orders/`` or ``orders/%``."""
        like = f" LIKE {_quoted(prefix.removesuffix('%') + '%')}" if prefix else ""
        return self._run(f"SHOW {table}{like}").dicts()

    def execute(self, statement: str) -> list[str]:
        """Executes a statement, and returns its rows as JSON."""
        return [json.dumps(row, default=str) for row in self._run(statement).dicts()]

    def _run(self, statement: str) -> tenure.statements.StatementResult:
        try:
            self._take_parameters()
            return self._statements.execute(statement)
        except tenure.Error as error:
            self._refuse(error)

    def _take_parameters(self) -> None:
        for name, present in self._parameters.items():
            found = self._plpy.execute(f"SELECT current_setting('{name}', true) AS value")
            value = found[0]["value"] or ""
            if value != present:
                order = f"SET {name} = {_quoted(value)}" if value else f"RESET {name}"
                self._statements.execute(order)
                self._parameters[name] = value

    def _refuse(self, error: tenure.Error) -> NoReturn:
        text = str(error)
        found = _SQLSTATE.search(text)
        state = found[1] if found else "XX000"
        self._plpy.error(_SQLSTATE.sub("", text), sqlstate=state)
        raise AssertionError("plpy.error returns")
