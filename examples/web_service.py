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
from contextlib import asynccontextmanager, closing
from datetime import timedelta
from http import HTTPStatus

from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse

from kvorum import AsyncClerk, KvorumError, Overloaded, Unavailable

SESSION_TTL = timedelta(minutes=30)

logger = logging.getLogger(__name__)
db = AsyncClerk(codec="json")  # KVORUM_ENDPOINTS, or the cluster of `kvorum up`


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    # If this raised during an outage, `uvicorn --workers` would stop all workers for good.
    while True:
        try:
            app.state.config = await db.cache("config/").open()
            break
        except (Overloaded, Unavailable) as error:
            logger.warning("waiting for the cluster: %s", error)
            await asyncio.sleep(1)
    with closing(app.state.config):
        yield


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
    config = app.state.config  # a local copy, so reading it costs no request
    session = await db.get(f"session/{session_id}")
    if session is None:
        raise HTTPException(HTTPStatus.UNAUTHORIZED, "the session has expired")
    # The TTL starts with a user's first request, which makes this a fixed one-minute window.
    hits = await db.increment(f"hits/{session['user']}", ttl=60)
    if hits > config.get("config/requests_per_minute", 100):
        raise HTTPException(HTTPStatus.TOO_MANY_REQUESTS)
    await db.expire(f"session/{session_id}", SESSION_TTL)
    return f"{config.get('config/greeting', 'Hello')}, {session['user']}"
