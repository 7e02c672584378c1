"""Reads an issuer's keys from its file, from the provider (OpenID Connect Discovery), or from the node's cache."""

from __future__ import annotations

import hashlib
import os
import re
import ssl
import zlib
from contextlib import suppress
from typing import Final

import httpx
import trio
from msgspec import Struct

from natsfleet.router.auth.issuers.keys import DOCUMENT_BYTES_MAX, NO_KEYS, KeySet, KeySetError, parse_key_set
from natsfleet.router.auth.issuers.tokens import show
from natsfleet.shared.config.errors import describe_os_error
from natsfleet.shared.config.options.issuers import IssuerOptions, KeySource
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.files.atomic_write import CorruptFileError, read_checksummed, write_checksummed
from natsfleet.shared.net.https import build_client_context, describe_http_error
from natsfleet.shared.net.tls_files import load_roots
from natsfleet.shared.wire.text_files import TextEncodingError, decode_text
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

FETCH_TIMEOUT_S: Final = 15.0
"""For the discovery document and the key set together."""
_DISCOVERY_PATH: Final = "/.well-known/openid-configuration"
_GZIP_WINDOW_BITS: Final = 16 + zlib.MAX_WBITS
_TOO_LONG: Final = f"the response exceeds {DOCUMENT_BYTES_MAX} bytes"


class _Discovery(Struct, frozen=True):
    issuer: str
    jwks_uri: str


def read_issuer_files(issuer: IssuerOptions) -> KeySet:
    """Return the keys of `keys_file`, or none. Raise ValueError if a file that the issuer names is missing or invalid."""
    source = issuer.keys
    try:
        if source.ca_file and not load_roots(TlsOptions(ca_file=source.ca_file)):
            raise KeySetError(f"{source.ca_file} has no certificate")
        _read_bearer_token(source)
        return parse_key_set(_read_file(source.file)) if source.file else NO_KEYS
    except ValueError as error:
        raise ValueError(f"issuer {issuer.url}: {error}") from None


def _read_file(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return decode_text(file.read(DOCUMENT_BYTES_MAX + 1)).encode()
    except OSError as error:
        raise KeySetError(describe_os_error(error, path)) from None
    except TextEncodingError as error:
        raise KeySetError(f"{path}: {error}") from None


def _read_bearer_token(source: KeySource) -> bytes:
    """Read the file for each fetch, because Kubernetes replaces it."""
    if not source.bearer_token_file:
        return b""
    if not re.fullmatch(rb"[!-~]+", token := _read_file(source.bearer_token_file).strip()):
        raise KeySetError(f"{source.bearer_token_file} must hold one token")
    return token


async def fetch_keys(url: str, source: KeySource) -> KeySet:
    """Return the current keys of the issuer with this URL. Raise KeySetError.

    The work has a thread and an event loop of its own, because the TLS roots and the keys take long to load.
    """
    with trio.move_on_after(FETCH_TIMEOUT_S + 1):  # A file system can hang too.
        return await trio.to_thread.run_sync(_fetch_blocking, url, source, abandon_on_cancel=True)
    raise KeySetError(f"no result within {FETCH_TIMEOUT_S:g}s")


def _fetch_blocking(url: str, source: KeySource) -> KeySet:
    if source.file:
        return parse_key_set(_read_file(source.file))
    try:
        context = build_client_context(TlsOptions(ca_file=source.ca_file))
    except (OSError, ValueError) as error:
        raise KeySetError(str(error)) from None
    return parse_key_set(trio.run(_download, url, source, context))


async def _download(issuer_url: str, source: KeySource, context: ssl.SSLContext) -> bytes:
    headers = {b"Accept": b"application/json, application/jwk-set+json", b"Accept-Encoding": b"identity"}
    if token := _read_bearer_token(source):
        headers[b"Authorization"] = b"Bearer " + token
    url = source.url or issuer_url.removesuffix("/") + _DISCOVERY_PATH
    try:
        with trio.fail_after(FETCH_TIMEOUT_S):
            # The client follows no redirect, so keys and the bearer token stay with the addresses that the issuer names.
            async with httpx.AsyncClient(verify=context, headers=headers, timeout=None, trust_env=False) as client:
                if not source.url:
                    url = _read_keys_url(await _get(client, url), issuer_url)
                return await _get(client, url)
    except trio.TooSlowError:
        reason = f"no response within {FETCH_TIMEOUT_S:g}s"
    except (httpx.HTTPError, httpx.InvalidURL, OSError, OverflowError, ValueError, zlib.error) as error:
        reason = describe_http_error(error)
    raise KeySetError(f"GET {url}: {reason}")


async def _get(client: httpx.AsyncClient, url: str) -> bytes:
    async with client.stream("GET", url) as response:
        if response.status_code != httpx.codes.OK:
            raise KeySetError(f"HTTP status {response.status_code}")
        body = bytearray()
        async for part in response.aiter_raw():
            body += part
            if len(body) > DOCUMENT_BYTES_MAX:
                raise KeySetError(_TOO_LONG)
        document = bytes(body)
        # An object store sends a document as it was uploaded, whatever the request accepts.
        if response.headers.get("Content-Encoding", "").lower() == "gzip":
            document = _gunzip(document)
        return decode_text(document).encode()


def _gunzip(packed: bytes) -> bytes:
    """Unlike httpx, stop at the limit."""
    document = zlib.decompressobj(_GZIP_WINDOW_BITS).decompress(packed, DOCUMENT_BYTES_MAX + 1)
    if len(document) > DOCUMENT_BYTES_MAX:
        raise KeySetError(_TOO_LONG)
    return document


def _read_keys_url(document: bytes, issuer_url: str) -> str:
    try:
        discovery = decode_json(document, _Discovery)
    except InvalidJsonError as error:
        raise KeySetError(f"the response is no discovery document: {error}") from None
    if discovery.issuer != issuer_url:
        raise KeySetError(f"the discovery document is for the issuer {show(discovery.issuer)}")
    if not re.fullmatch("https://[!-~]{1,2000}", discovery.jwks_uri):
        raise KeySetError(f"the discovery document's jwks_uri {show(discovery.jwks_uri)} is no HTTPS URL")
    return discovery.jwks_uri


class KeyCache:
    """The files that keep fetched keys across a restart. Each router writes its own."""

    def __init__(self, options: Options, *, router_number: int) -> None:
        parent = options.store_dir or options.fleet.data_dir
        self.directory = parent and os.path.join(parent, "issuers")
        """Empty if the node has no directory."""
        self._router_number = router_number

    def read(self, issuer: IssuerOptions) -> KeySet:
        """Return the cached keys. A missing or damaged file has none, and the next fetch replaces it."""
        for router_number in (self._router_number, 1) if self.directory else ():
            with suppress(OSError, CorruptFileError, ValueError):
                if document := read_checksummed(self._path(issuer, router_number)):
                    return parse_key_set(document.encode())
        return NO_KEYS

    def write(self, issuer: IssuerOptions, keys: KeySet) -> None:
        """Block until the keys are on the disk. May raise OSError."""
        if self.directory:
            os.makedirs(self.directory, mode=0o700, exist_ok=True)
            write_checksummed(self._path(issuer, self._router_number), keys.document.decode(errors="replace"))

    def _path(self, issuer: IssuerOptions, router_number: int) -> str:
        name = hashlib.sha256(f"{issuer.url} {issuer.keys.url}".encode()).hexdigest()[:32]
        return os.path.join(self.directory, f"{name}-{router_number}.keys")
