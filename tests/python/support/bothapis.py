"""Adapter that lets one ``async def`` test drive the blocking and the asyncio API."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from concurrent.futures import ThreadPoolExecutor

import tenure.aio
from waiting import LIMIT


class Api:
    """``await api(node.acquire("k"))`` works for either kind of node."""

    def __init__(self, is_async: bool) -> None:
        self.is_async = is_async

    async def __call__(self, result):
        return await result if inspect.isawaitable(result) else result

    async def node(self, **settings):
        node = await self((tenure.aio if self.is_async else tenure).Node(**settings))
        await self(node.wait_ready(timeout=LIMIT))
        return node

    @contextlib.asynccontextmanager
    async def enter(self, manager):
        """Equivalent of ``with`` or ``async with``."""
        if self.is_async:
            async with manager as value:
                yield value
        else:
            with manager as value:
                yield value

    async def collect(self, listing) -> list:
        return [item async for item in listing] if self.is_async else list(listing)

    def spawn(self, function) -> asyncio.Task:
        """Runs a coroutine function as a different lock owner: in a new task or thread."""
        if self.is_async:
            return asyncio.create_task(function())
        return asyncio.create_task(_on_new_thread(function))


async def _on_new_thread(function):
    with ThreadPoolExecutor(1) as pool:
        return await asyncio.wrap_future(pool.submit(asyncio.run, function()))
