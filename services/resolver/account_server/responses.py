"""Responses with JWTs: raw with cache headers, as text, decoded or packed."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Mapping
from http import HTTPStatus
from itertools import islice
from typing import Final

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response, StreamingResponse

from natsfleet.resolver.account_server.accounts import RequestError
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.identity.jwt_validation import ANY_KIND, verify_jwt
from natsfleet.shared.identity.nkeys import decode_raw_url
from natsfleet.shared.wire.untrusted_json import parse_json

STALE_S: Final = 3600
PACK_CHUNK_LINES: Final = 64


def has_flag(request: Request, name: str) -> bool:
    """Return whether a query parameter is `true`."""
    return request.query_params.get(name, "").lower() == "true"


def build_jwt_response(request: Request, token: str, *, now_s: int) -> Response:
    """Return `token` in the form that the request asks for. Raise RequestError."""
    try:
        claims = verify_jwt(token, ANY_KIND)
        token_id = claims.token_id
    except ClaimsError as error:
        raise RequestError(HTTPStatus.INTERNAL_SERVER_ERROR, f"error loading JWT: {error}") from error
    if has_flag(request, "check") and 0 < claims.expires_s < now_s:
        raise RequestError(HTTPStatus.NOT_FOUND, "the JWT has expired")
    if has_flag(request, "text"):
        return PlainTextResponse(token)
    if has_flag(request, "decode"):
        header, payload, signature = token.split(".")
        return PlainTextResponse(f"{_indent(header)}\r\n{_indent(payload)}\r\n{signature}\r\n")
    headers = {"Cache-Control": "no-cache"}
    if claims.expires_s > now_s:
        stale = f"stale-while-revalidate={STALE_S}, stale-if-error={STALE_S}"
        headers["Cache-Control"] = f"max-age={claims.expires_s - now_s}, {stale}"
    if token_id.isascii() and token_id.isalnum():
        headers["ETag"] = f'"{token_id}"'
        if headers["ETag"] in request.headers.get("If-None-Match", ""):
            return Response(status_code=HTTPStatus.NOT_MODIFIED, headers=headers)
    return Response(token, media_type="application/jwt", headers=headers)


def build_pack_response(tokens: Mapping[str, str]) -> Response:
    """Return one `account|jwt` line per account. It is streamed, so that a slow reader holds little memory."""

    async def encode() -> AsyncIterator[str]:
        lines, separator = (f"{account}|{token}" for account, token in tokens.items()), ""
        while chunk := "\n".join(islice(lines, PACK_CHUNK_LINES)):
            yield separator + chunk
            separator = "\n"

    return StreamingResponse(encode(), media_type="text/plain")


def _indent(segment: str) -> str:
    return json.dumps(parse_json(decode_raw_url(segment) or b""), indent=4)
