"""The router's entry point to the keys of issuers. The router imports it only if the configuration has issuers."""

from __future__ import annotations

from collections.abc import Callable, Set
from functools import partial
from typing import NamedTuple

import trio

from natsfleet.router.auth.issuers.key_keeper import KeyKeeper
from natsfleet.router.auth.issuers.key_sources import KeyCache, fetch_keys, read_issuer_files
from natsfleet.router.auth.issuers.keys import NO_KEYS, KeySet, KeySetError
from natsfleet.router.auth.result import AwaitKeys
from natsfleet.shared.config.options.issuers import IssuerOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.system.reports import UnreachableIssuer
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger


class PreparedIssuer(NamedTuple):
    """An issuer whose files are valid. `file_keys` are those of its `keys_file`."""

    options: IssuerOptions
    file_keys: KeySet


def prepare_issuers(options: Options) -> list[PreparedIssuer]:
    """Read the files of the issuers. Raise ValueError if one is missing or invalid."""
    return [PreparedIssuer(issuer, read_issuer_files(issuer)) for issuer in options.fleet.issuers]


class IssuerService:
    """Runs a `KeyKeeper` for each configured issuer.

    `on_withdrawn` gets an issuer's URL, and the fingerprints of the keys that a fetch shows it to have dropped.
    """

    def __init__(
        self, nursery: trio.Nursery, cache: KeyCache, log: Logger, *, on_withdrawn: Callable[[str, Set[str]], None]
    ) -> None:
        self._on_withdrawn = on_withdrawn
        self._trusted = dict[str, set[str]]()
        """By issuer, the fingerprints of the keys that open connections may have logged in with."""
        self._nursery = nursery
        self._cache = cache
        self._log = log
        self._running = dict[str, KeyKeeper]()
        self._origins = dict[str, tuple[str, str]]()
        """The `keys_file` and the `keys_url` of each running issuer."""
        self._writing = trio.Lock()
        self._cached = dict[tuple[str, str], bytes]()
        """The document in each cache file that this process has written, by the issuer's URL and its `keys_url`."""

    def keys(self, url: str) -> KeySet:
        return self._running[url].keys if url in self._running else NO_KEYS

    async def wait_for(self, pending: AwaitKeys) -> None:
        """Wait for a fetch. One that a reload interrupts is repeated with the new options."""
        asked = None
        while (keeper := self._running.get(pending.issuer)) is not None and keeper is not asked:
            await keeper.wait_for(pending.key_id, address=pending.address)
            asked = keeper

    def list_unreachable(self) -> list[UnreachableIssuer]:
        return [problem for each in self._running.values() if (problem := each.problem) is not None]

    def apply(self, prepared: list[PreparedIssuer]) -> None:
        """Follow a new configuration. Every issuer's keys are fetched again, so a reload picks up a withdrawn key.

        An issuer whose keys now come from another place starts without those of the old one.
        """
        previous, self._running = self._running, {}
        previous_origins, self._origins = self._origins, {}
        for issuer, file_keys in prepared:
            origin = self._origins[issuer.url] = (issuer.keys.file, issuer.keys.url)
            earlier = previous[issuer.url] if previous_origins.get(issuer.url) == origin else None
            keys = file_keys if issuer.keys.file else self._find_known_keys(issuer, earlier)
            self._trusted.setdefault(issuer.url, set()).update(keys.fingerprints.values())
            keeper = KeyKeeper(
                issuer.url,
                keys,
                refresh_s=issuer.keys.refresh_ns / 1e9,
                fetch=partial(self._fetch, issuer),
                on_fetched=partial(self._on_fetched, issuer),
                log=self._log,
            )
            if earlier is not None:
                keeper.take_failures(earlier)
            self._running[issuer.url] = keeper
            self._nursery.start_soon(keeper.run, name="issuer keys")
        for keeper in previous.values():
            keeper.stop()

    def _find_known_keys(self, issuer: IssuerOptions, earlier: KeyKeeper | None) -> KeySet:
        if earlier is not None:
            return earlier.keys
        if not self._cache.directory:
            self._log.warn(
                f"The keys of the issuer {issuer.url} will not survive a restart, because neither store_dir nor "
                "fleet data_dir is set"
            )
        return self._cache.read(issuer)

    async def _fetch(self, issuer: IssuerOptions) -> KeySet:
        reason = "an internal error, which the log shows"
        with Boundary(self._log, "a fetch of an issuer's keys"):
            try:
                return await fetch_keys(issuer.url, issuer.keys)
            except KeySetError as error:
                reason = str(error)
        raise KeySetError(reason)

    async def _on_fetched(self, issuer: IssuerOptions, keys: KeySet) -> None:
        current = set(keys.fingerprints.values())
        withdrawn = self._trusted[issuer.url] - current
        self._trusted[issuer.url] = current
        if withdrawn:
            self._on_withdrawn(issuer.url, withdrawn)
        await self._save(issuer, keys)

    async def _save(self, issuer: IssuerOptions, keys: KeySet) -> None:
        name = (issuer.url, issuer.keys.url)
        if issuer.keys.file or self._cached.get(name) == keys.document:
            return
        try:
            async with self._writing:
                await trio.to_thread.run_sync(self._cache.write, issuer, keys)
                self._cached[name] = keys.document
        except OSError as error:
            self._log.warn(f"Cannot cache the keys of the issuer {issuer.url}: {error}")
