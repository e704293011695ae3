"""A FastAPI service with expiring sessions, live configuration and a shared rate limit.

uvicorn web_service:app
curl -X POST localhost:8000/login/ann          # returns a session ID
curl localhost:8000/hello/SESSION_ID
clerk put config/greeting '"Good morning"'     # takes effect without a restart
"""

import asyncio
import logging
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from http import HTTPStatus
from typing import Any

from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse

from kvorum import AsyncCache, AsyncClerk, KvorumError

SESSION_TTL = timedelta(minutes=30)
STARTUP_S = 3

logger = logging.getLogger(__name__)
db = AsyncClerk(codec="json")  # KVORUM_ENDPOINTS, or the cluster of `kvorum up`


async def open_config() -> AsyncCache[Any]:
    while True:
        try:
            return await db.cache("config/").open()
        except KvorumError as error:  # an outage, or a refusal that an operator can undo
            logger.warning("waiting for the cluster: %s", error)
            await asyncio.sleep(1)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    # An outage must not fail the startup, or `uvicorn --workers` stops all workers for good. Nor
    # may it block the startup for long, because uvicorn ignores Ctrl-C until that has finished.
    app.state.config = asyncio.create_task(open_config())
    with suppress(TimeoutError):
        await asyncio.wait_for(asyncio.shield(app.state.config), STARTUP_S)
    yield
    app.state.config.cancel()
    del app.state.config  # a cache closes once nothing refers to it


app = FastAPI(lifespan=lifespan)


@app.exception_handler(KvorumError)
async def unavailable(_: Request, error: KvorumError) -> JSONResponse:
    return JSONResponse({"detail": error.message}, HTTPStatus.SERVICE_UNAVAILABLE)


@app.post("/login/{user}")
async def log_in(user: str) -> str:
    session_id = secrets.token_urlsafe()
    await db.put(f"session/{session_id}", {"user": user}, ttl=SESSION_TTL)
    return session_id


@app.get("/hello/{session_id}")
async def hello(session_id: str) -> str:
    session = await db.get(f"session/{session_id}")
    if session is None:
        raise HTTPException(HTTPStatus.UNAUTHORIZED, "the session has expired")
    is_open, _ = await asyncio.wait([app.state.config], timeout=STARTUP_S)
    if not is_open:
        raise HTTPException(HTTPStatus.SERVICE_UNAVAILABLE, "the configuration cannot be loaded")
    config = app.state.config.result()  # a local copy, which costs no request
    # The TTL starts with a user's first request, which makes this a fixed one-minute window.
    hits = await db.increment(f"hits/{session['user']}", ttl=60)
    if hits > config.get("config/requests_per_minute", 100):
        raise HTTPException(HTTPStatus.TOO_MANY_REQUESTS)
    await db.expire(f"session/{session_id}", SESSION_TTL)
    return f"{config.get('config/greeting', 'Hello')}, {session['user']}"
