"""Runs the callbacks of a replica host or a shard host.

Here a *host* is the application object that implements the callbacks. The *core* is the native
extension, ``tenure._core``. It puts its calls to the host on a queue, called a *plug*, and receives
each result under the call's number.
"""

from __future__ import annotations

import json
import logging
import math
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from tenure import _core
from tenure._deferred import check_function, check_result
from tenure._log import log
from tenure._runner import EXIT_TIMEOUT_S, CallRunner
from tenure._settings import GROUP_NAMES, milliseconds, unique_fields
from tenure.errors import (
    Error,
    InvalidArgumentError,
    LockServiceError,
    OperationTimeout,
    UnavailableError,
)
from tenure.types import Duration

_DURATIONS = frozenset(
    ("abort_after", "balance", "callback_timeout", "pause", "pause_max", "unreachable")
)
"""Options that the core takes in milliseconds, under names that end in ``_ms``."""


def _reject_group_setting(option: str) -> None:
    for setting in sorted(GROUP_NAMES):
        # The first words of a setting's name, such as `lag`, count too.
        if setting == option or setting.startswith(f"{option}_"):
            raise InvalidArgumentError(
                f"{option}: not an option of a host; pass the group setting "
                f"{setting.removesuffix('_ms')} to node.groups.create() or node.groups.alter()"
            )


def encode_options(options: Mapping[str, Any], known: type) -> str:
    """Encodes a host's options as JSON. ``known`` is the ``TypedDict`` that lists them."""
    for name in options:
        if name not in known.__annotations__:
            _reject_group_setting(name)
    pairs = (
        (f"{name}_ms", milliseconds(name, value)) if name in _DURATIONS else (name, value)
        for name, value in options.items()
    )
    return json.dumps(unique_fields(pairs))


class HostRunner(CallRunner):
    """Thread pool that calls a host. Subclasses convert the arguments and the results."""

    # A limit on threads would let slow callbacks delay other callbacks. The pool is still bounded,
    # because the core limits the concurrent calls for each replica group.
    _max_threads = math.inf

    def __init__(self, host: object, methods: Iterable[str]) -> None:
        found = {name: getattr(host, name, None) for name in methods}
        if missing := [name for name, method in found.items() if not callable(method)]:
            raise TypeError(f"host: missing callback methods: {', '.join(missing)}")
        for method in found.values():
            check_function("call", method)
        modes = getattr(host, "modes", None)
        if isinstance(modes, str) or not isinstance(modes, Iterable):
            raise TypeError(
                'host: set `modes = ("async",)`, or `modes = ("sync", "async")` if the host '
                "calls confirmed()"
            )
        self._host = host
        self._logged: dict[str, str] = {}
        self.plug = _core.ShardPlug(list(modes))
        super().__init__(self.plug, "tenure-host")

    def _dispatch(self, number: int, method: str, arguments: list[Any]) -> None:
        """Calls the host and passes its result to the core."""
        raise NotImplementedError

    def _call(self, method: str, *arguments: object) -> Any:
        function = getattr(self._host, method)
        result = function(*arguments)
        check_result("call", function, result)
        return result

    def _serve(self, number: int, method: str, arguments: str) -> None:
        try:
            self._dispatch(number, method, json.loads(arguments))
        except Error as error:
            self.plug.failed(number, error.code, str(error))
        except OSError as error:
            self.plug.failed(number, UnavailableError.code, f"{type(error).__name__}: {error}")
        except BaseException as error:
            # This thread serves other calls too, so it must survive even sys.exit().
            message = repr(error)
            # Callbacks are retried several times a second, so log each traceback only once.
            if self._logged.get(method) != message:
                self._logged[method] = message
                log(logging.ERROR, "the host failed in %s", method, error=error)
            self.plug.failed(number, LockServiceError.code, message)

    @contextmanager
    def opening(self) -> Iterator[_core.ShardPlug]:
        """Yields the plug, and stops the threads if the block raises."""
        try:
            yield self.plug
        except BaseException:
            self.close()
            raise

    def join(self, timeout: Duration) -> None:
        """Rejects further calls and waits for running ones.

        Raises ``OperationTimeout`` if a call is still running after the wait.
        """
        if not self.close(max(milliseconds("timeout", timeout) / 1e3, EXIT_TIMEOUT_S)):
            raise OperationTimeout(
                "cannot stop the host: a callback is still running; no further callback will start"
            )
