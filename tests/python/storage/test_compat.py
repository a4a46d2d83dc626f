"""Data directories written by earlier builds open with their contents intact.

``recordings.py`` records them. Once recorded, a file in ``tests/compat`` never changes.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import re
import subprocess

import pytest
from recordings import MEMBERS, observe, open_nodes, unpack

import tenure
from cluster import free_address
from paths import ROOT
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")

FIXTURES = ROOT / "tests/compat"
FINAL_SINCE = "f98cb5342e96086edca123b37250de9d5ed6dd80"
"""The commit from which every recording is final. Before it, some were recorded again."""


def archives(*names):
    paths = sorted(path for name in names for path in FIXTURES.glob(f"*/{name}.tar.xz"))
    assert paths, "no fixtures are recorded"
    return pytest.mark.parametrize("archive", paths, ids=lambda p: str(p.relative_to(FIXTURES)))


def git(*arguments):
    """Returns the output of git, which is empty outside a repository that has the history."""
    command = ["git", *arguments]
    return subprocess.run(command, cwd=FIXTURES, capture_output=True, text=True, check=False).stdout


def test_recorded_files_never_change():
    files = (path for path in FIXTURES.glob("*/**/*") if path.is_file())
    found = {
        f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.relative_to(FIXTURES)}"
        for path in files
    }
    listed = set((FIXTURES / "SHA256SUMS").read_text().splitlines())
    # The list could be rewritten with a file, so all its lines since FINAL_SINCE count.
    history = git("show", f"{FINAL_SINCE}:./SHA256SUMS")
    has_all_commits = git("rev-parse", "--is-shallow-repository") == "false\n"
    assert history or not has_all_commits, "the history was rewritten; update FINAL_SINCE"
    history += git("log", "--patch", "--format=", f"{FINAL_SINCE}..", "--", "SHA256SUMS")
    ever = set(re.findall(r"^\+?([0-9a-f]{64}  .*)", history, re.MULTILINE))
    assert (listed | ever) - found == set(), "restore these files: users have stored such data"
    assert found - listed == set(), "append these lines to tests/compat/SHA256SUMS"


@archives("durable", "member")
def test_directory_of_one_node_opens(archive, tmp_path):
    unpack(archive, tmp_path)
    address = free_address()
    cluster = {"listen": address, "peers": f"n0={address}"} if "member" in archive.name else {}
    last = int(archive.with_suffix("").with_suffix(".token").read_text())
    settings = {"data_dir": str(tmp_path / "data"), "request_timeout": LIMIT, **cluster}
    with tenure.Node(node_id="n0", **settings) as node:
        node.wait_ready(timeout=LIMIT)
        assert node.status()["skipped_entries"] == 0
        held = wait_until(lambda: list(node.locks("kept-")), "a successful read")
        assert [lock.key for lock in held] == [b"kept-%d" % i for i in range(10)]
        assert held[-1].holders[0].token == last
        with node.lock("new", timeout=LIMIT) as grant:
            assert grant.token > last
        assert node.orchestrator().get("nightly")["definition"]["cron"] == "0 3 * * *"


@archives(*MEMBERS)
def test_every_feature_finds_what_it_has_stored(archive, tmp_path):
    unpack(archive, tmp_path)
    expected = json.loads((tmp_path / "expected.json").read_text())
    last = expected["token"]
    for _ in ("the first start", "a restart"):
        with contextlib.ExitStack() as stack:
            nodes, _ = open_nodes(stack, tmp_path, MEMBERS[archive.name.partition(".")[0]])
            for node in nodes:
                assert observe(node) == expected["seen"]
                with node.lock("new", timeout=LIMIT) as grant:
                    assert grant.token > last
                    last = grant.token


@pytest.mark.parametrize("name", MEMBERS)
def test_only_the_operator_finishes_the_upgrade_that_forced_releases_need(name, tmp_path):
    unpack(FIXTURES / f"0.3/{name}.tar.xz", tmp_path)
    with contextlib.ExitStack() as stack:
        (node, *_), _ = open_nodes(stack, tmp_path, MEMBERS[name])

        def level_after_evicting(half):
            assert node.revoke(f"kept/{half}/shared") == 1
            assert node.force_release(f"kept/{half}/exclusive")
            assert node.holder(f"kept/{half}/exclusive") is None
            return node.status()["ledger_level"][0]

        assert level_after_evicting("first") == 3
        before = node.acquire("before", timeout=LIMIT)
        wait_until(lambda: node.admin.finish_upgrade() is None, "every member is connected")
        assert level_after_evicting("second") == node.status()["level"]
        # Only now do the tokens follow the clock.
        after = node.acquire("after", timeout=LIMIT)
        assert before.token < 1 << 32 < 1 << 50 < after.token


def contents(path):
    return {file: file.read_bytes() for file in path.rglob("*") if file.is_file()}


@pytest.mark.parametrize(
    "archive",
    [*sorted(FIXTURES.glob("unsupported/*")), FIXTURES / "format-0/changed-rule.tar.xz"],
    ids=lambda path: path.name,
)
def test_unreadable_directory_is_refused_with_advice_and_unchanged(archive, tmp_path):
    unpack(archive, tmp_path)
    (directory,) = (path for path in tmp_path.iterdir() if path.is_dir())
    before = contents(tmp_path)
    with pytest.raises(tenure.errors.DataVersionError, match="the build that wrote it") as refusal:
        tenure.Node(data_dir=str(directory))
    assert "corrupt" not in str(refusal.value)
    assert contents(tmp_path) == before
