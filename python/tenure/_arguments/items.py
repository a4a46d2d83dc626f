"""Reads iterable arguments, which may be huge or endless, only up to their limits."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sized
from typing import TypeVar

from tenure import _core
from tenure.errors import InvalidArgumentError

T = TypeVar("T")

_LIMITS = dict(_core.item_limits())
_OTHER_LIMIT = 65_536
"""Limit of the other arguments. The C API has the same one for its arrays."""


def read_items(argument: str, items: Iterable[T]) -> list[T]:
    """Like ``list(items)``, but raises ``InvalidArgumentError`` at the argument's limit."""
    limit = _LIMITS.get(argument, _OTHER_LIMIT)
    result = list(itertools.islice(items, limit + 1))
    if len(result) > limit:
        count = len(items) if isinstance(items, Sized) else f"at least {len(result)}"
        raise InvalidArgumentError(f"{argument}: {count} items exceeds the limit of {limit}")
    return result
