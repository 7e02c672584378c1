"""Opens a role link on which the router runs the client port's login for the sender of an HTTP request."""

from __future__ import annotations

import asyncio
import socket
import ssl
from contextlib import ExitStack
from functools import partial

import msgspec

from natsfleet.shared.client.credentials import load_tls
from natsfleet.shared.client.handshake import HandshakeError, TlsPolicy
from natsfleet.shared.client.settings import ConnectionSettings
from natsfleet.shared.client.user_client import Route
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.role_link.console import CONSOLE_ROLE, LINE_BYTES_MAX, Verdict, Visitor
from natsfleet.shared.role_link.dialer import LinkDialer
from natsfleet.shared.wire.untrusted_json import decode_json


def build_settings(options: Options, inbox_prefix: str) -> ConnectionSettings:
    console = options.fleet.console
    return ConnectionSettings(url=console.server or "localhost", ca=console.ca_file, inbox_prefix=inbox_prefix)


def build_route(options: Options, dialer: LinkDialer, visitor: Visitor) -> Route:
    console = options.fleet.console
    if console.server:
        context = load_tls(build_settings(options, ""))
        is_required = bool(console.ca_file) or console.server.startswith("tls://")
    else:
        # The role link has authenticated the router already.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        is_required = False
    comes_first = options.tls is not None and options.tls.handshake_first_delay_ns == 0
    return Route(
        dial=partial(dial_for, dialer, visitor),
        tls=TlsPolicy(lambda: context, is_required, comes_first, has_certificate=False),
        control_line_bytes_max=options.max_control_line_bytes,
    )


async def dial_for(dialer: LinkDialer, visitor: Visitor) -> socket.socket:
    """Return a link on which the server's INFO comes next. Raise OSError or HandshakeError."""
    loop = asyncio.get_running_loop()
    line = b""
    with ExitStack() as on_failure:
        link = on_failure.enter_context(await asyncio.to_thread(dialer.dial, CONSOLE_ROLE))
        await loop.sock_sendall(link, msgspec.json.encode(visitor) + b"\n")
        # The router's INFO follows at once, so the verdict is read byte by byte.
        while not line.endswith(b"\n"):
            if len(line) == LINE_BYTES_MAX or not (byte := await loop.sock_recv(link, 1)):
                raise HandshakeError("the router did not take the login")
            line += byte
        if refusal := decode_json(line, Verdict).refusal:
            raise HandshakeError(refusal)
        on_failure.pop_all()
    return link
