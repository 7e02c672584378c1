"""Send auth callout requests and wait for their replies (ADR-0037).

Each login waits in its own task while the engine holds back the connection's input. The modules that sign and check
JWTs are imported on the first request.
"""

from __future__ import annotations

import os
import time
from collections import Counter
from typing import TYPE_CHECKING, Final

import trio
from msgspec.structs import replace

from services.router.auth.account_lookup import AccountLookup
from services.router.auth.callout.subjects import INBOX_PREFIX, REQUEST_SUBJECT
from services.router.auth.result import Authorized, Delegate, Rejected
from services.router.lifecycle.core import RouterCore
from services.router.lifecycle.live_config import LiveConfig
from services.shared.engine.events import Delivery
from services.shared.identity.errors import NkeyError
from services.shared.identity.nkeys import RAW_BYTES, KeyKind, generate, public_key
from services.shared.process.role_plan import Identity
from services.shared.telemetry.release import COMPATIBLE_RELEASE
from services.shared.wire.quote import quote

if TYPE_CHECKING:
    from services.router.auth.callout.response import SentRequest

PENDING_MAX: Final = 10_000
"""The number of logins that may wait for the service of one account."""
CALLOUT_TAGS: Final = 1 << 40
"""First subscription tag for replies. The callout account's number is added to it."""
_TOKEN_BYTES: Final = 12


class CalloutRequests:
    """The logins of one router that wait for a callout service."""

    def __init__(self, identity: Identity, core: RouterCore, config: LiveConfig, lookup: AccountLookup) -> None:
        self._identity = identity
        self._engine = core.engine
        self._numbers = core.numbers
        self._log = core.log
        self._config = config
        self._lookup = lookup
        self._inboxes: dict[int, str] = {}
        self._waiting: dict[tuple[int, bytes], trio.MemorySendChannel[bytes]] = {}
        self._pending: Counter[str] = Counter()

    async def decide(self, login: Delegate) -> Authorized | Rejected:
        """Ask the service about a login and return the final result."""
        from services.router.auth.callout.response import refuse

        if login.account not in self._config.directory.accounts:
            return refuse(login, f"No valid account {quote(login.account)} for auth callout request: account missing")
        if self._pending[login.account] >= PENDING_MAX:
            return refuse(login, f"Too many pending auth callout requests on account {quote(login.account)}")
        self._pending[login.account] += 1
        try:
            return await self._ask(login)
        finally:
            self._pending[login.account] -= 1

    def on_message(self, event: Delivery) -> bool:
        """Pass a reply to its login. Return False if the message is for another subscription."""
        if event.tag != CALLOUT_TAGS + event.account:
            return False
        waiting = self._waiting.pop((event.account, event.subject), None)
        if waiting is not None:
            waiting.send_nowait(event.payload)
        return True

    async def _ask(self, login: Delegate) -> Authorized | Rejected:
        from services.router.auth.callout.response import NeedsAccount, SentRequest, decide_login, refuse
        from services.shared.identity.sealing import Sealer

        try:
            sealer = Sealer(seed=self._identity.xkey_seed, peer=login.xkey) if login.xkey else None
        except NkeyError as error:
            return refuse(login, f"Error encrypting auth request claim on account {quote(login.account)}: {error}")
        user_nkey = public_key(generate(KeyKind.USER, entropy=os.urandom(RAW_BYTES)))
        request = SentRequest(login=login, user_nkey=user_nkey, server_id=self._identity.server_id, sealer=sealer)
        reply = await self._exchange(request)
        if reply is None:
            text = f"Authorization callout response not received in time on account {quote(login.account)}"
            return replace(refuse(login, text), event_reason="")
        result = decide_login(reply, request, directory=self._config.directory, now_ns=time.time_ns())
        if isinstance(result, NeedsAccount):
            await self._lookup.wait_for(result.account)
            result = decide_login(reply, request, directory=self._config.directory, now_ns=time.time_ns())
        return result.on_failure if isinstance(result, NeedsAccount) else result

    async def _exchange(self, request: SentRequest) -> bytes | None:
        """Publish the request and return the first reply, or None after the auth timeout."""
        from services.shared.identity.sealing import NONCE_BYTES

        headers, body = b"", self._encode(request)
        if request.sealer is not None:
            headers = f"NATS/1.0\r\nNats-Server-Xkey: {self._identity.xkey}\r\n\r\n".encode()
            body = request.sealer.seal(body, nonce=os.urandom(NONCE_BYTES))
        account = self._numbers.number(request.login.account)
        inbox = f"{self._inbox(account)}.{os.urandom(_TOKEN_BYTES).hex()}".encode()
        self._waiting[account, inbox], replies = trio.open_memory_channel[bytes](1)
        # Not through SystemClient, whose trace would log the credentials.
        self._engine.publish([(account, REQUEST_SUBJECT.encode(), inbox, len(headers), headers + body)])
        try:
            with trio.move_on_after(request.login.timeout_ns / 1e9):
                return await replies.receive()
            return None
        finally:
            self._waiting.pop((account, inbox), None)

    def _encode(self, request: SentRequest) -> bytes:
        from services.router.auth.callout.request import RequestingServer, encode_request
        from services.router.system.client_certificates import client_chain

        identity, options, context = self._identity, self._config.options, request.login.context
        server = RequestingServer(
            name=identity.server_name,
            host=options.host,
            id=identity.server_id,
            version=COMPATIBLE_RELEASE,
            cluster=self._config.cluster_name,
            tags=options.server_tags,
            xkey="" if request.sealer is None else identity.xkey,
        )
        return encode_request(
            request.login,
            server=server,
            seed=identity.seed,
            user_nkey=request.user_nkey,
            chain=client_chain(self._engine, context, options=options, log=self._log) if context.tls else (),
            now_ns=time.time_ns(),
        )

    def _inbox(self, account: int) -> str:
        """Return the prefix of this router's reply subjects in an account, subscribing on first use."""
        if account not in self._inboxes:
            prefix = self._inboxes[account] = INBOX_PREFIX + os.urandom(_TOKEN_BYTES).hex()
            self._engine.subscribe(account=account, subject=f"{prefix}.*".encode(), tag=CALLOUT_TAGS + account)
        return self._inboxes[account]
