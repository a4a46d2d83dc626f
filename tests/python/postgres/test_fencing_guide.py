"""The guide to fencing writes, against a stock PostgreSQL server."""

from __future__ import annotations

import pytest

from docpages import examples
from waiting import LIMIT

pytestmark = pytest.mark.suite("postgres")


def test_stale_token_is_rejected(start_postgres, service, program, monkeypatch):
    server = start_postgres("a", stock=True)
    monkeypatch.setenv("PGHOST", server.host)
    monkeypatch.setenv("PGPORT", server.port)
    monkeypatch.setenv("PGUSER", "postgres")
    monkeypatch.setenv("TENURE_CONNECT", service.address)
    code, output = examples("postgresql-fencing")
    result = program(code.replace("tenure.connect()", f"tenure.connect(request_timeout={LIMIT})"))
    assert (result.returncode, result.stdout) == (0, output), result.stderr
    assert server.execute("SELECT line FROM journal ORDER BY line") == ["first", "second"]
