"""Connects to a server's addresses, and paces the retries. The name may come from a peer, and so be malformed."""

from __future__ import annotations

import itertools
import os
import random
import socket
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

import trio
from msgspec import Struct

from natsfleet.shared.config.options.cluster import DIAL_TIMEOUT_NS
from natsfleet.shared.config.urls import join_host_port
from natsfleet.shared.net.layered_stream import LayeredStream

RETRY_S: Final = 1.0
RETRY_MAX_S: Final = 30.0
JITTER_S: Final = 0.1
_DOUBLINGS_MAX: Final = 5
PORT_MAX: Final = 65_535
LOOKUP_TIMEOUT_S: Final = 20.0
"""The C library waits 5 s for each of up to three name servers."""
ADDRESSES_MAX: Final = 256
"""Maximum number of addresses used for one name."""
DIAL_TIMEOUT_S: Final = DIAL_TIMEOUT_NS / 1e9
NEXT_ADDRESS_AFTER_S: Final = 0.25
"""How long an address may stay silent before the next one is dialed too (RFC 8305)."""

_Outcome = TypeVar("_Outcome")


class ErrorReporting(Struct, frozen=True, kw_only=True):
    """Logs the first failure and then every Nth: N is `connect` until the first success, and `reconnect` afterwards."""

    connect: int
    reconnect: int

    def is_due(self, attempt: int, *, connected_before: bool) -> bool:
        """Return whether this attempt's failure should be logged."""
        every = self.reconnect if connected_before else self.connect
        return attempt == 1 or (every > 0 and attempt % every == 0)


def retry_after_s(attempts: int, *, backoff: bool) -> float:
    """Return the delay after `attempts` consecutive failures. With `backoff`, it doubles up to `RETRY_MAX_S`."""
    if not backoff or attempts < 1:
        return RETRY_S
    return min(RETRY_S * (1 << min(attempts - 1, _DOUBLINGS_MAX)), RETRY_MAX_S)


class LinkError(Exception):
    """A connection to another server failed before its handshake had an outcome. The message is for the log."""


class Link(Struct, frozen=True, kw_only=True):
    """A connection to another server, and that server's address."""

    stream: LayeredStream
    ip: str
    port: int

    @property
    def address(self) -> str:
        return join_host_port(self.ip, self.port)


async def resolve(host: str) -> list[str]:
    """Return a host's addresses, or raise LinkError.

    IPv4 and IPv6 alternate, starting with the system's preference. The order is otherwise random, to spread the load.
    """
    try:
        with trio.fail_after(LOOKUP_TIMEOUT_S):
            records = await trio.socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)
    except trio.TooSlowError:
        raise LinkError(f"lookup {host}: i/o timeout") from None
    except ValueError:  # an empty or overlong label, or characters that IDNA forbids
        raise LinkError(f"lookup {host}: invalid host name") from None
    except OSError as error:
        raise LinkError(f"lookup {host}: {format_socket_error(error)}") from error
    families: dict[int, set[str]] = {}
    for family, *_, address in records:
        zone = f"%{address[3]}" if len(address) == 4 and address[3] else ""
        families.setdefault(family, set()).add(f"{address[0]}{zone}")
    shuffled = [random.sample(list(ips), len(ips)) for ips in families.values()]
    return [ip for turn in itertools.zip_longest(*shuffled) for ip in turn if ip][:ADDRESSES_MAX]


async def dial(
    host: str,
    port: int,
    handshake: Callable[[Link], Awaitable[_Outcome]],
    *,
    is_final: Callable[[_Outcome], bool],
    timeout_s: float = DIAL_TIMEOUT_S,
) -> _Outcome | str:
    """Run `handshake` at each address of a host until an outcome `is_final`. `timeout_s` limits each TCP connect.

    Return the last outcome, or an error message if there was none. `handshake` may raise LinkError or OSError. The
    socket is closed afterwards, unless the handshake has detached it.
    """
    if not 0 <= port <= PORT_MAX:
        return f"dial tcp {join_host_port(host, port)}: invalid port"
    outcome: _Outcome | str | None = None
    try:
        untried = await resolve(host)
        while True:
            ip, connection = await _connect_first(untried, port, timeout_s=timeout_s)
            untried.remove(ip)
            with connection:
                try:
                    outcome = result = await handshake(Link(stream=LayeredStream(connection), ip=ip, port=port))
                    if is_final(result):
                        return result
                except (LinkError, OSError) as error:
                    outcome = format_socket_error(error)
            if not untried:
                return outcome
    except LinkError as error:
        # What a server has answered says more than another address at which nothing listens.
        return str(error) if outcome is None else outcome


async def _connect_first(ips: Sequence[str], port: int, *, timeout_s: float) -> tuple[str, trio.socket.SocketType]:
    """Return the first address that accepts a connection, and its socket. Raise LinkError if none does."""
    connected: dict[str, trio.socket.SocketType] = {}
    failures: list[str] = []

    async def attempt(ip: str, failed: trio.Event) -> None:
        cause = "i/o timeout"
        try:
            with trio.move_on_after(timeout_s):
                connected[ip] = (await trio.open_tcp_stream(ip, port)).socket
                nursery.cancel_scope.cancel()
                return
        except OSError as error:
            cause = format_socket_error(error)
        failures.append(f"dial tcp {join_host_port(ip, port)}: {cause}")
        failed.set()

    try:
        async with trio.open_nursery() as nursery:
            for ip in ips:
                nursery.start_soon(attempt, ip, failed := trio.Event())
                with trio.move_on_after(NEXT_ADDRESS_AFTER_S):
                    await failed.wait()
        if not connected:
            raise LinkError("; ".join(failures))
        return connected.popitem()
    finally:
        for spare in connected.values():
            spare.close()


def format_socket_error(error: OSError | LinkError) -> str:
    """Return the message for a failed connection."""
    if isinstance(error, LinkError):
        return str(error)
    cause: BaseException | None = error.__cause__
    if isinstance(cause, ExceptionGroup):
        cause = cause.exceptions[-1]
    if not isinstance(cause, OSError):
        cause = error
    # Negative codes come from getaddrinfo and are not errno values.
    number = cause.errno or 0
    text = os.strerror(number) if number > 0 else cause.strerror or str(cause)
    return f"connect: {text[:1].lower()}{text[1:]}" if isinstance(cause, ConnectionRefusedError) else text
