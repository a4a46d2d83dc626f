"""Runs the callbacks of a replica host or a shard host.

Here a *host* is the application object that implements the callbacks. The *core* is the native
extension, ``tenure._core``. It puts its calls to all hosts of a node on one queue, and receives
each result under the call's number, through the host's *plug*.
"""

from __future__ import annotations

import itertools
import json
import logging
import math
import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from tenure import _core
from tenure._arguments.items import read_items
from tenure._arguments.settings import GROUP_NAMES, milliseconds, unique_fields
from tenure._base.deferred import call, check_function
from tenure._locks.grant import BaseNode
from tenure._runtime.log import log
from tenure._runtime.runner import EXIT_TIMEOUT_S, CallRunner
from tenure._runtime.threads import Flag, native, now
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


class _HostPool(CallRunner):
    """Thread pool that calls all hosts of a node. It exists only while the node has a host."""

    # A limit on threads would let slow callbacks delay other callbacks. The pool is still bounded,
    # because the core limits the concurrent calls for each replica group.
    _max_threads = math.inf

    def __init__(self) -> None:
        self.queue = _core.HostQueue()
        self.hosts: dict[int, HostRunner] = {}
        super().__init__(self.queue, "tenure-host")

    def _serve(self, number: int, host_id: int, method: str, arguments: str) -> None:
        if runner := self.hosts.get(host_id):
            runner.serve(number, method, arguments)
        else:
            self.queue.reject(number)


class _HostPools:
    """The pool of each node."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        # Re-entrant, because a signal handler may close a replica.
        self._lock = native("RLock")()
        self._pools: dict[BaseNode, _HostPool] = {}

    def add(self, node: BaseNode, host_id: int, runner: HostRunner) -> _HostPool:
        with self._lock:
            if node not in self._pools:
                self._pools[node] = _HostPool()
            pool = self._pools[node]
            pool.hosts[host_id] = runner
            return pool

    def remove(self, node: BaseNode, host_id: int) -> bool:
        """Returns whether that was the last host, in which case the caller closes the pool."""
        with self._lock:
            pool = self._pools.get(node)
            if pool is None or pool.hosts.pop(host_id, None) is None or pool.hosts:
                return False
            del self._pools[node]
            return True


_host_ids = itertools.count()
_pools = _HostPools()
os.register_at_fork(after_in_child=_pools.reset)


class HostRunner:
    """Calls one host. Subclasses convert the arguments and the results."""

    def __init__(self, node: BaseNode, host: object, methods: Iterable[str]) -> None:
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
        self._modes = read_items("modes", modes)
        self._node = node
        self._id = next(_host_ids)
        self._running: dict[int, tuple[int, Flag]] = {}
        """For each thread that is in a callback, the call's number and a flag for its end."""

    def _dispatch(self, number: int, method: str, arguments: list[Any]) -> None:
        """Calls the host and passes its result to the core."""
        raise NotImplementedError

    def _call(self, method: str, *arguments: object) -> Any:
        return call(getattr(self._host, method), *arguments)

    def serve(self, number: int, method: str, arguments: str) -> None:
        """Executes a call and reports its result, even if the callback raises."""
        thread, returned = native("get_ident")(), Flag()
        self._running[thread] = number, returned
        try:
            # Checked after the call is recorded, so that `_close` either prevents it or waits.
            if self._id in self._pool.hosts:
                self._execute(number, method, arguments)
            else:
                self._pool.queue.reject(number)
        finally:
            del self._running[thread]
            returned.set()

    def _execute(self, number: int, method: str, arguments: str) -> None:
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
        """Adds the host to its node's pool and yields the plug. Undoes that if the block raises."""
        self._pool = _pools.add(self._node, self._id, self)
        try:
            self.plug = _core.ShardPlug(self._pool.queue, self._id, self._modes)
            yield self.plug
        except BaseException:
            self._close(EXIT_TIMEOUT_S)
            raise

    def _close(self, timeout: float) -> bool:
        """Fails all calls. Returns whether those on other threads ended within ``timeout``."""
        was_last = _pools.remove(self._node, self._id)
        running = self._running.copy()
        for number, _ in running.values():
            self._pool.queue.reject(number)
        running.pop(native("get_ident")(), None)
        deadline = now() + timeout
        if was_last:
            self._pool.close(EXIT_TIMEOUT_S)
        return all(returned.wait(max(deadline - now(), 0.0)) for _, returned in running.values())

    def join(self, timeout: Duration) -> None:
        """Rejects further calls and waits for running ones.

        Raises ``OperationTimeout`` if a call is still running after the wait.
        """
        if not self._close(max(milliseconds("timeout", timeout) / 1e3, EXIT_TIMEOUT_S)):
            raise OperationTimeout(
                "cannot stop the host: a callback is still running; no further callback will start"
            )
