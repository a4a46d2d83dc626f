"""Runs a node on an existing lock service: ``tenure.Node(lock_service=service)``.

Sessions, renewals, events and gates then use that service as their backend.
``docs/guides/plug-ins.md`` describes each capability and the guarantees that depend on it. Test a
service with ``python -m tenure.conformance module:factory``.
"""

from __future__ import annotations

import dataclasses
import logging
from typing import Any, Protocol, Union, runtime_checkable

from tenure import _core
from tenure._base.deferred import call
from tenure._runtime.log import log
from tenure._runtime.runner import CallRunner
from tenure.errors import Error, LockServiceError, UnavailableError, UnsupportedError
from tenure.types import Duration

__all__ = ["Capabilities", "LockHolder", "LockService"]


@dataclasses.dataclass(frozen=True)
class Capabilities:
    """Optional features of a lock service. All are disabled by default."""

    fencing: bool = False
    """Every grant has a fencing token from 1 to 2^63-1.

    Tokens increase for each key, and no two keys share a token.
    """
    renew: bool = False
    """The service implements ``renew``. Otherwise every grant expires after its initial TTL."""
    wait: bool = False
    """The service implements a blocking ``acquire``. Otherwise Tenure polls ``try_acquire``."""
    fair: bool = False
    """``acquire`` serves waiters in FIFO order across all nodes."""
    linearizable_reads: bool = False
    """``holder`` reflects all completed acquisitions and releases. Otherwise it may be stale."""
    ttl_granularity: Duration = 0.001
    """Resolution of the service's TTLs. Tenure rounds each TTL up to a multiple of it."""
    ttl_min: Duration = 0.001
    """Minimum TTL that the service accepts. Tenure requests at least this TTL."""
    ttl_max: Duration = 86400.0
    """Maximum TTL that the service accepts. Longer TTLs are rejected."""


@dataclasses.dataclass(frozen=True)
class LockHolder:
    """Holder of a lock, as reported by the service."""

    node: str
    """Node ID of the holder."""
    token: int = 0
    """Fencing token of the holder, or 0 if it is unknown."""
    remaining: float | None = None
    """Seconds until the grant expires, if the service reports it."""


@runtime_checkable
class LockService(Protocol):
    """Interface of a lock service provided by the application.

    Tenure calls the methods concurrently on its own threads. For any one key, calls to
    ``try_acquire``, ``acquire``, ``renew`` and ``release`` never overlap, with one exception: if a
    call does not return within ``timeout`` seconds, Tenure abandons it and may make the next call.
    If an abandoned call later acquires the lock, Tenure releases the lock.

    An ``OSError``, including ``ConnectionError`` and ``TimeoutError``, means that the outcome is
    unknown: Tenure retries, or raises ``UnavailableError`` to its caller. A ``tenure.Error``
    reaches the caller unchanged. Any other exception is logged and becomes a ``LockServiceError``.

    Optional members:

    - ``capabilities``: a :class:`Capabilities`. By default the service has none.
    - ``renew(key, token, ttl, timeout) -> bool``: extends the grant to ``ttl`` from now.
    - ``acquire(key, ttl, wait) -> int | None``: waits up to ``wait`` seconds for the lock.
    """

    @property
    def node_id(self) -> str:
        """This node's name in the service, 1 to 64 printable ASCII characters."""

    def try_acquire(self, key: bytes, ttl: float, timeout: float) -> int | None:
        """Acquires the lock for ``ttl`` seconds if it is free, and returns its token.

        The token is 0 if the service has no fencing. Returns ``None`` if the lock is already held.
        """

    def release(self, key: bytes, token: int, timeout: float) -> bool:
        """Releases the lock.

        Returns ``False``, and changes nothing, if ``token`` does not match the current grant.
        """

    def holder(self, key: bytes, timeout: float) -> LockHolder | str | None:
        """Returns the holder as a :class:`LockHolder` or node ID. ``None`` if the lock is free."""


HolderResult = Union[LockHolder, str, None]


class Runner(CallRunner):
    """Thread pool that calls a :class:`LockService`.

    Calls from the native extension arrive on the queue ``plug``. Each call has a ``number``, under
    which its result is reported.
    """

    def __init__(self, service: LockService) -> None:
        if not isinstance(service, LockService):
            missing = [
                name
                for name in ("node_id", "try_acquire", "release", "holder")
                if not hasattr(service, name)
            ]
            raise TypeError(f"lock_service: {type(service).__name__} has no {', '.join(missing)}")
        caps = getattr(service, "capabilities", None) or Capabilities()
        if not isinstance(caps, Capabilities):
            raise TypeError(
                f"lock_service: capabilities must be Capabilities, not {type(caps).__name__}"
            )
        for method, claimed in (("renew", caps.renew), ("acquire", caps.wait)):
            if claimed and not callable(getattr(service, method, None)):
                raise TypeError(
                    f"lock_service: {type(service).__name__} has no method {method}(), which its "
                    "capabilities require (renew requires renew(); wait requires acquire())"
                )
        self._service: Any = service
        self.plug = _core.Plug(
            service.node_id,
            caps.fencing,
            caps.renew,
            caps.wait,
            caps.fair,
            caps.linearizable_reads,
            caps.ttl_granularity,
            caps.ttl_min,
            caps.ttl_max,
        )
        super().__init__(self.plug, "tenure-plug")

    def _serve(
        self, number: int, method: str, key: bytes, token: int, ttl: float, timeout: float
    ) -> None:
        plug, service = self.plug, self._service
        try:
            if method == "try_acquire":
                self._report_acquire(number, call(service.try_acquire, key, ttl, timeout))
            elif method == "acquire":
                self._report_acquire(number, call(service.acquire, key, ttl, timeout))
            elif method == "release":
                plug.done(number, bool(call(service.release, key, token, timeout)))
            elif method == "renew":
                plug.done(number, bool(call(service.renew, key, token, ttl, timeout)))
            else:
                self._report_holder(number, call(service.holder, key, timeout))
        except Error as error:
            plug.failed(number, error.code, str(error))
        except OSError as error:
            plug.failed(number, UnavailableError.code, f"{method}: {error!r}")
        except NotImplementedError:
            plug.failed(
                number,
                UnsupportedError.code,
                f"{method}: this operation is not supported by the lock service",
            )
        except BaseException as error:
            # This thread serves other calls too, so it must survive even sys.exit().
            log(logging.ERROR, "the lock service failed in %s", method, error=error)
            plug.failed(number, LockServiceError.code, f"{method}: {error!r}")

    def _report_acquire(self, number: int, result: object) -> None:
        if result is None:
            # The lock is already held. The argument 0 means that the holder's token is unknown.
            self.plug.held(number, 0)
        elif isinstance(result, int) and not isinstance(result, bool) and 0 <= result < 1 << 63:
            self.plug.acquired(number, result)
        else:
            raise LockServiceError(
                f"the lock service returned {result!r}, neither a token nor None"
            )

    def _report_holder(self, number: int, result: HolderResult) -> None:
        if isinstance(result, str):
            result = LockHolder(result)
        if result is None or (isinstance(result, LockHolder) and not result.node):
            self.plug.holding(number, None, 0, None)
        elif isinstance(result, LockHolder):
            self.plug.holding(number, result.node, result.token, result.remaining)
        else:
            raise LockServiceError(
                f"the lock service returned {result!r}, neither a holder nor None"
            )
