"""Decides who may scrape and who may log in, and keeps other sites out.

The session token is sent in a header that the page sets, never in a cookie, so another site cannot use a session.
"""

from __future__ import annotations

from starlette.requests import Request

from natsfleet.monitor.console.access.gateways import list_gateways
from natsfleet.monitor.console.access.local_link import is_login_offered
from natsfleet.shared.process.role_plan import RolePlan
from natsfleet.shared.role_link.console import is_in
from natsfleet.shared.role_link.visitors.senders import Senders, find_endpoint, is_from_this_host


class Visitors(Senders):
    """Decides what the senders of the monitoring port's requests may do without a login."""

    def __init__(self, plan: RolePlan) -> None:
        super().__init__(plan.options.fleet)
        self._is_offered = is_login_offered(plan)
        self._scrapers = plan.options.fleet.console.scrapers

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
        ip = find_endpoint(request, "client").ip
        return not (is_from_this_host(request) or is_in(ip, self._trusted) or ip in list_gateways())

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
        # A browser sends these types to another origin only after a preflight request, which is never granted.
        wanted = "application/octet-stream" if request.url.path.endswith("/ui/upload") else "application/json"
        if headers.get("content-type", "").partition(";")[0].strip() != wanted:
            return f"The request must have the type {wanted}."
        return self.why_no_login(request)
