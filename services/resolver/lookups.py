"""The sources from which missing account JWTs are fetched: other servers' resolvers, or a URL."""

from __future__ import annotations

from contextlib import aclosing
from typing import Final

import httpx
import trio

from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.files.jwt_store import decode_jwt
from natsfleet.shared.net.https import build_client_context, describe_http_error
from natsfleet.shared.net.requester import Publish, Requester
from natsfleet.shared.net.tls_files import load_roots
from natsfleet.shared.wire.client_protocol import Message
from natsfleet.shared.wire.quote import quote

NOT_FOUND_GRACE_S: Final = 0.5
"""How long to wait for other servers after the first "not found" response."""
CONNECTIONS_MAX: Final = 100
IDLE_CONNECTIONS: Final = 10
IDLE_S: Final = 30.0
BODY_BYTES_MAX: Final = 1 << 20
REDIRECTS_MAX: Final = 10


class FetchError(Exception):
    """A JWT could not be fetched. The message gives the reason."""


class PeerLookups:
    """Pending lookups. `publish` sends a request with a reply subject under `inbox`."""

    def __init__(self, inbox: str, publish: Publish) -> None:
        self._inbox = inbox
        self._requester = Requester[Message](publish, prefix=f"{inbox}.", new_event=trio.Event)

    async def find(self, account: str, *, timeout_s: float) -> str:
        """Return an account's unverified JWT. Raise FetchError if no server has it."""
        subject = f"$SYS.REQ.ACCOUNT.{account}.CLAIMS.LOOKUP"
        reason = "fetching jwt timed out"
        with self._requester.send(subject, b"") as replies, trio.move_on_after(timeout_s) as waiting:
            while True:
                response = await replies.next()
                reason = "account jwt not found"
                if response.payload and (token := decode_jwt(response.payload)):
                    return token
                if response.payload or response.headers:  # headers only: no responders
                    break
                waiting.deadline = min(waiting.deadline, trio.current_time() + NOT_FOUND_GRACE_S)
        raise FetchError(f"{reason}: {account}")

    def on_message(self, message: Message) -> bool:
        """Handle a lookup response. Return False for any other message."""
        self._requester.deliver(message.subject, message)
        return message.subject.startswith(f"{self._inbox}.")


class UrlLookups:
    """Fetches each JWT from `<url>/<account public key>`."""

    def __init__(self, url: str, tls: TlsOptions | None) -> None:
        """Raise OSError or ValueError if the certificate files cannot be loaded."""
        address = httpx.URL(url if url.endswith("/") else f"{url}/")
        self._base = str(address.copy_with(userinfo=b""))  # keep credentials out of error messages
        limits = httpx.Limits(
            max_connections=CONNECTIONS_MAX, max_keepalive_connections=IDLE_CONNECTIONS, keepalive_expiry=IDLE_S
        )
        # On a system without root certificates, httpx uses its own.
        verify = build_client_context(tls or TlsOptions()) if tls is not None or load_roots(TlsOptions()) else True
        self._auth = httpx.BasicAuth(address.username, address.password) if address.userinfo else None
        self._client = httpx.AsyncClient(limits=limits, timeout=None, verify=verify, trust_env=False)

    async def close(self) -> None:
        """Close the connection pool."""
        await self._client.aclose()

    async def find(self, account: str, *, timeout_s: float) -> str:
        """Return an account's unverified JWT. Raise FetchError. The timeout includes any redirects."""
        address = self._base + account
        try:
            with trio.move_on_after(timeout_s):
                return decode_jwt(await self._get(address))
            reason = f"no response within {timeout_s:g}s"
        except (FetchError, httpx.HTTPError, httpx.InvalidURL, OSError, OverflowError, ValueError) as error:
            reason = describe_http_error(error)
        raise FetchError(f"could not fetch <{quote(address)}>: {reason}")

    async def _get(self, address: str) -> bytes:
        # httpx can follow redirects itself, but then reads their bodies without a limit.
        request, auth = self._client.build_request("GET", address), self._auth
        for _ in range(REDIRECTS_MAX):
            async with aclosing(await self._client.send(request, auth=auth, stream=True)) as response:
                if response.next_request is None:
                    return await _read_body(response)
                # `next_request` keeps the credentials only if it goes to the same server.
                request, auth = response.next_request, None
        raise FetchError(f"stopped after {REDIRECTS_MAX} redirects")


async def _read_body(response: httpx.Response) -> bytes:
    if response.status_code != httpx.codes.OK:
        raise FetchError(f"{response.status_code} {response.reason_phrase}")
    body = b""
    async for part in response.aiter_bytes():
        body += part
        if len(body) > BODY_BYTES_MAX:
            raise FetchError(f"more than {BODY_BYTES_MAX} bytes")
    return body
