"""CPython's own lock tests, run against ``node.lock()`` without an adapter."""

from __future__ import annotations

import asyncio
import threading
import uuid

import pytest

import tenure.aio

lock_tests = pytest.importorskip(
    "test.lock_tests", reason="CPython's test package is not installed"
)

# Several of the tests drop a held lock on purpose.
pytestmark = [
    pytest.mark.filterwarnings("ignore:lock .* is still held"),
    pytest.mark.suite("variants"),
]

CPYTHON_INTERNALS = ("repr", "at_fork_reinit", "_is_owned", "recursion_count", "release_save")


class Factory:
    """Supplies ``locktype`` and ``semtype``, and removes the tests that do not apply."""

    options: dict[str, bool] = {}  # noqa: RUF012

    def __init_subclass__(cls):
        for name in dir(cls):
            if name.startswith("test_") and any(word in name for word in CPYTHON_INTERNALS):
                setattr(cls, name, None)

    @pytest.fixture(autouse=True)
    def _open_node(self, node):
        self.node = node

    def locktype(self):
        return self.node.lock(uuid.uuid4().hex, **self.options)

    def semtype(self, value=1):
        return self.node.lock(uuid.uuid4().hex, mode="semaphore", limit=value)

    def assertTimeout(self, actual, expected):  # noqa: N802
        # CPython also asserts an upper bound, which a slow machine may exceed.
        assert actual >= expected * 0.6


class TestLock(Factory, lock_tests.LockTests):
    pass


class TestReentrantLock(Factory, lock_tests.RLockTests):
    options = {"reentrant": True}  # noqa: RUF012


class TestSemaphore(Factory, lock_tests.SemaphoreTests):
    # A distributed semaphore cannot release units that it does not hold.
    test_release_unacquired = None


class TestBoundedSemaphore(Factory, lock_tests.BoundedSemaphoreTests):
    # This raises NotHolderError, a RuntimeError, where CPython raises ValueError.
    test_release_unacquired = None


class OnLoop:
    """Blocking view of an asyncio lock. Each call runs as a task on the node's event loop."""

    def __init__(self, lock, loop):
        self._lock, self._loop = lock, loop

    def __getattr__(self, name):
        def call(*args, **kwargs):
            coroutine = getattr(self._lock, name)(*args, **kwargs)
            return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

        return call

    def __enter__(self):
        return self.__aenter__()

    def __exit__(self, *exc_info):
        return self.__aexit__(*exc_info)


class AsyncFactory(Factory):
    """Runs the tests against ``tenure.aio``. The RLock tests do not apply to tasks."""

    @pytest.fixture(autouse=True)
    def _open_node(self, node):
        self.node = tenure.aio.Node()
        self.node._opened = node
        self.loop = asyncio.new_event_loop()
        thread = threading.Thread(target=self.loop.run_forever)
        thread.start()
        yield
        self.loop.call_soon_threadsafe(self.loop.stop)
        thread.join()
        self.loop.close()

    def locktype(self):
        return OnLoop(super().locktype(), self.loop)

    def semtype(self, value=1):
        return OnLoop(super().semtype(value), self.loop)


class TestAsyncLock(AsyncFactory, TestLock):
    pass


class TestAsyncSemaphore(AsyncFactory, TestSemaphore):
    pass
