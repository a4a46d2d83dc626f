"""Locks with asyncio: a FIFO queue, a cancelled waiter, and a semaphore of two units."""

import asyncio

import tenure.aio


async def main() -> None:
    """Waiters are served in order, and a cancelled waiter leaves the queue."""
    async with tenure.aio.Node(node_id="n1") as node:
        held = await node.acquire("turn")
        served: list[int] = []

        async def take_turn(number: int) -> None:
            async with node.lock("turn"):
                served.append(number)

        tasks = [asyncio.create_task(take_turn(n)) for n in range(5)]
        await asyncio.sleep(0)
        tasks[2].cancel()
        await held.release()
        await asyncio.gather(*tasks, return_exceptions=True)
        print("served:", served)

        busy, peak = 0, 0

        async def limited() -> None:
            nonlocal busy, peak
            async with node.lock("pool", mode="semaphore", limit=2):
                busy += 1
                peak = max(peak, busy)
                await asyncio.sleep(0.01)
                busy -= 1

        await asyncio.gather(*(limited() for _ in range(6)))
        print("peak concurrency:", peak)
        print("remaining locks:", [lock async for lock in node.locks()])


if __name__ == "__main__":
    asyncio.run(main())
