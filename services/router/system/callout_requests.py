"""Send auth callout requests and wait for their replies (`docs/design/identity.md#auth-callout`).

Each login waits in its own task while the engine holds back the connection's input. The modules that sign and check
JWTs are imported on the first request.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

import trio
from msgspec.structs import replace

from natsfleet.router.auth.callout.subjects import INBOX_PREFIX, REQUEST_SUBJECT
from natsfleet.router.auth.login_waits import AccountLookup
from natsfleet.router.auth.result import Authorized, Delegate, Rejected
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.lifecycle.live_config import LiveConfig
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.messages import Message
from natsfleet.shared.identity.errors import NkeyError
from natsfleet.shared.identity.nkeys import RAW_BYTES, KeyKind, generate, public_key
from natsfleet.shared.net.replies import PendingRequests
from natsfleet.shared.process.role_plan import Identity
from natsfleet.shared.process.wall_clock import WALL_CLOCK
from natsfleet.shared.telemetry.release import COMPATIBLE_RELEASE
from natsfleet.shared.wire.quote import quote

if TYPE_CHECKING:
    from natsfleet.router.auth.callout.response import SentRequest

PENDING_MAX: Final = 10_000
"""The number of logins that may wait for the service of one account."""
CALLOUT_TAGS: Final = 1 << 40
"""First subscription tag for replies. The callout account's number is added to it."""
_TOKEN_BYTES: Final = 12


class _AccountQueue:
    """The logins that wait for the service of one account. `replies` is keyed by reply subject.

    The locks admit one login to the cryptography per scheduler pass, so that other work runs during a burst.
    """

    def __init__(self, account: int) -> None:
        self.account = account
        self.inbox = INBOX_PREFIX + os.urandom(_TOKEN_BYTES).hex()
        self.pending = 0
        self.replies = PendingRequests[bytes]()
        self.signing = trio.Lock()
        self.verifying = trio.Lock()


class CalloutRequests:
    """The logins of one router that wait for a callout service."""

    def __init__(self, identity: Identity, core: RouterCore, config: LiveConfig, lookup: AccountLookup) -> None:
        self._identity = identity
        self._engine = core.engine
        self._numbers = core.numbers
        self._log = core.log
        self._config = config
        self._lookup = lookup
        self._queues: dict[int, _AccountQueue] = {}

    async def decide(self, login: Delegate) -> Authorized | Rejected:
        """Ask the service about a login and return the final result."""
        from natsfleet.router.auth.callout.response import refuse

        if login.account not in self._config.directory.accounts:
            return refuse(login, f"No valid account {quote(login.account)} for auth callout request: account missing")
        queue = self._queue(self._numbers.number(login.account))
        if queue.pending >= PENDING_MAX:
            return refuse(login, f"Too many pending auth callout requests on account {quote(login.account)}")
        queue.pending += 1
        try:
            return await self._ask(login, queue)
        finally:
            queue.pending -= 1

    def on_message(self, event: Delivery) -> bool:
        """Pass a reply to its login. Return False if the message is for another subscription."""
        if event.tag < CALLOUT_TAGS or (queue := self._queues.get(event.tag - CALLOUT_TAGS)) is None:
            return False
        queue.replies.deliver(event.subject, event.payload)
        return True

    async def _ask(self, login: Delegate, queue: _AccountQueue) -> Authorized | Rejected:
        from natsfleet.router.auth.callout.response import NeedsAccount, decide_login, refuse

        inbox = f"{queue.inbox}.{os.urandom(_TOKEN_BYTES).hex()}".encode()
        try:
            async with queue.signing:
                request = self._send(login, account=queue.account, inbox=inbox)
            with queue.replies.expect(inbox) as replies, trio.fail_after(login.timeout_ns / 1e9):
                reply = await replies.next()
        except NkeyError as error:
            return refuse(login, f"Error encrypting auth request claim on account {quote(login.account)}: {error}")
        except trio.TooSlowError:
            text = f"Authorization callout response not received in time on account {quote(login.account)}"
            return replace(refuse(login, text), event_reason="")
        async with queue.verifying:
            result = decide_login(reply, request, directory=self._config.directory, now_ns=WALL_CLOCK.login_time_ns())
        if isinstance(result, NeedsAccount):
            await self._lookup.wait_for(result.account)
            async with queue.verifying:
                result = decide_login(
                    reply, request, directory=self._config.directory, now_ns=WALL_CLOCK.login_time_ns()
                )
        return result.on_failure if isinstance(result, NeedsAccount) else result

    def _send(self, login: Delegate, *, account: int, inbox: bytes) -> SentRequest:
        """Publish a request. Raise NkeyError if the service's xkey is unusable."""
        from natsfleet.router.auth.callout.response import SentRequest
        from natsfleet.shared.identity.sealing import NONCE_BYTES, shared_sealer

        sealer = shared_sealer(seed=self._identity.xkey_seed, peer=login.xkey) if login.xkey else None
        user_nkey = public_key(generate(KeyKind.USER, entropy=os.urandom(RAW_BYTES)))
        request = SentRequest(login=login, user_nkey=user_nkey, server_id=self._identity.server_id, sealer=sealer)
        headers, body = b"", self._encode(request)
        if sealer is not None:
            headers = f"NATS/1.0\r\nNats-Server-Xkey: {self._identity.xkey}\r\n\r\n".encode()
            body = sealer.seal(body, nonce=os.urandom(NONCE_BYTES))
        # Not through SystemClient, whose trace would log the credentials.
        self._engine.publish([Message(account, REQUEST_SUBJECT.encode(), body, inbox, headers)])
        return request

    def _encode(self, request: SentRequest) -> bytes:
        from natsfleet.router.auth.callout.request import RequestingServer, encode_request
        from natsfleet.router.system.client_certificates import client_chain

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
            now_ns=WALL_CLOCK.login_time_ns(),
        )

    def _queue(self, account: int) -> _AccountQueue:
        """Return an account's queue, subscribing to its replies on first use."""
        if account not in self._queues:
            queue = self._queues[account] = _AccountQueue(account)
            self._engine.subscribe(account=account, subject=f"{queue.inbox}.*".encode(), tag=CALLOUT_TAGS + account)
        return self._queues[account]
