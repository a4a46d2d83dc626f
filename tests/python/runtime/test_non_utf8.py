"""Keys and messages that are not valid UTF-8, as file names can be.

Python represents each invalid byte as a lone surrogate, such as ``"\\udcff"``.
"""

from __future__ import annotations

import os
import subprocess
import threading

import pytest

import tenure
from shell import COMMAND, values
from waiting import LIMIT, scaled_ms, wait_until

LONG_TIMEOUT = ["--set", f"request_timeout_ms={scaled_ms(30_000)}"]
NAME = b"old\xff"
FAILED = ValueError(f"cannot read {NAME.decode(errors='surrogateescape')}")


def fail(*_: object) -> None:
    raise FAILED


def test_a_task_that_fails_says_why(
    node,
):
    with node.orchestrator(ramp_up=0) as orch:
        orch.task("read")(fail)
        orch.schedule("s", "read", every=86400, scope="singleton")
        run = orch.run_now("s")
        wait_until(lambda: orch.run(run)["state"] == "failed")
        assert "ValueError: cannot read old" in orch.run(run)["reason"]


def test_a_host_of_the_catalog_that_fails_once_goes_on(
    node,
):
    applied = threading.Event()
    failures = [FAILED]

    def apply(batch: tenure.catalog.CatalogBatch) -> None:
        if failures:
            raise failures.pop()
        applied.set()

    with node.catalog(kinds=["collection"], apply=apply) as catalog:
        with catalog.change() as change:
            change.create("collection", "orders")
        assert applied.wait(LIMIT)


class Failing:
    """Lock service whose methods always fail."""

    node_id = "n"
    capabilities = tenure.plug.Capabilities()
    try_acquire = release = holder = fail


def test_a_lock_service_that_fails_says_why():
    with (
        tenure.Node(lock_service=Failing()) as node,
        pytest.raises(tenure.errors.LockServiceError, match="cannot read old"),
    ):
        node.try_acquire("k")


def command(*arguments: str | bytes, **environment: str) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(
        [*COMMAND, *arguments],
        capture_output=True,
        timeout=4 * LIMIT,
        env={**os.environ, **environment},
        check=False,
    )


@pytest.mark.parametrize("verb", [["lock"], ["once", "--every", "1h"]])
def test_a_program_runs_under_any_name(service, verb):
    at = ["--connect", service.address, *LONG_TIMEOUT]
    ended = command(*verb, *at, NAME, "--", "printenv", "TENURE_LOCK_KEY", "TENURE_JOB")
    assert (ended.stdout, ended.stderr) == (NAME + b"\n", b"")


def test_any_name_is_listed(service):
    at = ["--connect", service.address, *LONG_TIMEOUT]
    with (
        tenure.connect(service.address, request_timeout=LIMIT) as client,
        client.lock("sch\N{SNOWMAN}n"),
    ):
        grant = client.acquire(NAME)
        (row,) = values(command("locks", "--json", *at, NAME).stdout.decode())
        assert row["key"] == "old\\xff"
        shown = command("locks", *at, PYTHONIOENCODING="ascii")
        assert (shown.returncode, shown.stderr) == (0, b"")
        assert b"\nsch\\u2603n " in shown.stdout
        assert b"taken away" in command("locks", *at, "--force-release", NAME).stdout
        assert grant.lost.wait(LIMIT)


@pytest.mark.suite("integration")
def test_a_file_that_is_no_text_is_named(tmp_path):
    settings = tmp_path / "settings"
    settings.write_bytes(b"node_id = " + NAME)
    for arguments in (["status", "--config"], ["acl", "--replace"]):
        ended = command(*arguments, str(settings), "--connect", "127.0.0.1:1")
        said = f"tenure: {settings}: byte 13 is not UTF-8\n".encode()
        assert (ended.returncode, ended.stderr) == (64, said)
