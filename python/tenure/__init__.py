"""Distributed locks, leader election, leases and write gating.

>>> import tenure
>>> with tenure.Node() as node:
...     with node.lock("orders/42", ttl=5) as grant:
...         print(grant.token)
1

A :class:`Node` keeps its locks in memory, or durably in a directory (``Node(data_dir=...)``).
To share locks between processes, run a cluster and call :func:`connect` in each process.
:mod:`tenure.aio` provides the same API for asyncio. Durations are seconds or a ``timedelta``.
Keys are ``str`` or ``bytes``. All of Tenure's exceptions derive from :class:`Error`.
``docs/concepts/guarantees.md`` describes the guarantees and their limits.

Less common names are in submodules such as :mod:`tenure.errors`, :mod:`tenure.replica` and
:mod:`tenure.shards`. All modules are loaded on first use.
"""

from tenure import _exit as _exit

# Avoids importing `typing`, which takes longer than the rest of this module.
TYPE_CHECKING = False

__all__ = [
    "BusyError",
    "CancelledError",
    "ClosedError",
    "DenialReason",
    "DeniedError",
    "Election",
    "EpochFence",
    "Error",
    "Event",
    "EventKind",
    "ExistsError",
    "ExpiredError",
    "FencedError",
    "ForbiddenError",
    "ForkedError",
    "Gate",
    "GateMode",
    "Grant",
    "Granter",
    "Grants",
    "Holder",
    "InvalidArgumentError",
    "Leader",
    "Leadership",
    "Lock",
    "LockMode",
    "LockTimeout",
    "LossReason",
    "Lost",
    "MisuseError",
    "Node",
    "NotFoundError",
    "NotHolderError",
    "OperationTimeout",
    "Permit",
    "Session",
    "UnavailableError",
    "UncertainError",
    "Verdict",
    "Watch",
    "admit_epoch",
    "connect",
    "due",
    "read_epoch",
]

_EXPORTS = {
    "_core": ("Permit", "Verdict"),
    "_locks.election": ("Election", "Leadership"),
    "_locks.grant": ("Grant", "Grants", "Lost"),
    "_locks.lock": ("Lock",),
    "_locks.once": ("due",),
    "enums": ("DenialReason", "EventKind", "GateMode", "LockMode", "LossReason"),
    "errors": (
        "BusyError",
        "CancelledError",
        "ClosedError",
        "DeniedError",
        "Error",
        "ExistsError",
        "ExpiredError",
        "FencedError",
        "ForbiddenError",
        "ForkedError",
        "InvalidArgumentError",
        "LockTimeout",
        "MisuseError",
        "NotFoundError",
        "NotHolderError",
        "OperationTimeout",
        "UnavailableError",
        "UncertainError",
    ),
    "fence": ("EpochFence", "admit_epoch", "read_epoch"),
    "gate": ("Gate",),
    "granter": ("Granter",),
    "node": ("Node", "Session", "connect"),
    "types": ("Event", "Holder", "Leader"),
    "watch": ("Watch",),
}
_SUBMODULES = (
    "_core",
    "admin",
    "aio",
    "catalog",
    "enums",
    "errors",
    "fence",
    "gate",
    "granter",
    "groups",
    "node",
    "orchestrator",
    "plug",
    "replica",
    "shards",
    "statements",
    "status",
    "testing",
    "types",
    "watch",
)

if TYPE_CHECKING:
    from tenure import admin as admin
    from tenure import aio as aio
    from tenure import catalog as catalog
    from tenure import enums as enums
    from tenure import errors as errors
    from tenure import fence as fence
    from tenure import gate as gate
    from tenure import granter as granter
    from tenure import groups as groups
    from tenure import node as node
    from tenure import orchestrator as orchestrator
    from tenure import plug as plug
    from tenure import replica as replica
    from tenure import shards as shards
    from tenure import statements as statements
    from tenure import status as status
    from tenure import testing as testing
    from tenure import types as types
    from tenure import watch as watch
    from tenure._core import Permit, Verdict
    from tenure._locks.election import Election, Leadership
    from tenure._locks.grant import Grant, Grants, Lost
    from tenure._locks.lock import Lock
    from tenure._locks.once import due
    from tenure.enums import DenialReason, EventKind, GateMode, LockMode, LossReason
    from tenure.errors import (
        BusyError,
        CancelledError,
        ClosedError,
        DeniedError,
        Error,
        ExistsError,
        ExpiredError,
        FencedError,
        ForbiddenError,
        ForkedError,
        InvalidArgumentError,
        LockTimeout,
        MisuseError,
        NotFoundError,
        NotHolderError,
        OperationTimeout,
        UnavailableError,
        UncertainError,
    )
    from tenure.fence import EpochFence, admit_epoch, read_epoch
    from tenure.gate import Gate
    from tenure.granter import Granter
    from tenure.node import Node, Session, connect
    from tenure.types import Event, Holder, Leader
    from tenure.watch import Watch

    __version__: str
else:

    def __getattr__(name: str) -> object:
        from importlib import import_module  # noqa: PLC0415

        if name in _SUBMODULES:
            return import_module(f"tenure.{name}")
        if name == "__version__":
            return import_module("tenure._core").version()
        for module, names in _EXPORTS.items():
            if name in names:
                value = globals()[name] = getattr(import_module(f"tenure.{module}"), name)
                return value
        raise AttributeError(f"module 'tenure' has no attribute {name!r}")

    def __dir__() -> list[str]:
        return [*__all__, "__version__", *(name for name in globals() if name.startswith("__"))]
