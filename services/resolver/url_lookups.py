"""The URL resolver: fetch account JWTs over HTTP."""

from __future__ import annotations

import ssl
from typing import Final

import httpx

from services.shared.config.options.tls import TlsOptions
from services.shared.telemetry.log import Logger
from services.shared.wire.quote import quote

CONNECTIONS_MAX: Final = 100
IDLE_CONNECTIONS: Final = 10
IDLE_S: Final = 30.0
BODY_BYTES_MAX: Final = 1 << 20


class UrlLookups:
    """Fetches each JWT from `<url>/<account public key>`."""

    def __init__(self, url: str, tls: TlsOptions | None, log: Logger) -> None:
        """Raise OSError or ValueError if the certificate files cannot be loaded."""
        address = httpx.URL(url if url.endswith("/") else f"{url}/")
        self._base = str(address.copy_with(userinfo=b""))  # keep credentials out of error messages
        self._log = log
        limits = httpx.Limits(
            max_connections=CONNECTIONS_MAX, max_keepalive_connections=IDLE_CONNECTIONS, keepalive_expiry=IDLE_S
        )
        verify = True if tls is None else _context(tls)
        auth = httpx.BasicAuth(address.username, address.password) if address.userinfo else None
        self._client = httpx.AsyncClient(auth=auth, limits=limits, verify=verify, trust_env=False)

    async def close(self) -> None:
        """Close the connection pool."""
        await self._client.aclose()

    async def probe(self, *, timeout_s: float) -> str:
        """Check that the server responds. Return an error message, or an empty string on success."""
        _, error = await self._fetch(self._base, timeout_s)
        return error

    async def find(self, account: str, *, timeout_s: float) -> str:
        """Return an account's JWT, or an empty string if the fetch fails."""
        token, error = await self._fetch(self._base + account, timeout_s)
        if error:
            self._log.warn(f"Account fetch failed: {error}")
        return token

    async def _fetch(self, address: str, timeout_s: float) -> tuple[str, str]:
        try:
            async with self._client.stream("GET", address, timeout=timeout_s) as response:
                if response.status_code != httpx.codes.OK:
                    return "", f"could not fetch <{quote(address)}>: {response.status_code} {response.reason_phrase}"
                body = b""
                async for part in response.aiter_bytes():
                    body += part
                    if len(body) > BODY_BYTES_MAX:
                        return "", f"could not fetch <{quote(address)}>: more than {BODY_BYTES_MAX} bytes"
                return body.decode(errors="replace"), ""
        except httpx.HTTPError as error:
            return "", f"could not fetch <{quote(address)}>: {error or type(error).__name__}"


def _context(tls: TlsOptions) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=tls.ca_file or None)
    if tls.insecure:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    for certificate in tls.certificates:
        context.load_cert_chain(certificate.cert_file, certificate.key_file)
    return context
