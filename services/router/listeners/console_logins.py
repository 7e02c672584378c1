"""Takes the logins of the console and the HTTP API to the client listener, as connections from the visitor's address."""

from __future__ import annotations

import socket

import msgspec
import trio

from natsfleet.router.listeners.client_listeners import ClientListeners
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.net.tls import send_all
from natsfleet.shared.process.wall_clock import WALL_CLOCK
from natsfleet.shared.role_link.console import LINE_BYTES_MAX, NEEDS_HTTPS, TIMEOUT_S, Verdict, Visitor, is_loopback
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.times import SECOND_NS
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json


def why_unreachable(visitor: Visitor, options: Options) -> str:
    """Return why a client in the visitor's place could not use the client port, or an empty string."""
    if 0 < visitor.certificate_end_s < WALL_CLOCK.login_time_ns() // SECOND_NS:
        return "the client certificate has expired"
    if visitor.is_local:
        return ""
    is_on_loopback = visitor.is_address_known and is_loopback(visitor.ip)
    if is_loopback(options.host) and not is_on_loopback and not visitor.is_api_caller:
        return "the client port listens only on loopback, so the console takes no login from elsewhere"
    if options.tls is not None and not options.allow_non_tls and not visitor.tls_version:
        taker = "the HTTP API" if visitor.is_api_caller else "the console"
        return f"the client port requires TLS, so {taker} takes a login from elsewhere {NEEDS_HTTPS}"
    return ""


async def serve_console_login(fd: int, listeners: ClientListeners, options: Options, log: Logger) -> None:
    """Read who the visitor is, and then run the client port's handshakes on the link."""
    with socket.socket(fileno=fd) as link, Boundary(log, "a console login"):
        try:
            with trio.fail_after(TIMEOUT_S), trio.socket.from_stdlib_socket(link.dup()) as stream:
                line = b""
                while not line.endswith(b"\n") and (received := await stream.recv(LINE_BYTES_MAX - len(line))):
                    line += received
                visitor, handshaker = decode_json(line, Visitor), listeners.client_handshaker(options)
                refusal = why_unreachable(visitor, options) if handshaker else "the server is starting or stopping"
                await send_all(stream, msgspec.json.encode(Verdict(refusal)) + b"\n")
        except (OSError, InvalidJsonError, trio.TooSlowError) as error:
            log.warn(f"The monitor did not complete a console login: {str(error) or 'timeout'}")
            return
        if handshaker is not None and not refusal:
            await handshaker.for_console().handle_connection(link, visitor.ip, visitor.port, visitor)
