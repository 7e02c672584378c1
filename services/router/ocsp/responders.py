"""The HTTP client for OCSP responders."""

from __future__ import annotations

from base64 import b64encode
from typing import Final, Literal
from urllib.parse import quote

import httpx
import trio

from natsfleet.router.ocsp.responses import OcspError
from natsfleet.shared.net.https import describe_http_error

RESPONSE_BYTES_MAX: Final = 60_000
"""A staple must fit into one TLS extension."""
REDIRECTS_MAX: Final = 5
IDLE_CONNECTIONS: Final = 4

_HEADERS: Final = {"Accept": "application/ocsp-response", "Accept-Encoding": "identity"}


class Responders:
    """Sends requests. Connections are not limited, so that a slow responder holds up no request to another."""

    def __init__(self) -> None:
        self._client = httpx.AsyncClient(
            headers=_HEADERS,
            limits=httpx.Limits(max_connections=None, max_keepalive_connections=IDLE_CONNECTIONS),
            timeout=None,
            follow_redirects=True,
            max_redirects=REDIRECTS_MAX,
            trust_env=False,
        )

    async def ask(self, url: str, request: bytes, *, method: Literal["GET", "POST"], timeout_ns: int) -> bytes:
        """Return the unverified response. Raise OcspError if none arrives in time."""
        try:
            with trio.move_on_after(timeout_ns / 1e9):
                return await self._send(self._build(url, request, method))
            reason = f"no response within {timeout_ns / 1e9:g}s"
        except (httpx.HTTPError, httpx.InvalidURL, OSError, OverflowError, ValueError) as error:
            reason = describe_http_error(error)
        raise OcspError(f"{method} {url}: {reason}")

    def _build(self, url: str, request: bytes, method: str) -> httpx.Request:
        if method == "GET":
            return self._client.build_request(method, f"{url.rstrip('/')}/{quote(b64encode(request), safe='')}")
        headers = {"Content-Type": "application/ocsp-request"}
        return self._client.build_request(method, url, content=request, headers=headers)

    async def _send(self, request: httpx.Request) -> bytes:
        response = await self._client.send(request, stream=True)
        try:
            if not response.is_success:
                raise OcspError(f"HTTP status {response.status_code}")
            body = b""
            async for part in response.aiter_raw():
                body += part
                if len(body) > RESPONSE_BYTES_MAX:
                    raise OcspError(f"the response exceeds {RESPONSE_BYTES_MAX} bytes")
            return body
        finally:
            await response.aclose()
