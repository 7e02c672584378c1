"""Opens a NATS client connection from command-line options."""

from __future__ import annotations

import argparse
import os
import ssl
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

import nats.errors
from nats.aio.client import Client, RawCredentials

from services.shared.files.text import TextEncodingError, decode_trimmed_lines
from services.tools.command import CommandError, progress

_FILES: Final = {
    "creds": "credentials file",
    "nkey": "nkey seed file",
    "ca": "CA certificate",
    "cert": "client certificate",
    "key": "key of the client certificate",
}
RECONNECT_ATTEMPTS: Final = 30


def add_credential_options(parser: argparse.ArgumentParser, prefix: str = "") -> None:
    """Add `--PREFIXcreds` and related options.

    Without a prefix, they default to the `nats` CLI's environment variables.
    """
    for name, text in _FILES.items():
        default = None if prefix else os.environ.get(f"NATS_{name.upper()}") or None
        parser.add_argument(f"--{prefix}{name}", dest=prefix + name, metavar="FILE", default=default, help=text)


def without_credentials(urls: str) -> str:
    """Strip the credentials from comma-separated URLs, so that they can be printed or stored."""
    return ",".join(_split_credentials(url)[0] for url in urls.split(","))


def _split_credentials(url: str) -> list[str]:
    """Return the URL without credentials, followed by its token or its user and password, if any."""
    scheme, separator, rest = url.strip().partition("://")
    login, _, address = (rest if separator else scheme).rpartition("@")
    port = "" if address.rpartition("]")[2].count(":") else ":4222"
    return [f"{scheme if separator else 'nats'}://{address}{port}", *map(unquote, login.split(":", 1) if login else ())]


def _read_text(path: str) -> str:
    try:
        return decode_trimmed_lines(Path(path).read_bytes())
    except TextEncodingError as error:
        raise TextEncodingError(f"{path}: {error}") from None


def _build_tls_context(*, ca: str | None, cert: str | None, key: str | None) -> ssl.SSLContext:
    context = ssl.create_default_context(cadata=_read_text(ca).encode("ascii", "ignore").decode() if ca else None)
    if cert:
        # `ssl` loads a key only from a path. An anonymous file keeps the decoded key off the disk.
        with open(os.memfd_create("client certificate"), "w", encoding="utf-8") as pair:
            pair.write(_read_text(cert) + (_read_text(key) if key else ""))
            pair.flush()
            context.load_cert_chain(f"/proc/self/fd/{pair.fileno()}")
    return context


@asynccontextmanager
async def connect(urls: str, options: Mapping[str, str | None], prefix: str = "") -> AsyncIterator[Client]:
    """Connect with the parsed command-line `options`. Raise CommandError on failure."""
    files = {name: options[prefix + name] for name in _FILES}
    redacted, login = without_credentials(urls), _split_credentials(urls.split(",")[0])[1:]
    client, errors = Client(), list[Exception]()

    async def on_error(error: Exception) -> None:
        errors[:] = [error]
        if client.is_connected:
            progress(f"{redacted}: {error}")

    try:
        tls = None
        if files["ca"] or files["cert"] or urlsplit(redacted).scheme == "tls":
            tls = _build_tls_context(ca=files["ca"], cert=files["cert"], key=files["key"])
        await client.connect(
            redacted.split(","),
            name="natsfleet",
            error_cb=on_error,
            tls=tls,
            token=login[0] if len(login) == 1 else None,
            user=login[0] if len(login) == 2 else None,
            password=login[1] if len(login) == 2 else None,
            user_credentials=RawCredentials(_read_text(files["creds"])) if files["creds"] else None,
            nkeys_seed_str=_read_text(files["nkey"]).strip() if files["nkey"] else None,
            connect_timeout=5,
            reconnect_time_wait=1,
            max_reconnect_attempts=1,
        )
    except Exception as error:  # several libraries raise their own errors for malformed credentials
        cause = errors[0] if errors else error
        raise CommandError(f"cannot connect to {redacted}: {str(cause) or type(cause).__name__}") from None
    client.options["max_reconnect_attempts"] = RECONNECT_ATTEMPTS
    try:
        yield client
    finally:
        with suppress(nats.errors.Error, OSError):
            await client.close()
