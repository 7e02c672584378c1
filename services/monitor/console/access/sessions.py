"""The sessions of the console. Each is an ordinary client connection with its user's credentials."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from msgspec import Struct

from natsfleet.monitor.system.client import ServerQueryClient, ServerRef
from natsfleet.monitor.system.reports import fetch
from natsfleet.monitor.system.views import Connection, Connz
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT, account_names, system_account
from natsfleet.shared.client.client import RequestError
from natsfleet.shared.client.credentials import Login, parse_credentials
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.handshake import HandshakeError, ServerInfo
from natsfleet.shared.client.user_client import UserClient
from natsfleet.shared.client.visitor_login import build_route, build_settings, dial_for
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.role_link.console import Visitor
from natsfleet.shared.role_link.dialer import LinkDialer
from natsfleet.shared.subjects.tokens import is_valid_literal_subject
from natsfleet.shared.telemetry.redaction import repr_without
from natsfleet.shared.wire.untrusted_json import decode_json

INFO_WAIT_S: Final = 2.0
INFO_BYTES_MAX: Final = 1 << 16
USER_SESSIONS_MAX: Final = 16
"""A further login ends the user's least recently used session, because a closed tab does not log out."""
ACCOUNT_SESSIONS_MAX: Final = 64
SESSIONS_MAX: Final = 1024
"""The users of the system account are admitted beyond it."""
IDLE_S: Final = 30 * 60
LOGINS_AT_ONCE: Final = 16
DENIED_SUBJECTS_MAX: Final = 256


async def asks_for_credentials(dialer: LinkDialer, visitor: Visitor) -> bool:
    """Read the server's INFO, so that no login has to fail. Assume that it asks if it sends none before TLS."""
    with suppress(OSError, ValueError, HandshakeError), await dial_for(dialer, visitor) as link:
        async with asyncio.timeout(INFO_WAIT_S):
            line = await asyncio.get_running_loop().sock_recv(link, INFO_BYTES_MAX)
        return decode_json(line.removeprefix(b"INFO "), ServerInfo).auth_required
    return True


class Credentials(Struct, frozen=True, forbid_unknown_fields=True):
    """The login form. `creds` is the text of a credentials file, or an nkey seed. `proof` comes from the local link."""

    user: str = ""
    password: str = ""
    token: str = ""
    creds: str = ""
    inbox_prefix: str = ""
    proof: str = ""

    __repr__ = repr_without("user", "password", "token", "creds", "proof")


class Session:
    """A user's connection. `identity` is that connection as its server reports it.

    An operator is a user of the system account, or of the only other account.
    """

    def __init__(self, client: UserClient, identity: Connection, *, is_operator: bool) -> None:
        self.client = client
        self.identity = identity
        self.is_operator = is_operator
        self.expiry: asyncio.TimerHandle | None = None
        self._denied: set[str] = set()

    @property
    def user(self) -> str:
        return self.identity.authorized_user or "anonymous"

    async def may_publish(self, subject: str) -> bool:
        """Ask the router, with a request that has no reply subject and so has no effect.

        A denial holds for the session, or each update of an open page would count as a permissions violation.
        """
        if subject in self._denied:
            return False
        try:
            self.client.publish(subject)
            await self.client.flush(published=subject)
        except RequestError as error:
            if not error.is_transient and len(self._denied) < DENIED_SUBJECTS_MAX:
                self._denied.add(subject)
            return False
        return True


