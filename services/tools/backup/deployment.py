"""What a login reaches: the JetStream API of its own account or, through a grant, of all, and the resolver's JWTs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from natsfleet.shared.backup.requests import ENDPOINT, UNRESOLVED, BackupAccounts, account_prefix
from natsfleet.shared.client.client import Client, RequestError
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError, JetStream
from natsfleet.shared.identity.errors import SUPERSEDED
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.wire.jetstream_errors import ErrorCode

_ACCOUNTS_PER_REPORT: Final = 500
_PACK: Final = "$SYS.REQ.CLAIMS.PACK"
_UPDATE: Final = "$SYS.REQ.CLAIMS.UPDATE"


class _ClaimsError(msgspec.Struct, frozen=True):
    description: str = ""


class _ClaimsResponse(msgspec.Struct, frozen=True):
    error: _ClaimsError | None = None


class Deployment:
    """`accounts` has the login's own account or, if it `is_system`, those with streams."""

    def __init__(self, js: JetStream, listed: BackupAccounts) -> None:
        self._js = js
        self.accounts: Final = listed.accounts
        self.is_system: Final = listed.is_system
        self.staging_format: Final = listed.staging_format
        self._resolvable: set[str] | None = None
        """The accounts whose JWTs a full resolver has, once they were fetched."""

    @property
    def is_connected(self) -> bool:
        return self._js.client.is_connected

    def api(self, account: str) -> JetStream:
        """Return the API of an account. Any other than a system login has only its own."""
        return self._js.below(account_prefix(account)) if self.is_system else self._js

    async def list_streams(self, account: str) -> list[str]:
        """Return the names of an account's streams. Raise ApiError with NOT_ENABLED_FOR_ACCOUNT if it has no JetStream.

        A server waits in vain for the resolver to supply an account that was deleted, so this does not wait for it.
        """
        js = self.api(account)
        if self._resolvable is not None and account not in self._resolvable:
            try:
                await js.request(f"{js.prefix}STREAM.NAMES", b"")
            except ApiError as error:
                if UNRESOLVED in str(error):
                    raise ApiError(
                        "the resolver has no valid JWT of the account", ErrorCode.NOT_ENABLED_FOR_ACCOUNT
                    ) from None
        return await js.names("STREAM.NAMES")

    async def report_backup(self, accounts: Sequence[str]) -> None:
        """Tell the server which accounts were backed up without a failure, for its metrics."""
        for start in range(0, len(accounts), _ACCOUNTS_PER_REPORT):
            await self._js.call(ENDPOINT, {"succeeded": accounts[start : start + _ACCOUNTS_PER_REPORT]})

    async def fetch_jwts(self) -> dict[str, str] | None:
        """Return the unexpired JWTs of a full resolver by account, or None if there is no such resolver."""
        client, jwts = self._js.client, dict[str, str]()
        await client.connect()
        with client.inbox(timeout_s=0) as inbox:
            inbox.asked = _PACK
            client.publish(_PACK, reply=inbox.subject)
            try:
                while (message := await inbox.next()).payload:
                    account, _, jwt = message.payload.decode(errors="replace").partition("|")
                    if is_public(account, KeyKind.ACCOUNT):  # A line `-ACCOUNT` has the request to delete that account.
                        jwts[account] = jwt
            except RequestError as error:
                raise CommandError(f"cannot read the resolver's JWTs: {error}; --no-jwts leaves them out") from None
        if message.status.startswith("503"):
            return None
        self._resolvable = set(jwts)
        return jwts

    async def push_jwt(self, account: str, jwt: str) -> bool:
        """Store a JWT in the resolvers. Return False if they keep a newer one."""
        try:
            reply = await self._js.client.request(_UPDATE, jwt.encode())
            cause = (self._js.decode(reply.payload, _ClaimsResponse).error or _ClaimsError()).description
        except RequestError as error:
            cause = f"no resolver with a directory has answered ({error})"
        if cause and SUPERSEDED not in cause:
            raise CommandError(f"{cause}; --no-jwts leaves JWTs out")
        if self._resolvable is not None:
            self._resolvable.add(account)
        return not cause


async def open_deployment(client: Client) -> Deployment:
    """Find out which accounts the login may back up. Raise CommandError if there is none."""
    js = JetStream(client, side="server")
    try:
        return Deployment(js, await js.read(BackupAccounts, ENDPOINT))
    except ApiError as error:
        if error.err_code != ErrorCode.UNAVAILABLE:
            raise
        raise CommandError(f"{error}. nats-server lacks this request") from None
