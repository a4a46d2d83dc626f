"""Nothing is initialized on first use, because a child that is forked meanwhile would hang."""

from __future__ import annotations

import json
import os
import re

import pytest

from native import run
from tenure import _core

pytestmark = pytest.mark.suite("integration")

UNCHANGED_BY_IMPORT = """
import ctypes, json, sys
entry = ctypes.cast(ctypes.CDLL(sys.argv[1]).PyInit__core, ctypes.c_void_p).value
statics = json.loads(sys.argv[2])
before = [ctypes.string_at(entry + offset, size) for _, offset, size in statics]
import tenure._core
for (name, offset, size), content in zip(statics, before):
    if ctypes.string_at(entry + offset, size) == content:
        print(name)
"""

HARMLESS = re.compile(
    # These are thread-local, constant, or no lazy cells.
    r"__RUST_STD_INTERNAL_VAL|_PYO3_DEF|ITEMS$|::(__CALLSITE|META|POOL|LEVEL|NEXT)$"
    # Only a program that embeds Python uses this one.
    r"|interpreter_lifecycle::START$"
    # Only the message of a panic formats a traceback.
    r"|PyTracebackMethods>::format::"
)


@pytest.mark.skipif(
    "TENURE_ASAN" in os.environ, reason="a symbol's size includes the sanitizer's red zone"
)
def test_import_fills_every_lazy_cell_of_the_extension(program):
    """The symbol table also has the cells inside PyO3, which no lint sees."""
    listing = run(["nm", "--demangle", "--print-size", "--defined-only", _core.__file__]).stdout
    symbols = re.findall(r"^(\w+) (\w{16}) (\w) (.*)$", listing, re.MULTILINE)
    (entry,) = (int(address, 16) for address, _, _, name in symbols if name == "PyInit__core")
    statics = [
        (name, int(address, 16) - entry, int(size, 16))
        for address, size, kind, name in symbols
        if kind in "bBdD" and re.match(r"<?(pyo3|_core)::", name) and not HARMLESS.search(name)
        # PyO3 links this cell for a constant message, but the message is never constant.
        if not (name.endswith("argument_extraction_error::INTERNED") and int(size, 16) == 16)
    ]
    assert any(name.endswith("::INTERNED") for name, *_ in statics), "the scan misses cells"
    result = program(UNCHANGED_BY_IMPORT, _core.__file__, json.dumps(statics))
    assert (result.returncode, result.stderr) == (0, "")
    assert not result.stdout, result.stdout


IMPORTS = """
import datetime, multiprocessing, sys, threading
from tenure import Error, Node
before = set(sys.modules)
with Node() as node, node.lock("k", ttl=datetime.timedelta(hours=1)) as grant:
    try:
        node.acquire_all(["k", "l"], timeout=0.01)
    except Error:
        grant.lost.wait(0.01)
print(*set(sys.modules) - before)
"""


def test_locks_import_no_module(program):
    result = program(IMPORTS)
    assert (result.returncode, result.stdout) == (0, "\n"), result.stderr
