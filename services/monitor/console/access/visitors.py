"""Finds out where a request comes from, and keeps other sites out.

The session token is sent in a header that the page sets, never in a cookie, so another site cannot use a session.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from ipaddress import ip_address
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from msgspec.structs import replace
from starlette.requests import Request

from natsfleet.monitor.console.access.gateways import list_gateways
from natsfleet.monitor.console.access.local_link import is_login_offered, is_published_on_loopback
from natsfleet.monitor.console.access.own_process import Endpoint, is_own_process
from natsfleet.shared.net.web_server import TLS_STATE
from natsfleet.shared.process.role_plan import RolePlan
from natsfleet.shared.role_link.console import Visitor, is_in, is_loopback

_FORWARDING_HEADERS: Final = ("forwarded", "x-forwarded-for", "x-real-ip")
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


def _endpoint(request: Request, side: str) -> Endpoint:
    ip, port = request.scope.get(side) or ("", 0)
    return Endpoint(ip.removeprefix("::ffff:"), port)


def _is_from_this_host(request: Request) -> bool:
    ip = _endpoint(request, "client").ip
    return is_loopback(ip) or ip == _endpoint(request, "server").ip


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


class Visitors:
    """Describes the senders of requests."""

    def __init__(self, plan: RolePlan) -> None:
        self._is_offered = is_login_offered(plan)
        self._trusted = plan.options.fleet.console.trusted_proxies
        self._scrapers = plan.options.fleet.console.scrapers
        self._trusts_programs = plan.options.fleet.trust_local_programs
        self._reading_proc = asyncio.Lock()

    def locate(self, request: Request) -> Source:
        """Return the sender as far as the request shows it. It is never local."""
        peer, headers = _endpoint(request, "client"), request.headers
        is_trusted, host = is_in(peer.ip, self._trusted), headers.get("host", "")
        if is_trusted and (ip := _find_forwarded_ip(request, self._trusted)):
            tls = _PROXY_TLS if headers.getlist("x-forwarded-proto") == ["https"] else ""
            origin = f"{'https' if tls else 'http'}://{headers.get('x-forwarded-host', host)}"
            return Source(Visitor(ip=ip, tls_version=tls, tls_cipher=tls), origin)
        session = request.scope.get("state", {}).get(TLS_STATE)
        is_proxied = any(name in headers for name in _FORWARDING_HEADERS)
        is_near = is_published_on_loopback() or _is_from_this_host(request)
        visitor = Visitor(
            ip=peer.ip,
            port=peer.port,
            is_address_known=not (is_trusted or is_proxied or is_near),
            tls_version=session.version().removeprefix("TLSv") if session else "",
            tls_cipher=session.cipher()[0] if session else "",
        )
        return Source(visitor, f"{'https' if session else 'http'}://{host}", is_near and not is_proxied)

    async def identify(self, request: Request, *, has_link: bool = False) -> Visitor:
        """Return the sender, who is local if it has used the link or is a program of the server's own user."""
        source = self.locate(request)
        if not source.needs_proof:
            return source.visitor
        is_direct = has_link and source.may_be_local
        if not is_direct and self._trusts_programs:
            async with self._reading_proc:
                ends = _endpoint(request, "client"), _endpoint(request, "server")
                is_direct = await asyncio.to_thread(is_own_process, *ends)
        return replace(source.visitor, is_address_known=is_direct, is_local=is_direct and source.may_be_local)

    async def may_scrape(self, request: Request) -> bool:
        """Return whether the sender is local, or is known to have an address in `scrapers`."""
        source = self.locate(request)
        is_listed = is_in(source.visitor.ip, self._scrapers)
        if is_listed and source.needs_proof and self._is_other_container(request):
            return True
        visitor = await self.identify(request)
        return visitor.is_local or (visitor.is_address_known and is_listed)

    def _is_other_container(self, request: Request) -> bool:
        """A request to a published port, which may have passed a proxy on the host, has the address of a gateway."""
        ip = _endpoint(request, "client").ip
        return not (_is_from_this_host(request) or is_in(ip, self._trusted) or ip in list_gateways())

    def why_no_login(self, request: Request) -> str:
        """Return why this browser is not offered a login, or an empty string."""
        if not self._is_offered:
            return "The login is off. To offer it, set fleet { console { login: true } }."
        source = self.locate(request)
        if not source.visitor.tls_version and not source.may_be_local:
            return (
                "The login works only over HTTPS, or at localhost on the server's own host. "
                "A proxy must be listed in fleet { console { trusted_proxies } }."
            )
        return ""

    def why_refused(self, request: Request) -> str:
        """Return why this request must not log in or use a session, or an empty string."""
        headers, origin = request.headers, self.locate(request).origin
        if headers.get("origin", origin) != origin or headers.get("sec-fetch-site", "same-origin") != "same-origin":
            return "The request comes from another site, or through a proxy that is not in trusted_proxies."
        # A browser sends this type to another origin only after a preflight request, which is never granted.
        if headers.get("content-type", "").partition(";")[0].strip() != "application/json":
            return "The request must have the type application/json."
        return self.why_no_login(request)
