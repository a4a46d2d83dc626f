"""The address sanitizer detects deliberate memory errors in the extension's Rust code."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from asanlog import EXTENSION, faults
from tenure import _core

SETUP = """
import ctypes, gc, tenure
node = tenure.Node(node_id="n1")
session = node.session("s")
core = session._core
"""
MEMORY_ERRORS = {
    # An object is freed while its owner still uses it.
    "heap-use-after-free": """
ctypes.CDLL(None).free(ctypes.c_void_p(id(core) - (16 if gc.is_tracked(core) else 0)))
core.inherited()
""",
    # A record claims to be longer than it is.
    "heap-buffer-overflow": """
record = b"".join([b"TNR"])
ctypes.c_ssize_t.from_address(id(record) + 16).value = 24
tenure._core.read_epoch(record)
""",
    # The only pointers to an allocation are overwritten.
    "leak": """
session.close()
node.close()
ctypes.pythonapi.Py_IncRef(ctypes.py_object(core))
ctypes.memset(id(core) + 16, 0, type(core).__basicsize__ - 16)
""",
    "none": "",
}

pytestmark = [
    pytest.mark.suite("asan"),
    pytest.mark.skipif(
        "TENURE_ASAN" not in os.environ, reason="needs the build of make test-all PARTS=asan"
    ),
]


def test_loaded_extension_is_instrumented():
    undefined = subprocess.run(
        ["nm", "-D", "--undefined-only", _core.__file__], capture_output=True, text=True, check=True
    ).stdout
    assert "__asan_report_load8" in undefined
    assert "libasan" in Path("/proc/self/maps").read_text()


@pytest.mark.parametrize("error_kind", sorted(MEMORY_ERRORS))
def test_deliberate_memory_error_is_detected(tmp_path, error_kind):
    environment = {
        **os.environ,
        "ASAN_OPTIONS": f"{os.environ['ASAN_OPTIONS']}:log_path={tmp_path}/log",
    }
    subprocess.run(
        [sys.executable, "-c", SETUP + MEMORY_ERRORS[error_kind]],
        env=environment,
        timeout=120,
        check=False,
    )
    reports = [fault for report in tmp_path.glob("log.*") for fault in faults(report.read_text())]
    if error_kind == "none":
        assert reports == []
    elif error_kind == "leak":
        assert reports
        assert all(fault.startswith("Direct leak") for fault in reports)
    else:
        (fault,) = reports
        assert f"ERROR: AddressSanitizer: {error_kind}" in fault
        # The faulting access is in Rust code, or in a memory copy called from Rust.
        assert EXTENSION in "".join(re.findall(r"^ +#[01] .*", fault, flags=re.MULTILINE)[:2])
