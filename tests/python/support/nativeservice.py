"""Lock services in C and C++, used by a Python node through the C interface.

A native node runs on the compiled service, and a Python node uses a session of the native node
as its lock service. This lets one test suite cover services in every language.
"""

from __future__ import annotations

import ctypes
import json
from ctypes import byref, c_char, c_char_p, c_int32, c_uint32, c_uint64

import pytest

import tenure
from native import compile_program, dev_prefix
from tenure.errors import from_status

BUSY, NOT_HOLDER = 1, 3


class Bytes(ctypes.Structure):
    _fields_ = (("ptr", c_char_p), ("len", ctypes.c_size_t))


class Handle(ctypes.Structure):
    _fields_ = (("id", c_uint64),)


class ErrorInfo(ctypes.Structure):
    """The C structure ``tenure_error``."""

    _fields_ = (
        ("struct_size", c_uint32),
        ("status", c_int32),
        ("flags", c_uint32),
        ("os_errno", c_int32),
        ("token", c_uint64),
        ("reserved", c_uint64 * 2),
        ("message", c_char * 216),
    )

    def check(self, status: int) -> None:
        if status:
            raise from_status(status, self.message.decode(), 0, self.token, "")


class Options(ctypes.Structure):
    """The C structure ``tenure_lock_opts``."""

    _fields_ = (
        ("struct_size", c_uint32),
        ("flags", c_uint32),
        ("mode", c_int32),
        ("units", c_uint32),
        ("limit", c_uint32),
        ("reserved0", c_uint32),
        ("ttl_ms", c_uint64),
        ("lock_delay_ms", c_uint64),
        ("metadata", Bytes),
        ("owner", c_uint64),
    )


class Holder(ctypes.Structure):
    """The leading fields of the C structure ``tenure_holder``."""

    _fields_ = (
        ("node", Bytes),
        ("metadata", Bytes),
        ("session", c_uint64),
        ("token", c_uint64),
        ("remaining_ms", c_uint64),
    )


def compiled(language: str, directories: pytest.TempPathFactory) -> ctypes.CDLL:
    """Loads a private copy of the plug-in for this language, with an empty lock table."""
    source, compiler, flags = {
        "c": ("tests/c/plugin.c", "cc", ["-std=c11", "-D_GNU_SOURCE"]),
        "c++": ("tests/cpp/plugin.cpp", "c++", ["-std=c++17"]),
    }[language]
    library = directories.mktemp("plugin") / "plugin.so"
    compile_program(dev_prefix(), [source], library, "-shared", "-fPIC", *flags, compiler=compiler)
    return ctypes.CDLL(str(library))


class NativeService:
    """Native node over a compiled service, as a lock service for a Python node."""

    def __init__(self, plugin: ctypes.CDLL, node_id: str, opener: str = "plugin_open") -> None:
        self.plugin, self.node_id = plugin, node_id
        self.node, self.session, err = Handle(), Handle(), ErrorInfo()
        err.check(getattr(plugin, opener)(node_id.encode(), byref(self.node), byref(err)))
        err.check(plugin.tenure_node_session(self.node, byref(self.session), byref(err)))
        caps = self.status()["lock_service"]
        self.capabilities = tenure.plug.Capabilities(
            fencing=caps["fencing"],
            renew=caps["renew"],
            wait=caps["wait"],
            linearizable_reads=caps["linearizable_reads"],
        )

    def status(self):
        text, err = ctypes.c_char_p(), ErrorInfo()
        err.check(self.plugin.tenure_node_status(self.node, byref(text), None, byref(err)))
        status = json.loads(text.value)
        self.plugin.tenure_free(text)
        return status

    def _options(self, ttl: float) -> Options:
        return Options(ctypes.sizeof(Options), 2, 0, 1, 1, 0, round(ttl * 1000))

    def try_acquire(self, key, ttl, timeout):
        token, err = c_uint64(), ErrorInfo()
        status = self.plugin.tenure_session_try_acquire(
            self.session, Bytes(key, len(key)), byref(self._options(ttl)), byref(token), byref(err)
        )
        if status == BUSY:
            return None
        err.check(status)
        return token.value

    def acquire(self, key, ttl, wait):
        token, err = c_uint64(), ErrorInfo()
        status = self.plugin.tenure_session_acquire(
            self.session,
            Bytes(key, len(key)),
            byref(self._options(ttl)),
            c_uint64(round(wait * 1000)),
            byref(token),
            byref(err),
        )
        if status in (BUSY, tenure.OperationTimeout.code):
            return None
        err.check(status)
        return token.value

    def release(self, key, token, timeout):
        err = ErrorInfo()
        status = self.plugin.tenure_session_release(
            self.session, Bytes(key, len(key)), c_uint64(token), byref(err)
        )
        if status == NOT_HOLDER:
            return False
        err.check(status)
        return True

    def renew(self, key, token, ttl, timeout):
        remaining, err = c_uint64(), ErrorInfo()
        status = self.plugin.tenure_session_renew(
            self.session,
            Bytes(key, len(key)),
            c_uint64(token),
            c_uint64(round(ttl * 1000)),
            byref(remaining),
            byref(err),
        )
        if status == NOT_HOLDER:
            return False
        err.check(status)
        return True

    def holder(self, key, timeout):
        found, err = ctypes.POINTER(Holder)(), ErrorInfo()
        call = self.plugin.tenure_session_holder
        err.check(call(self.session, Bytes(key, len(key)), byref(found), byref(err)))
        if not found:
            return None
        raw = found.contents
        node = ctypes.c_char_p.from_buffer(raw.node).value.decode()
        holder = tenure.plug.LockHolder(node, raw.token, raw.remaining_ms / 1000)
        self.plugin.tenure_free(found)
        return holder

    def close(self) -> None:
        err = ErrorInfo()
        err.check(self.plugin.tenure_node_close(self.node, c_uint64(5000), byref(err)))
        self.plugin.tenure_node_free(self.node)
