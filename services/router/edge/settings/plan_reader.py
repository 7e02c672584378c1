"""Reads the plan from the hub's stream and from its CAs."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio
from msgspec.structs import replace

from natsfleet.router.edge.settings.plan import Plan
from natsfleet.router.edge.settings.store import SettingsStore
from natsfleet.router.edge.stream_provider import SiteAccount
from natsfleet.shared.config.pem import parse_certificates
from natsfleet.shared.system.site_settings import Rollout
from natsfleet.shared.wire.site_settings import list_fingerprints


class PlanReader:
    """Methods raise StoreError, or EnrolmentError if the sites have no account."""

    def __init__(
        self, open_account: Callable[[], Awaitable[SiteAccount]], read_cas: Callable[[], Awaitable[str]]
    ) -> None:
        self._open_account = open_account
        self._read_cas = read_cas
        self._store: SettingsStore | None = None
        self._plan = Plan()
        self._lock = trio.StrictFIFOLock()

    async def open_store(self) -> SettingsStore:
        client = (await self._open_account()).client
        if self._store is None or self._store.client is not client:
            self._store = SettingsStore(client)
        return self._store

    async def read(self) -> Plan:
        """Return a plan that is at least as new as this call."""
        store = await self.open_store()
        rollout, seq = await store.read_rollout()
        async with self._lock:
            if (ca_pem := await self._read_cas()) != self._plan.ca_pem:
                cas = list_fingerprints(parse_certificates(ca_pem.encode()))
                self._plan = replace(self._plan, ca_pem=ca_pem, cas=cas)
            layers = self._plan.layers
            # Only the start of a rollout writes a layer.
            if _identify(rollout) != _identify(self._plan.rollout):
                layers = await store.read_layers()
            self._plan = replace(self._plan, layers=layers, rollout=rollout, seq=seq)
            return self._plan


def _identify(rollout: Rollout | None) -> tuple[int, float] | None:
    """After a restore, a revision can be used a second time."""
    return None if rollout is None else (rollout.layer.revision, rollout.started_s)
