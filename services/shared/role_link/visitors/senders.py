"""Finds out where an HTTP request comes from: its address, its TLS state, and whether it is local."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from ipaddress import ip_address
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from msgspec.structs import replace
from starlette.requests import Request

from natsfleet.shared.config.options.node import FleetOptions
from natsfleet.shared.net.certificate_time import read_chain_end_s
from natsfleet.shared.net.listeners import is_published_on_loopback
from natsfleet.shared.net.web_server import TLS_STATE
from natsfleet.shared.role_link.console import Visitor, is_in, is_loopback
from natsfleet.shared.role_link.visitors.own_process import Endpoint, is_own_process

FORWARDING_HEADERS: Final = ("forwarded", "x-forwarded-for", "x-real-ip")
_PROXY_TLS: Final = "unknown"
"""The version and cipher of a connection that a proxy has terminated."""


class Source(NamedTuple):
    """What a request itself tells. `origin` is the site that the browser has asked for.

    If it `needs_proof`, it has come from this host, where it may have passed a proxy that leaves no trace.
    """

    visitor: Visitor
    origin: str
    needs_proof: bool = False

    @property
    def may_be_local(self) -> bool:
        """After DNS rebinding, a browser on this host asks for another name than a loopback one."""
        try:
            return self.needs_proof and is_loopback(urlsplit(self.origin).hostname or "")
        except ValueError:
            return False


def find_endpoint(request: Request, side: str) -> Endpoint:
    ip, port = request.scope.get(side) or ("", 0)
    return Endpoint(ip.removeprefix("::ffff:"), port)


def is_from_this_host(request: Request) -> bool:
    ip = find_endpoint(request, "client").ip
    return is_loopback(ip) or ip == find_endpoint(request, "server").ip


def _find_forwarded_ip(request: Request, trusted: Sequence[str]) -> str:
    """Return the last address that no trusted proxy has. A browser can put anything before it."""
    ip = ""
    for entry in reversed(",".join(request.headers.getlist("x-forwarded-for")).split(",")):
        try:
            ip = str(ip_address(entry.strip().removeprefix("::ffff:")))
        except ValueError:
            return ""
        if not is_in(ip, trusted):
            break
    return ip


class Senders:
    """Describes the senders of requests."""

    def __init__(self, options: FleetOptions) -> None:
        self._trusted = options.console.trusted_proxies
        self._trusts_programs = options.trust_local_programs
        self._reading_proc = asyncio.Lock()

    def locate(self, request: Request) -> Source:
        """Return the sender as far as the request shows it. It is never local."""
        peer, headers = find_endpoint(request, "client"), request.headers
        is_trusted, host = is_in(peer.ip, self._trusted), headers.get("host", "")
        if is_trusted and (ip := _find_forwarded_ip(request, self._trusted)):
            tls = _PROXY_TLS if headers.getlist("x-forwarded-proto") == ["https"] else ""
            origin = f"{'https' if tls else 'http'}://{headers.get('x-forwarded-host', host)}"
            return Source(Visitor(ip=ip, tls_version=tls, tls_cipher=tls), origin)
        session = request.scope.get("state", {}).get(TLS_STATE)
        is_proxied = any(name in headers for name in FORWARDING_HEADERS)
        is_near = is_published_on_loopback() or is_from_this_host(request)
        visitor = Visitor(
            ip=peer.ip,
            port=peer.port,
            is_address_known=not (is_trusted or is_proxied or is_near),
            tls_version=session.version().removeprefix("TLSv") if session else "",
            tls_cipher=session.cipher()[0] if session else "",
            certificate_end_s=read_chain_end_s(session) if session else 0,
        )
        return Source(visitor, f"{'https' if session else 'http'}://{host}", is_near and not is_proxied)

    async def identify(self, request: Request, *, has_proof: bool = False) -> Visitor:
        """Return the sender, who is local if it has given a proof or is a program of the server's own user."""
        source = self.locate(request)
        if not source.needs_proof:
            return source.visitor
        is_direct = has_proof and source.may_be_local
        if not is_direct and self._trusts_programs:
            async with self._reading_proc:
                ends = find_endpoint(request, "client"), find_endpoint(request, "server")
                is_direct = await asyncio.to_thread(is_own_process, *ends)
        return replace(source.visitor, is_address_known=is_direct, is_local=is_direct and source.may_be_local)
