"""Receives account JWTs from a separately started resolver, for a router or a jetstream_node.

Under one supervisor the resolver uses the control channel. Here each role hands the JWTs to its own supervisor, and
acknowledges them once they have taken effect. After any restart the role sends its list of accounts, and the resolver
answers with all JWTs.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Final

import msgspec

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.messages import Message
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.process.control import ApplyJwts, ControlChannel, ReloadOutcome
from natsfleet.shared.process.role_plan import RolePlan
from natsfleet.shared.wire import internal_subjects as subjects
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

_UPDATE_TAG: Final = 1 << 13
_UP_TAG: Final = _UPDATE_TAG + 1
_DONE_TAG: Final = _UPDATE_TAG + 2
UNANSWERED_MAX: Final = 10_000
"""Limit on the lookups that are repeated when the resolver connects. The oldest is dropped."""


class AccountRelay:
    """Relays JWTs from the resolver to this role's supervisor.

    `account` is the system account's number. `on_lookup_done` is called with an account's public key.
    """

    def __init__(self, plan: RolePlan, channel: ControlChannel, engine: ForwardingEngine, *, account: int) -> None:
        self._channel = channel
        self._engine = engine
        self._account = account
        self._request_ids = itertools.count(-1, -1)  # Reload requests count up.
        self._replies: dict[int, bytes] = {}
        self.options: Options = plan.options
        self.on_lookup_done: Callable[[str], None] = lambda account: None
        self._unanswered: dict[str, None] = {}
        self._takes_updates = plan.router_number == 1
        subscriptions = {_DONE_TAG: subjects.ACCOUNT_LOOKUP_DONE, _UP_TAG: subjects.RESOLVER_UP}
        if self._takes_updates:
            subscriptions[_UPDATE_TAG] = subjects.account_updates(plan.role)
        for tag, subject in subscriptions.items():
            engine.subscribe(account=account, subject=subject.encode(), tag=tag)

    def synchronize(self) -> None:
        """Request the current JWTs from the resolver."""
        names = [account.name for account in self.options.accounts if account.claims is not None]
        self._publish(subjects.ACCOUNTS_SYNC.encode(), msgspec.json.encode(names))

    def look_up(self, account: str) -> None:
        """Request an account that a client is waiting for. If the resolver is not connected, that is repeated later."""
        self._unanswered[account] = None
        if len(self._unanswered) > UNANSWERED_MAX:
            del self._unanswered[next(iter(self._unanswered))]
        self._publish(subjects.ACCOUNT_LOOKUP.encode(), account.encode())

    def handle_event(self, event: Delivery) -> bool:
        """Handle a `deliver` event. Return False if it is not from the resolver."""
        tag, reply, body = event.tag, event.reply, event.payload
        if tag == _UP_TAG:
            if self._takes_updates:
                self.synchronize()
            for account in list(self._unanswered):
                self.look_up(account)
        elif tag == _DONE_TAG:
            self._unanswered.pop(account := body.decode(errors="replace"), None)
            self.on_lookup_done(account)
        elif tag == _UPDATE_TAG and reply:
            self._update(body, reply)
        return _UPDATE_TAG <= int(tag) <= _DONE_TAG

    def on_reload_result(self, outcome: ReloadOutcome) -> None:
        """Acknowledge the resolver update that `outcome` belongs to, if any."""
        if reply := self._replies.pop(outcome.request_id, b""):
            self._publish(reply, outcome.error.encode())

    def _update(self, body: bytes, reply: bytes) -> None:
        try:
            tokens = decode_json(body, dict[str, str])
        except InvalidJsonError as error:
            self._publish(reply, f"malformed account update: {error}".encode())
            return
        request_id = next(self._request_ids)
        self._replies[request_id] = reply
        self._channel.send(ApplyJwts(request_id=request_id, tokens=tokens))

    def _publish(self, subject: bytes, body: bytes) -> None:
        self._engine.publish([Message(self._account, subject, body)])
