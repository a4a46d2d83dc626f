"""A node makes no secret once the system's random number generator fails."""

from __future__ import annotations

import ctypes
import errno
import platform
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest

import tenure
from cluster import free_address
from waiting import LIMIT

GETRANDOM = {"x86_64": 318, "aarch64": 278}.get(platform.machine())
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, SECCOMP_MODE_FILTER = 22, 38, 2

pytestmark = pytest.mark.skipif(
    platform.system() != "Linux" or GETRANDOM is None, reason="needs seccomp"
)


def break_getrandom() -> None:
    """Makes getrandom(2) fail with EIO on this thread."""
    instructions = [
        (0x20, 0, 0, 0),  # Load the number of the system call.
        (0x15, 0, 1, GETRANDOM),  # Skip one instruction unless it is getrandom.
        (0x06, 0, 0, 0x0005_0000 | errno.EIO),  # Fail.
        (0x06, 0, 0, 0x7FFF_0000),  # Allow.
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *i) for i in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    prctl, word = ctypes.CDLL(None).prctl, ctypes.c_ulong
    assert prctl(PR_SET_NO_NEW_PRIVS, word(1), word(0), word(0), word(0)) == 0
    assert prctl(PR_SET_SECCOMP, word(SECCOMP_MODE_FILTER), program) == 0


@pytest.mark.parametrize(
    "make_secret",
    [
        lambda node: node.admin.join_token_create("b"),
        lambda node: node.admin.gossip_key("rotate"),
        lambda node: node.session("other"),
    ],
    ids=["join token", "gossip key", "session"],
)
def test_secret_is_refused_and_the_node_keeps_working(tmp_path, make_secret):
    address = free_address()
    settings = {"listen": address, "peers": f"a={address}", "request_timeout": LIMIT}
    with (
        tenure.Node(node_id="a", data_dir=tmp_path / "a", **settings) as node,
        ThreadPoolExecutor(1) as thread,
    ):
        node.wait_ready(timeout=LIMIT)
        # On each thread, the first hash table reads the generator, and panics if that fails.
        thread.submit(lambda: node.session("first").close()).result(LIMIT)
        thread.submit(break_getrandom).result(LIMIT)
        with pytest.raises(tenure.errors.IoError, match="cannot read random numbers"):
            thread.submit(make_secret, node).result(LIMIT)
        with node.lock("k", timeout=LIMIT) as grant:
            assert grant.token > 0
