"""Data directories written by earlier releases open with their contents intact.

``RECORD_COMPAT=1 pytest tests/python/storage/test_compat.py`` records the fixtures for the current
release. They must not change once it is published; see ``docs/operations/upgrade.md``.
"""

from __future__ import annotations

import io
import json
import os
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Any

import pytest

import tenure
from cluster import free_address
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

FIXTURES = Path(__file__).parents[2] / "compat"
HOLDER = """
import json, os, sys, tenure
node = tenure.Node(**json.loads(sys.argv[1]))
node.wait_ready(timeout=60)
orchestrator = node.orchestrator()
orchestrator.schedule("nightly", "compaction", cron="0 3 * * *", zone="UTC", scope="singleton")
for turn in range(200):
    with node.lock("busy", metadata=b"x" * 900, timeout=60):
        pass
grants = [node.acquire(f"kept-{i}", ttl=3600, timeout=60) for i in range(10)]
print(grants[-1].token, flush=True)
os.kill(os.getpid(), 9)
"""
SETTINGS: dict[str, Any] = {
    "node_id": "n0",
    "session_ttl": 3600.0,
    "request_timeout": LIMIT,
    "wal_segment_bytes": 1 << 16,
    "snapshot_bytes": 1 << 16,
}


def settings(engine: str, path: Path) -> dict[str, Any]:
    """Returns the settings of a node with this data directory."""
    address = free_address()
    cluster = {"listen": address, "peers": f"n0={address}"} if engine == "member" else {}
    return {**SETTINGS, **cluster, "data_dir": str(path)}


def record(engine: str, path: Path) -> None:
    encoded = json.dumps(settings(engine, path / "data"))
    result = subprocess.run(
        [sys.executable, "-c", HOLDER, encoded], capture_output=True, text=True, check=False
    )
    assert result.stdout, result.stderr
    directory = FIXTURES / tenure.__version__.rpartition(".")[0]
    directory.mkdir(parents=True, exist_ok=True)
    with tarfile.open(directory / f"{engine}.tar.xz", "w:xz") as archive:
        for file_path in [*sorted((path / "data").iterdir()), *path.glob(".data.tenure")]:
            # Without the clock file, the node assumes on any machine that no time has passed.
            if file_path.name != "clock":
                content = tarfile.TarInfo(str(file_path.relative_to(path)))
                content.size = file_path.stat().st_size
                archive.addfile(content, io.BytesIO(file_path.read_bytes()))
    (directory / f"{engine}.token").write_text(result.stdout)


@pytest.fixture(scope="module", params=["durable", "member"])
def engine(request, tmp_path_factory):
    if "RECORD_COMPAT" in os.environ:
        record(request.param, tmp_path_factory.mktemp(request.param))
    return request.param


def test_directory_of_an_earlier_release_opens(engine, tmp_path):
    archives = sorted(FIXTURES.glob(f"*/{engine}.tar.xz"))
    assert archives, "no fixtures are recorded"
    for archive in archives:
        path = tmp_path / archive.parent.name
        (path / "data").mkdir(parents=True, mode=0o700)
        with tarfile.open(archive) as files:
            for file in files:
                content = files.extractfile(file)
                assert content is not None
                (path / file.name).write_bytes(content.read())
        last = int(archive.with_name(f"{engine}.token").read_text())
        with tenure.Node(**settings(engine, path / "data")) as node:
            node.wait_ready(timeout=LIMIT)
            assert node.status()["skipped_entries"] == 0
            held = wait_until(lambda node=node: list(node.locks("kept-")), "a successful read")
            assert [lock.key for lock in held] == [b"kept-%d" % i for i in range(10)]
            assert held[-1].holders[0].token == last
            with node.lock("new", timeout=LIMIT) as grant:
                assert grant.token > last
            assert node.orchestrator().get("nightly")["definition"]["cron"] == "0 3 * * *"
