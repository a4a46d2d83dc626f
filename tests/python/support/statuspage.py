"""Serves the status page with canned responses: ``/NAME/`` shows the scenario ``NAME``.

The scenarios are in ``tests/python/ops/scenarios.json``. A scenario inherits the fields of the one
that it ``extends``, and may override them.
"""

from __future__ import annotations

import json
import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qs, urlsplit

import pytest

from paths import ROOT

if TYPE_CHECKING:
    from browser import Browser

PAGE = ROOT / "src/http/page"
SCENARIOS = ROOT / "tests/python/ops/scenarios.json"
TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript"}
POLICY = re.findall(r'"(default-src [^"]+)"', (ROOT / "src/http/page.rs").read_text())[0]
SETUP_HINT = "run `scripts/setup.sh .venv browser`"


def open_browser(profile: Path) -> Browser:
    """Starts Chromium, or skips the calling test if Chromium or selenium is not installed."""
    browser = pytest.importorskip("browser", reason=f"cannot import selenium; {SETUP_HINT}")
    if missing := browser.missing():
        pytest.skip(f"cannot find {' and '.join(missing)}; {SETUP_HINT}")
    return browser.Browser(profile)


def scenarios() -> dict[str, dict[str, Any]]:
    """Returns each scenario's response to ``GET /status?cluster``."""
    found: dict[str, dict[str, Any]] = {}
    for name, fields in json.loads(SCENARIOS.read_text()).items():
        found[name] = {**found.get(fields.pop("extends", ""), {}), **fields}
    return found


class StatusServer(ThreadingHTTPServer):
    """HTTP server on a background thread. Tests may change its responses at any time."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.statuses = scenarios()
        self.search_only_locks: list[dict[str, Any]] = []
        """Locks that only a prefix search returns."""
        self.unreachable = False
        """Whether to close connections without responding."""
        self.token = ""
        """Bearer token that status requests require, or empty for none."""
        self._thread = threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True)

    def __enter__(self) -> StatusServer:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self._thread.join()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    server: StatusServer
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        if self.server.unreachable:
            self.close_connection = True
            return
        url = urlsplit(self.path)
        _, name, path = url.path.split("/", 2)
        file = PAGE / (path or "index.html")
        if path.startswith("status"):
            self._status(name, path, parse_qs(url.query, keep_blank_values=True))
        elif file.is_file() and name in self.server.statuses:
            self._respond(200, TYPES.get(file.suffix, "text/plain"), file.read_bytes())
        else:
            self._respond(404, "text/plain", b"")

    def _status(self, name: str, path: str, query: dict[str, list[str]]) -> None:
        expected = f"Bearer {self.server.token}"
        if self.server.token and self.headers["Authorization"] != expected:
            self._respond(401, "text/plain", b"")
            return
        response = self.server.statuses[name]
        if path == "status/search":
            locks = [*(response["locks"] or []), *self.server.search_only_locks]
            locks = [lock for lock in locks if lock["key"].startswith(query["text"][0])]
            response = {"locks": {"rows": locks}, "schedules": {"rows": []}, "groups": {"rows": []}}
        self._respond(200, "application/json", json.dumps(response).encode())

    def _respond(self, status: int, kind: str, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Type", f"{kind}; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Content-Security-Policy", POLICY)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Logs nothing."""
