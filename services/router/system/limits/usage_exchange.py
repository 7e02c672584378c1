"""Share rate limits and the connections of limited users with all other routers.

See `docs/design/identity.md#rate-limits`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec
import trio

from natsfleet.router.auth.user_counts import Update
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.system.peer_requests import PeerRequests
from natsfleet.shared.config.options.authorization import NO_USER_USAGE
from natsfleet.shared.engine.handover import RateReports
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.wire.internal_subjects import LIST_USER_CONNECTIONS, RATE_DEMAND, USER_CONNECTIONS

TICK_S: Final = 1.0


class ListAgain(msgspec.Struct, frozen=True):
    """Asks these routers, or all, for their whole list of connections."""

    routers: list[int] | None = None


class UsageExchange:
    """Sends and subscribes to nothing until a limit is in use. `close` closes connections of this router."""

    def __init__(
        self, core: RouterCore, requests: PeerRequests, nursery: trio.Nursery, *, close: Callable[[Sequence[int]], None]
    ) -> None:
        self._core = core
        self._counts = core.logins.user_counts
        self._requests = requests
        self._nursery = nursery
        self._close = close
        self._is_started = False

    def prepare_for(self, accounts: Iterable[str]) -> None:
        """Start if a configured user or one of these accounts has user limits, so that a first login finds the counts."""
        directory = self._core.connect_handler.config.directory
        usages = [account.per_user for account in filter(None, map(directory.accounts.get, accounts))]
        usages += (user.usage for user in (*directory.users.values(), *directory.nkeys.values()))
        if any(usage != NO_USER_USAGE for usage in usages):
            self._start()

    def flush(self) -> None:
        """Send this router's changes, and close its connections that exceed a user's limit."""
        if self._core.logins.has_usage_limits:
            self._start()
            self._send_updates()
            if surplus := self._counts.take_surplus():
                self._close(surplus)

    def _start(self) -> None:
        if self._is_started:
            return
        self._is_started = True
        engine, requests = self._core.engine, self._requests
        if self._core.connect_handler.config.directory.system_account is None:
            self._core.log.warn("Without a system account, rate limits and user limits apply to each router separately")
            return
        requests.subscribe(RATE_DEMAND, engine.apply_rate_report)
        engine.share_rate_limits(RateReports(requests.account, RATE_DEMAND.encode(), self._counts.router))
        requests.subscribe(USER_CONNECTIONS, self._on_update)
        requests.subscribe(LIST_USER_CONNECTIONS, self._on_list_again)
        self._send(LIST_USER_CONNECTIONS, ListAgain())
        self._nursery.start_soon(self._run, name="user connection counts")

    async def _run(self) -> None:
        while True:
            await trio.sleep(TICK_S)
            with Boundary(self._core.log, "the exchange of user connection counts"):
                self._send_updates(is_heartbeat=True)
                if incomplete := self._counts.tick():
                    self._send(LIST_USER_CONNECTIONS, ListAgain(incomplete))

    def _on_update(self, payload: bytes) -> None:
        if (update := self._requests.decode(payload, Update)) is not None:
            self._counts.apply(update)

    def _on_list_again(self, payload: bytes) -> None:
        request = self._requests.decode(payload, ListAgain)
        if request is not None and (request.routers is None or self._counts.router in request.routers):
            self._counts.list_again()

    def _send_updates(self, *, is_heartbeat: bool = False) -> None:
        for update in self._counts.take_updates(is_heartbeat=is_heartbeat):
            self._send(USER_CONNECTIONS, update)

    def _send(self, subject: str, message: Update | ListAgain) -> None:
        self._requests.send(subject, msgspec.json.encode(message), reply="")
