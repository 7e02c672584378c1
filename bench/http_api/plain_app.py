"""The bridge that a user would write: Starlette, and one nats-py connection. It checks no credentials."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import nats
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route


@asynccontextmanager
async def connect(app: Starlette) -> AsyncIterator[dict[str, Any]]:
    async with await nats.connect(os.environ["NATS_URL"]) as client:
        js = client.jetstream()
        yield {"js": js, "bucket": await js.key_value("bench")}


async def publish(request: Request) -> Response:
    ack = await request.state.js.publish(request.path_params["subject"], await request.body())
    return JSONResponse({"stream": ack.stream, "seq": ack.seq})


async def get_key(request: Request) -> Response:
    entry = await request.state.bucket.get(request.path_params["key"])
    return Response(entry.value, headers={"ETag": f'"{entry.revision}"'}, media_type="application/octet-stream")


app = Starlette(
    routes=[Route("/v1/subjects/{subject}", publish, methods=["POST"]), Route("/v1/kv/bench/{key}", get_key)],
    lifespan=connect,
)
