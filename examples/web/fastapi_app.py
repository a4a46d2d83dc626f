"""FastAPI: a lock per request, and a background job that runs in exactly one worker.

TENURE_CONNECT=db1:7001,db2:7001,db3:7001 uvicorn --workers 4 fastapi_app:app
"""

import contextlib
import os
from collections.abc import AsyncIterator

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

import tenure.aio


async def clean_up(token: int) -> None:
    """The job. Send ``token`` with each write, so that storage can reject a stale leader."""
    print(f"cleaning in process {os.getpid()} with token {token}", flush=True)


async def lead(leadership: tenure.aio.Leadership) -> None:
    """Runs while this worker is the leader. If it raises, another worker takes over."""
    while not await leadership.stop.wait(1):
        await clean_up(leadership.token)


@contextlib.asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Connects once per worker. At shutdown the leader resigns, and another takes over at once."""
    async with tenure.aio.connect() as node, node.election("cleaner").start(lead):
        app.state.node = node
        yield


app = FastAPI(lifespan=lifespan)


@app.exception_handler(tenure.LockTimeout)
@app.exception_handler(tenure.NotHolderError)
@app.exception_handler(tenure.UnavailableError)
async def unavailable(_request: Request, error: Exception) -> JSONResponse:
    """The lock is busy, was lost during the request, or the cluster is unreachable."""
    return JSONResponse({"error": str(error)}, status_code=503)


@app.get("/orders/{order}/invoice")
async def invoice(order: int, request: Request) -> dict[str, int]:
    """Builds an invoice. Only one request at a time does so for each order."""
    async with request.app.state.node.lock(f"orders/{order}", timeout=2) as grant:
        return {"order": order, "token": grant.token}
