"""Iterators over listings that are fetched in pages."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import TypeVar

T = TypeVar("T")

PAGE_SIZE = 1000
"""Items per request. A shorter page is the last one."""


class Listing(Iterator[T]):
    """Iterator that fetches pages on demand. It is truthy while items remain.

    ``len()`` fetches all remaining items and counts them.
    """

    def __init__(self, fetch_after: Callable[[T | None], list[T]]) -> None:
        self._fetch_after = fetch_after
        self._items: deque[T] = deque()
        self._last: T | None = None
        self._has_more = True
        self._fetch()

    def _fetch(self) -> None:
        page = self._fetch_after(self._last)
        self._items.extend(page)
        self._has_more = len(page) >= PAGE_SIZE
        if page:
            self._last = page[-1]

    def __bool__(self) -> bool:
        if not self._items and self._has_more:
            self._fetch()
        return bool(self._items)

    def __next__(self) -> T:
        # The first test spares most items a call of `__bool__`.
        if not self._items and not self:
            raise StopIteration
        return self._items.popleft()

    def __len__(self) -> int:
        while self._has_more:
            self._fetch()
        return len(self._items)


async def iterate_async(fetch_after: Callable[[T | None], Awaitable[list[T]]]) -> AsyncIterator[T]:
    """Yields the items of all pages."""
    last = None
    while True:
        page = await fetch_after(last)
        for item in page:
            yield item
        if len(page) < PAGE_SIZE:
            return
        last = page[-1]
