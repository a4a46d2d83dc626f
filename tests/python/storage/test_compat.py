"""Data directories written by earlier releases open with their contents intact.

``RECORD_COMPAT=1 pytest tests/python/storage/test_compat.py`` records the fixtures for the current
release. They must not change once it is published; see ``docs/upgrade.md``.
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

ROOT = Path(__file__).parents[2] / "compat"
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


def settings(form: str, where: Path) -> dict[str, Any]:
    """Returns the settings of a node whose data directory is ``where``."""
    address = free_address()
    cluster = {"listen": address, "peers": f"n0={address}"} if form == "member" else {}
    return {**SETTINGS, **cluster, "data_dir": str(where)}


def record(form: str, where: Path) -> None:
    given = json.dumps(settings(form, where / "data"))
    ended = subprocess.run(
        [sys.executable, "-c", HOLDER, given], capture_output=True, text=True, check=False
    )
    assert ended.stdout, ended.stderr
    folder = ROOT / tenure.__version__.rpartition(".")[0]
    folder.mkdir(parents=True, exist_ok=True)
    with tarfile.open(folder / f"{form}.tar.xz", "w:xz") as archive:
        for path in [*sorted((where / "data").iterdir()), where / ".data.tenure"]:
            # Without its clock, no time has passed for the node since, wherever it is opened.
            if path.name != "clock":
                content = tarfile.TarInfo(str(path.relative_to(where)))
                content.size = path.stat().st_size
                archive.addfile(content, io.BytesIO(path.read_bytes()))
    (folder / f"{form}.token").write_text(ended.stdout)


@pytest.fixture(scope="module", params=["durable", "member"])
def form(request, tmp_path_factory):
    if "RECORD_COMPAT" in os.environ:
        record(request.param, tmp_path_factory.mktemp(request.param))
    return request.param


def test_a_directory_of_an_earlier_release_opens(form, tmp_path):
    archives = sorted(ROOT.glob(f"*/{form}.tar.xz"))
    assert archives, "nothing is recorded"
    for archive in archives:
        where = tmp_path / archive.parent.name
        (where / "data").mkdir(parents=True, mode=0o700)
        with tarfile.open(archive) as files:
            for file in files:
                content = files.extractfile(file)
                assert content is not None
                (where / file.name).write_bytes(content.read())
        last = int(archive.with_name(f"{form}.token").read_text())
        with tenure.Node(**settings(form, where / "data")) as node:
            node.wait_ready(timeout=LIMIT)
            assert node.status()["skipped_entries"] == 0
            held = wait_until(lambda node=node: node.locks("kept-"), "the ledger answers")
            assert [lock.key for lock in held] == [b"kept-%d" % i for i in range(10)]
            assert held[-1].holders[0].token == last
            with node.lock("new", timeout=LIMIT) as grant:
                assert grant.token > last
            assert node.orchestrator().get("nightly")["definition"]["cron"] == "0 3 * * *"
