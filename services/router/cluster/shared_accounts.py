"""Keeps loading accounts on demand invisible in a cluster (`docs/design/identity.md#loading-accounts`)."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import Final

import trio

from natsfleet.router.cluster.service import ClusterService
from natsfleet.router.lifecycle.live_config import LiveConfig
from natsfleet.router.system.peer_requests import PeerRequests
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.wire.internal_subjects import LOAD_ACCOUNT, loaded_marker, loaded_response

LOAD_TIMEOUT_S: Final = 1.0
"""How long a login waits for the meta leader. Clients give up after 2 s."""
INTEREST_POLL_S: Final = 0.005


class SharedAccounts:
    """Follows the accounts that other servers use, and has the JetStream nodes follow this server's.

    `look_up` asks the local resolver for an account. `release` lets the logins that wait for one go on.
    """

    def __init__(
        self,
        cluster: ClusterService,
        config: LiveConfig,
        peers: PeerRequests,
        nursery: trio.Nursery,
        *,
        look_up: Callable[[str], None],
        release: Callable[[str], None],
    ) -> None:
        self._cluster = cluster
        self._config = config
        self._peers = peers
        self._nursery = nursery
        self._look_up = look_up
        self._release = release
        self._unconfirmed: set[str] = set()

    def on_used_elsewhere(self, account: str) -> None:
        """Handle an account that is not loaded here. A JetStream node needs it to answer its API requests."""
        if is_public(account, KeyKind.ACCOUNT):
            self._cluster.relay_account(account)
            if self._config.options.jetstream is not None:
                self._look_up(account)

    def on_added(self, accounts: Iterable[str]) -> None:
        """Note the accounts that this server loads after its start."""
        if self._cluster.reaches_jetstream():
            self._unconfirmed.update(accounts)

    def is_unconfirmed(self, account: str) -> bool:
        """Return whether the meta leader may lack an account, and so would miss a client's first API request."""
        return account in self._unconfirmed

    def on_lookup_done(self, account: str) -> None:
        """Release the logins that wait for an account, once the meta leader has it too."""
        if account in self._unconfirmed:
            self._nursery.start_soon(self._confirm, account)
        else:
            self._release(account)

    async def _confirm(self, account: str) -> None:
        options = self._config.options

        def is_last(response: bytes) -> bool:
            return options.jetstream is None or response == loaded_response(options.js_domain.name)

        with trio.move_on_after(LOAD_TIMEOUT_S):
            responses = await self._peers.gather(LOAD_ACCOUNT, account.encode(), timeout_s=math.inf, is_last=is_last)
            marker = loaded_marker(responses[-1])
            while not self._cluster.has_interest(account, marker):
                await trio.sleep(INTEREST_POLL_S)
        self._unconfirmed.discard(account)
        self._release(account)
