"""Lock service of the host as the base of a node: ``tenure.Node(lock_service=service)``.

The node's sessions, renewals, events and gates then work over that service. ``docs/plug-ins.md``
describes each capability and what is weaker without it.
``python -m tenure.conformance module:factory`` tests a service.
"""

from __future__ import annotations

import dataclasses
import logging
from typing import Any, Protocol, Union, runtime_checkable

from tenure import _core
from tenure._log import say
from tenure._runner import CallRunner
from tenure.errors import Error, LockServiceError, UnavailableError, UnsupportedError
from tenure.types import Duration

__all__ = ["Capabilities", "LockHolder", "LockService"]


@dataclasses.dataclass(frozen=True)
class Capabilities:
    """Features of a lock service. The default claims none."""

    fencing: bool = False
    """Every grant has a fencing token from 1 to 2^63-1.

    The token is larger than those of all earlier grants of the same key. No grant of another key
    has the same one.
    """
    renew: bool = False
    """``renew`` works. Without it a grant ends after its ttl, whatever its holder does."""
    wait: bool = False
    """``acquire`` works. Without it the library waits for a lock by asking repeatedly."""
    fair: bool = False
    """Waiters in ``acquire``, on all nodes, get the lock in the order in which they came."""
    linearizable_reads: bool = False
    """``holder`` reflects every call that was answered before.

    Without this its answer may be old.
    """
    ttl_granularity: Duration = 0.001
    """Unit of the service's ttl. The library rounds a ttl up to a multiple of it."""
    ttl_min: Duration = 0.001
    """Shortest ttl that the service accepts. The library asks for at least this."""
    ttl_max: Duration = 86400.0
    """Longest ttl that the service accepts. A longer one is refused."""


@dataclasses.dataclass(frozen=True)
class LockHolder:
    """Holder of a lock, as the service reports it."""

    node: str
    """Node id of the holder."""
    token: int = 0
    """Fencing token of the holder. 0 if it is not known."""
    remaining: float | None = None
    """Seconds left of the holder's ttl, if the service reports them."""


@runtime_checkable
class LockService(Protocol):
    """Interface of a lock service that a host provides.

    The library calls the methods on threads of its own, several at a time. For one key, the
    calls of ``try_acquire``, ``acquire``, ``renew`` and ``release`` never overlap, unless an
    earlier one was given up because it took longer than ``timeout`` seconds. If a call that was
    given up still takes the lock, the library releases that lock.

    An ``OSError`` (also ``ConnectionError`` and ``TimeoutError``) means that the outcome is not
    known: the library tries again, or its caller gets an ``UnavailableError``. The caller gets
    an exception of ``tenure`` unchanged. Any other exception is logged, and the caller gets a
    ``LockServiceError``.

    Optional members:

    - ``capabilities``: a :class:`Capabilities`. Without it the service claims none.
    - ``renew(key, token, ttl, timeout) -> bool``: extends the grant to ``ttl`` from now.
    - ``acquire(key, ttl, wait) -> int | None``: waits for the lock, at most ``wait`` seconds.
    """

    @property
    def node_id(self) -> str:
        """Name under which the service knows this node, 1 to 64 printable ASCII characters."""

    def try_acquire(self, key: bytes, ttl: float, timeout: float) -> int | None:
        """Takes the lock for ``ttl`` seconds if it is free, and returns its token.

        The token is 0 for a service without fencing. Returns ``None`` if another holder has the
        lock.
        """

    def release(self, key: bytes, token: int, timeout: float) -> bool:
        """Releases the lock.

        Returns ``False``, and changes nothing, if ``token`` is not that of the current grant.
        """

    def holder(self, key: bytes, timeout: float) -> LockHolder | str | None:
        """Returns the holder of the lock, or ``None`` if the lock is free.

        The holder is a :class:`LockHolder` or just the node id.
        """


Holding = Union[LockHolder, str, None]


class Runner(CallRunner):
    """Threads that call one lock service."""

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
                f"lock_service: capabilities are {type(caps).__name__}, not Capabilities"
            )
        for verb, claimed in (("renew", caps.renew), ("acquire", caps.wait)):
            if claimed and not callable(getattr(service, verb, None)):
                raise TypeError(
                    f"lock_service: {type(service).__name__} claims {verb} and has no such method"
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
        self, number: int, verb: str, key: bytes, token: int, ttl: float, timeout: float
    ) -> None:
        plug, service = self.plug, self._service
        try:
            if verb == "try_acquire":
                self._attempt(number, service.try_acquire(key, ttl, timeout))
            elif verb == "acquire":
                self._attempt(number, service.acquire(key, ttl, timeout))
            elif verb == "release":
                plug.done(number, bool(service.release(key, token, timeout)))
            elif verb == "renew":
                plug.done(number, bool(service.renew(key, token, ttl, timeout)))
            else:
                self._holding(number, service.holder(key, timeout))
        except Error as error:
            plug.failed(number, error.code, str(error))
        except OSError as error:
            plug.failed(number, UnavailableError.code, f"{verb}: {error!r}")
        except NotImplementedError:
            plug.failed(number, UnsupportedError.code, f"{verb}: not supported by the lock service")
        except BaseException as error:
            # Even a sys.exit() in the service must not end this thread, which serves other calls
            # too.
            say(logging.ERROR, "the lock service failed in %s", verb, error=error)
            plug.failed(number, LockServiceError.code, f"{verb}: {error!r}")

    def _attempt(self, number: int, answer: object) -> None:
        if answer is None:
            self.plug.held(number, 0)
        elif isinstance(answer, int) and not isinstance(answer, bool) and 0 <= answer < 1 << 63:
            self.plug.acquired(number, answer)
        else:
            raise LockServiceError(
                f"the lock service answered {answer!r}, neither a token nor None"
            )

    def _holding(self, number: int, answer: Holding) -> None:
        if isinstance(answer, str):
            answer = LockHolder(answer)
        if answer is None or (isinstance(answer, LockHolder) and not answer.node):
            self.plug.holding(number, None, 0, None)
        elif isinstance(answer, LockHolder):
            self.plug.holding(number, answer.node, answer.token, answer.remaining)
        else:
            raise LockServiceError(
                f"the lock service answered {answer!r}, neither a holder nor None"
            )
