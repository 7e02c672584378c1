"""Logs a site in once before its server starts, so that the operator sees at once whether the hub takes the token."""

from __future__ import annotations

import base64
import json
import socket
import ssl
from contextlib import suppress
from typing import Final

import msgspec

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.config.urls import LeafUrl, parse_leaf_url
from natsfleet.shared.identity.nkeys import public_key, sign
from natsfleet.shared.telemetry.log import sanitize_line
from natsfleet.shared.telemetry.release import COMPATIBLE_RELEASE
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.edge import SITE_USER
from natsfleet.shared.wire.untrusted_json import decode_json
from natsfleet.tools.edge.join_token import JoinToken

CONNECT_TIMEOUT_S: Final = 3.0
LOGIN_TIMEOUT_S: Final = 10.0
LINE_BYTES_MAX: Final = 64 << 10


class _Info(msgspec.Struct, frozen=True):
    nonce: str = ""
    tls_required: bool = False
    info_on_connect: bool = False
    site_template: object = None


def try_login(token: JoinToken, seed: str) -> str:
    """Return why no node of the hub has answered, or nothing after a login. Raise CommandError for a refusal."""
    failures = list[str]()
    for url in map(parse_leaf_url, token.hub.urls):
        if url.websocket:
            failures.append(f"{url.address}: only the server itself connects over WebSocket")
            continue
        try:
            _log_in(url, token, seed)
        except ssl.SSLCertVerificationError as error:
            raise CommandError(
                f"cannot verify the hub at {url.address}: {error.verify_message}. The token was not sent. Check this "
                "machine's clock, and that the hub's certificate has this address and the CA of its edge block"
            ) from None
        except (OSError, ValueError) as error:
            failures.append(f"{url.address}: {sanitize_line(str(error))}")
        else:
            return ""
    return "; ".join(failures)


def _log_in(url: LeafUrl, token: JoinToken, seed: str) -> None:
    sock = socket.create_connection((url.host, url.port), CONNECT_TIMEOUT_S)
    try:
        sock.settimeout(LOGIN_TIMEOUT_S)
        if token.hub.is_tls_first:
            sock = _start_tls(sock, url, token)
        info = _read_info(sock, url)
        if not info.info_on_connect:
            raise CommandError(f"{url.address} is not a leafnode port; give `natsfleet edge add` another --hub")
        if (url.tls or info.tls_required) and not token.hub.is_tls_first:
            sock = _start_tls(sock, url, token)
        signature = base64.urlsafe_b64encode(sign(seed, info.nonce.encode())).decode().rstrip("=")
        login = {"user": SITE_USER, "pass": token.secret, "nkey": public_key(seed), "sig": signature}
        names = {"name": token.server_name, "cluster": token.name, "domain": token.name}
        connect = {"version": COMPATIBLE_RELEASE, "headers": True, **names, **login}
        # Otherwise the hub would take the site for a nats-server until its server has connected.
        connect |= {"sends_status": True, "takes_settings": True}
        sock.sendall(f"CONNECT {json.dumps(connect)}\r\n".encode())
        if _read_info(sock, url).site_template is None:
            raise CommandError(f"the server at {url.address} does not enrol sites")
        _drain(sock)
    finally:
        sock.close()


def _drain(sock: socket.socket) -> None:
    """Read the hub's interest. Closing with unread input would reset the connection, which the hub logs as an error."""
    with suppress(OSError), sock.makefile("rb") as stream:
        sock.sendall(b"PING\r\n")
        while stream.readline(LINE_BYTES_MAX) not in (b"PONG\r\n", b""):
            pass


def _start_tls(sock: socket.socket, url: LeafUrl, token: JoinToken) -> socket.socket:
    context = ssl.create_default_context(cadata=token.hub.ca_pem or None)
    # The server accepts certificates without key identifiers, as `natsfleet init` issues them.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context.wrap_socket(sock, server_hostname=url.host)


def _read_info(sock: socket.socket, url: LeafUrl) -> _Info:
    with sock.makefile("rb", buffering=0) as stream:
        while (line := stream.readline(LINE_BYTES_MAX)).startswith(b"PING"):
            sock.sendall(b"PONG\r\n")
    if line.startswith(b"INFO "):
        return decode_json(line.removeprefix(b"INFO "), _Info)
    text = sanitize_line(line[:256].decode(errors="replace").strip().removeprefix("-ERR ").strip("'"))
    if not text.startswith(errors.AUTHORIZATION_VIOLATION):
        raise ConnectionError(text or "it has closed the connection")
    cause = text.partition(": ")[2] or "it does not know this token, or has issued a newer one for the site"
    raise CommandError(f"the hub at {url.address} refuses: {cause}. `natsfleet edge add` issues a new token")
