"""``tenure exec`` refuses a large wrong script in little memory, and runs none of it."""

from __future__ import annotations

import resource
import subprocess

import pytest

from shell import COMMAND, LONG_TIMEOUTS
from waiting import LIMIT

pytestmark = pytest.mark.suite("variants")

MIB = 1 << 20


def limit_memory():
    resource.setrlimit(resource.RLIMIT_DATA, (256 * MIB, 256 * MIB))


@pytest.mark.parametrize(
    ("repeated", "size", "cause"),
    [
        ("1,2,3,4,5,6,7,8\n", 15 * MIB, 'line 2: unknown statement "1"'),
        ("(", 15 * MIB, "line 2: expected a statement"),
        (",a", 15 * MIB, "the limit is 1048576"),
        ("END;", 4 * MIB, 'line 3: unknown statement "RELASE"'),
    ],
    ids=["csv", "brackets", "one statement", "late typo"],
)
def test_wrong_script_is_refused(member, repeated, size, cause):
    node, address = member
    grant = node.acquire("k", ttl=600, timeout=LIMIT)
    start = "RELEASE LOCK k; SET search_path = a\n"
    result = subprocess.run(
        [*COMMAND, "exec", "--connect", address, *LONG_TIMEOUTS],
        input=start + repeated * (size // len(repeated)) + "\nRELASE LOCK k",
        capture_output=True,
        text=True,
        timeout=LIMIT,
        preexec_fn=limit_memory,
        check=False,
    )
    assert (result.returncode, result.stdout, cause in result.stderr) == (64, "", True), result
    assert node.holder("k").token == grant.token
    grant.release()
