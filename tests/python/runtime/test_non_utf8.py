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


def test_task_failure_with_a_non_utf8_message_is_reported(node):
    with node.orchestrator() as orch:
        orch.task("read")(fail)
        orch.schedule("s", "read", every=86400, scope="singleton")
        run = orch.run_now("s")
        wait_until(lambda: orch.run(run)["state"] == "failed")
        assert "ValueError: cannot read old" in orch.run(run)["reason"]


def test_catalog_batch_is_retried_after_a_non_utf8_error(node):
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


def test_lock_service_failure_with_a_non_utf8_message_is_reported():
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


@pytest.mark.parametrize("subcommand", [["lock"], ["once", "--every", "1h"]])
def test_cli_passes_a_non_utf8_name_to_its_child(service, subcommand):
    options = ["--connect", service.address, *LONG_TIMEOUT]
    result = command(*subcommand, *options, NAME, "--", "printenv", "TENURE_LOCK_KEY", "TENURE_JOB")
    # The name is escaped, because a variable cannot hold every name, such as one with a NUL byte.
    assert (result.stdout, result.stderr) == (b"old\\xff\n", b"")


def test_cli_lists_non_utf8_and_non_ascii_keys(service):
    options = ["--connect", service.address, *LONG_TIMEOUT]
    with (
        tenure.connect(service.address, request_timeout=LIMIT) as client,
        client.lock("sch\N{SNOWMAN}n"),
    ):
        grant = client.acquire(NAME)
        (row,) = values(command("locks", "list", "--json", *options, NAME).stdout.decode())
        assert row["key"] == "old\\xff"
        shown = command("locks", "list", *options, LC_ALL="C")
        assert (shown.returncode, shown.stderr) == (0, b"")
        assert "\nsch\N{SNOWMAN}n ".encode() in shown.stdout
        assert b"force-released" in command("locks", "release", *options, NAME).stdout
        assert grant.lost.wait(LIMIT)


@pytest.mark.suite("integration")
def test_non_utf8_file_is_named_in_the_error(tmp_path):
    settings = tmp_path / "settings"
    settings.write_bytes(b"node_id = " + NAME)
    for arguments in (["status", "--config"], ["acl", "set"]):
        result = command(*arguments, str(settings), "--connect", "127.0.0.1:1")
        cause = "line 1 is not UTF-8 text; save the file as UTF-8"
        expected = f"tenure: cannot read {settings}: {cause}\n".encode()
        assert (result.returncode, result.stderr) == (64, expected)