class Sessions:
    """Opens sessions, and closes those that are not used."""

    def __init__(self, options: Callable[[], Options], dialer: LinkDialer, servers: ServerQueryClient) -> None:
        self._options = options
        """The current ones, because a reload may add accounts."""
        self._dialer = dialer
        self._servers = servers
        self._sessions: dict[str, Session] = {}
        """By token, the least recently used first."""
        self._logins = asyncio.Semaphore(LOGINS_AT_ONCE)

    async def log_in(self, credentials: Credentials, visitor: Visitor) -> tuple[str, Session]:
        """Return a new session and its token. Raise CommandError with the server's refusal."""
        login = Login(user=credentials.user, password=credentials.password, token=credentials.token)
        if credentials.creds.strip():
            login = parse_credentials(credentials.creds.strip())
        if credentials.inbox_prefix and not is_valid_literal_subject(credentials.inbox_prefix):
            raise CommandError("the inbox prefix is not a subject without wildcards")
        settings = build_settings(self._options(), credentials.inbox_prefix)
        client = UserClient(settings, login, build_route(self._options(), self._dialer, visitor), needs_inbox=True)
        try:
            async with self._logins:
                identity = await self._identify(client)
            session = Session(client, identity, is_operator=self._is_operator(identity.account))
            self._make_room(session)
        except BaseException:
            client.close()
            raise
        token = secrets.token_urlsafe(32)
        self._sessions[token] = session
        self._extend(token)
        return token, session

    async def needs_credentials(self, visitor: Visitor) -> bool:
        """Guess it. A server whose only account is the system account asks for them, but admits clients without."""
        options = self._options()
        has_login = options.fleet.issuers or options.fleet.client_token or options.authorization.defined
        is_open = bool(options.accounts) and self._is_operator(GLOBAL_ACCOUNT) and not has_login
        return not is_open and await asks_for_credentials(self._dialer, visitor)

    def is_system(self, session: Session) -> bool:
        return session.identity.account == system_account(self._options())

    def use(self, token: str) -> Session | None:
        """Return a session, or None if it has ended. It ends with its connection, so that the server has the last word."""
        session = self._sessions.get(token)
        if session is None or not session.client.is_connected:
            self.log_out(token)
            return None
        session.is_operator = self._is_operator(session.identity.account)
        self._extend(token)
        return session

    def log_out(self, token: str) -> None:
        if (session := self._sessions.pop(token, None)) is not None:
            session.client.close()
            if session.expiry is not None:
                session.expiry.cancel()

    def _is_operator(self, account: str) -> bool:
        system = system_account(options := self._options())
        if account != GLOBAL_ACCOUNT:
            return account == system
        return not options.operators.enabled and set(account_names(options)) <= {account, system}

    def _make_room(self, new: Session) -> None:
        account = new.identity.account
        for token in [token for token, each in self._sessions.items() if not each.client.is_connected]:
            self.log_out(token)
        of_account = {token: each for token, each in self._sessions.items() if each.identity.account == account}
        of_user = [token for token, each in of_account.items() if each.user == new.user]
        is_full = len(self._sessions) >= SESSIONS_MAX and not new.is_operator
        if len(of_user) >= USER_SESSIONS_MAX or (of_user and (is_full or len(of_account) >= ACCOUNT_SESSIONS_MAX)):
            self.log_out(of_user[0])
        elif len(of_account) >= ACCOUNT_SESSIONS_MAX:
            raise CommandError(f"other users of this account already have {ACCOUNT_SESSIONS_MAX} console sessions")
        elif is_full:
            raise CommandError(f"the console already has {SESSIONS_MAX} sessions")

    def _extend(self, token: str) -> None:
        session = self._sessions[token] = self._sessions.pop(token)
        if session.expiry is not None:
            session.expiry.cancel()
        session.expiry = asyncio.get_running_loop().call_later(IDLE_S, self.log_out, token)

    async def _identify(self, client: UserClient) -> Connection:
        """Connect, and look up the connection. The user may lack the permission to ask for it."""
        await client.log_in()
        info = client.info
        options = {"cid": info.client_id, "auth": True, "only_clients": True}
        page = await fetch(self._servers, ServerRef(info.server_id, ""), "CONNZ", options, Connz)
        if page is None or not page.connections or page.connections[0].cid != info.client_id:
            raise CommandError("the router accepted the login, but then did not describe the connection")
        return page.connections[0]
