"""Rejects functions whose body does not run when they are called.

Calling a coroutine function or a generator function only creates an object that runs the body
later. The blocking API would release the lock before that happens, or never run the body at all.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, TypeVar

T = TypeVar("T")

_LAZY_RESULTS = (Generator, AsyncGenerator, AbstractContextManager, AbstractAsyncContextManager)


def _is_generator_function(function: object) -> bool:
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


def _error(verb: str, function: object) -> TypeError:
    return TypeError(
        f"cannot {verb} {function!r}: calling it does not run its body; "
        "use an ordinary function, or tenure.aio for a coroutine function"
    )


def check_function(verb: str, function: object) -> None:
    """Raises ``TypeError`` for a coroutine function or a generator function."""
    if inspect.iscoroutinefunction(function) or _is_generator_function(function):
        raise _error(verb, function)


def check_not_generator(function: object) -> None:
    """Like :func:`check_function`, where a coroutine function is allowed."""
    if _is_generator_function(function):
        name = getattr(function, "__name__", repr(function))
        raise TypeError(f"{name} must not be a generator, because nothing would iterate over it")


def check_result(verb: str, function: Callable[..., Any], result: object) -> None:
    """Like :func:`check_function`, for a function behind a lambda or another decorator.

    Such a wrapper may run the body itself, for example with ``asyncio.run``. Only the wrapper's
    result shows whether the body has run.
    """
    if inspect.iscoroutine(result):
        result.close()
        raise _error(verb, function)
    if isinstance(result, _LAZY_RESULTS) and _is_generator_function(inspect.unwrap(function)):
        raise _error(verb, function)


def call_awaitable(callback: Callable[..., T], *arguments: object) -> T:
    """Like :func:`call`, but the caller awaits the result if that is possible."""
    result = callback(*arguments)
    if not inspect.isawaitable(result):
        if inspect.isgenerator(result) or inspect.isasyncgen(result):
            raise _error("call", callback)
        check_result("call", callback, result)
    return result


def call(callback: Callable[..., T], *arguments: object) -> T:
    """Calls a callback of the application. Raises ``TypeError`` if its body has not run."""
    result = call_awaitable(callback, *arguments)
    if inspect.isawaitable(result):
        if inspect.iscoroutine(result):
            result.close()
        raise _error("call", callback)
    return result
