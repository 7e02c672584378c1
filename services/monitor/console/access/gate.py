"""Logs browsers in and out, finds their sessions, and applies `require_login`."""

from __future__ import annotations

from hmac import compare_digest
from typing import Final

from msgspec import Struct
from starlette.requests import Request

from natsfleet.monitor.console.access.local_link import LocalLink
from natsfleet.monitor.console.access.page_rights import may_see_everything
from natsfleet.monitor.console.access.sessions import Credentials, Session, Sessions
from natsfleet.monitor.console.access.visitors import Visitors
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.process.role_plan import RolePlan
from natsfleet.shared.role_link.console import Visitor
from natsfleet.shared.telemetry.log import About, Logger
from natsfleet.shared.wire.quote import quote

_LINK_HINT: Final = "On the server's own host, open the link that the server has just written to its log"


class LoggedIn(Struct, frozen=True):
    """The response of `/ui/login`."""

    token: str
    user: str
    account: str
    account_name: str
    is_system: bool


class Redeemed(Struct, frozen=True):
    """The response of `/ui/link`."""

    proof: str
    needs_credentials: bool


def _token(request: Request) -> str:
    return request.headers.get("authorization", "").removeprefix("Bearer ")


class Gate:
    def __init__(self, plan: RolePlan, visitors: Visitors, sessions: Sessions, link: LocalLink, log: Logger) -> None:
        self.requires_login = plan.options.fleet.console.require_login
        self._reading_tokens = (plan.identity.monitor_token, plan.options.fleet.console.scrape_token)
        self.visitors = visitors
        self._sessions = sessions
        self._link = link
        self._log = log

    def session(self, request: Request) -> Session | None:
        return self._sessions.use(_token(request))

    def describe_user(self, request: Request, session: Session) -> str:
        """Return the start of a line in the log."""
        ip = self.visitors.locate(request).visitor.ip
        return f"Console: user {quote(session.user)} of account {quote(session.identity.account)} at {ip}"

    async def redeem_link(self, request: Request, code: str) -> Redeemed:
        """Return the proof for later logins. Raise CommandError."""
        if not self.visitors.locate(request).may_be_local:
            raise CommandError("The link works only at localhost on the server's own host.")
        if not (proof := self._link.redeem(code)):
            raise CommandError(
                "This link has been used, or is from before a restart. The server's log has a newer one."
            )
        return Redeemed(
            proof, await self._sessions.needs_credentials(await self.visitors.identify(request, has_proof=True))
        )

    async def log_in(self, request: Request, credentials: Credentials) -> LoggedIn:
        """Raise CommandError with the router's refusal."""
        visitor = await self.visitors.identify(request, has_proof=self._link.is_proof(credentials.proof))
        try:
            token, session = await self._sessions.log_in(credentials, visitor)
        except CommandError as error:
            self._log.warn(f"Console: a login from {visitor.ip} failed: {error}")
            raise CommandError(". ".join([str(error), *self._hints(request, credentials, visitor)])) from None
        identity = session.identity
        line = f"{self.describe_user(request, session)} logged in as connection {identity.cid}"
        self._log.info(line, About(identity.account))
        return LoggedIn(
            token,
            session.user,
            identity.account,
            identity.name_tag or identity.account,
            self._sessions.is_system(session),
        )

    def _hints(self, request: Request, credentials: Credentials, visitor: Visitor) -> list[str]:
        hints = ["A token belongs in the field Token"] if credentials.user and not credentials.password else []
        if visitor.is_local:
            return hints
        if self.visitors.locate(request).may_be_local:
            self._link.log_again()
            return [*hints, _LINK_HINT]
        if not visitor.is_address_known:
            hints.append("If a proxy is in between, list it in trusted_proxies and let it set X-Forwarded-For")
        return [*hints, "From another host, a login needs a password, a token or a key that the server checks"]

    def log_out(self, request: Request) -> None:
        self._sessions.log_out(_token(request))

    async def may_see_everything(self, session: Session) -> bool:
        return await may_see_everything(session, is_system=self._sessions.is_system(session))

    async def may_scrape(self, request: Request) -> bool:
        """Return whether a request may read the endpoints that show all accounts, in spite of `require_login`."""
        if (session := self.session(request)) is not None:
            return await self.may_see_everything(session)
        presented = _token(request).encode()
        for token in self._reading_tokens:
            if token and compare_digest(presented, token.encode(errors="surrogateescape")):
                return True
        return await self.visitors.may_scrape(request)
