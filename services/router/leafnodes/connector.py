"""Connect to a leafnode remote and reconnect when the connection is lost."""

from __future__ import annotations

import random
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

import trio
from msgspec.structs import replace

from natsfleet.router.leafnodes.credentials import Secret, parse_credentials
from natsfleet.router.leafnodes.hub_switch import HUB_DELAY_S, HubSwitch
from natsfleet.router.leafnodes.outbound_handshake import (
    LeafEstablished,
    LeafFailed,
    OutboundHandshake,
)
from natsfleet.router.leafnodes.protocol import HubInfo
from natsfleet.router.leafnodes.registry import leaf_prefix
from natsfleet.router.leafnodes.transport import build_hub_tls, first_hop, open_tunnel, upgrade
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT
from natsfleet.shared.cluster.links.dial import Link, dial
from natsfleet.shared.cluster.links.handshake_io import (
    run_handshake,
    send_error,
)
from natsfleet.shared.cluster.links.tls import LinkTls
from natsfleet.shared.config.options.leafnodes import RemoteOptions
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.config.urls import LeafUrl, parse_leaf_url
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.net.layered_stream import LayeredStream
from natsfleet.shared.net.tls import ChecksFor
from natsfleet.shared.telemetry.boundary import DESCRIPTION, Boundary
from natsfleet.shared.telemetry.log import Logger

if TYPE_CHECKING:
    from natsfleet.router.leafnodes.service import LeafnodeService

HOSTS_MAX: Final = 256
"""Maximum number of discovered URLs accepted from a hub."""

_LONG_DELAY_S: Final = 30.0
_DELAYS: Final = (
    ("Loop detected", _LONG_DELAY_S),
    ("remote leafnode has same cluster name", _LONG_DELAY_S),
    ("Permissions Violation", _LONG_DELAY_S),
    ("Authorization Violation: ", _LONG_DELAY_S),
    ("minimum version required", 5.0),
)
"""Reconnect delay by error message."""


class RemoteOutages:
    """Passes the affected accounts to `on_change`."""

    def __init__(self) -> None:
        self._remotes: Counter[str] = Counter()
        self.on_change: Callable[[frozenset[str]], None] = lambda accounts: None

    async def report(self, account: str, delay_ns: int) -> None:
        """After the delay, count one of the account's remotes as disconnected until cancelled."""
        await trio.sleep(max(delay_ns, 0) / 1e9)
        self._adjust(account, 1)
        try:
            await trio.sleep_forever()
        finally:
            self._adjust(account, -1)

    def _adjust(self, account: str, delta: int) -> None:
        self._remotes[account] += delta
        self.on_change(frozenset(+self._remotes))


def reconnect_delay(text: str) -> float:
    """Return the reconnect delay in seconds for an error that is likely to recur, or 0 for other errors."""
    return next((delay for known, delay in _DELAYS if known in text), 0.0)


class RemoteConnector:
    """Maintains the connection for one entry of `remotes`."""

    def __init__(
        self,
        remote: RemoteOptions,
        *,
        host: LeafnodeService,
        engine: ForwardingEngine,
        reconnect_s: float,
        should_report: Callable[[int, bool], bool],
        checks: ChecksFor,
        log: Logger,
    ) -> None:
        self.remote = remote
        self.error = ""
        """Why there is no connection, if that is known."""
        self._checks = checks
        self._host = host
        self._engine = engine
        self._reconnect_s = reconnect_s
        self._should_report = should_report
        self._log = log
        self._scope = trio.CancelScope()
        self._configured = [parse_leaf_url(text) for text in remote.urls]
        if not remote.no_randomize:
            random.shuffle(self._configured)
        self._discovered: list[LeafUrl] = []
        self._url = self._configured[0]
        """The URL of the latest connection."""
        self._until_lame_duck = trio.CancelScope()
        self._tls: LinkTls | None = None
        """Loaded on first use, because only the hub's INFO may ask for TLS."""

    async def run(self) -> None:
        """Connect and reconnect until `stop` is called."""
        with self._scope:
            await self._run()

    def stop(self) -> None:
        """Stop reconnecting. An established connection stays open."""
        self._scope.cancel()

    async def _run(self) -> None:
        connected, pause = False, 0.0
        while True:
            async with trio.open_nursery() as outage:
                if (delay_ns := self.remote.migrate_leaders_after_ns) is not None:
                    outage.start_soon(self._host.outages.report, self.remote.account or GLOBAL_ACCOUNT, delay_ns)
                await trio.sleep(pause)
                cid, closed = await self._connect(connected=connected)
                outage.cancel_scope.cancel()
            self.error = ""
            self.error = self._host.pop_last_error(await self._stay_connected(cid, closed))
            connected, pause = True, reconnect_delay(self.error) or self._reconnect_s

    def on_lame_duck(self) -> None:
        """Move to another node of the hub, if one accepts a connection."""
        self._until_lame_duck.cancel()

    async def _stay_connected(self, cid: int, closed: trio.Event) -> int:
        """Return the ID of the last connection when it has closed."""
        while not closed.is_set():
            with self._until_lame_duck:
                await closed.wait()
            self._until_lame_duck = trio.CancelScope()
            if not closed.is_set():
                cid, closed = await self._switch(cid, closed)
        return cid

    async def _switch(self, old: int, closed: trio.Event) -> tuple[int, trio.Event]:
        """Try each URL once, and the present one last. Return the connection that there is afterwards."""
        await trio.sleep(HUB_DELAY_S)  # the hub node closes its listener
        async with trio.open_nursery() as nursery:
            switch = HubSwitch(self._engine, old, closed, nursery)
            for url in sorted([*self._configured, *self._discovered], key=lambda url: url == self._url):
                cid, outcome = self._engine.next_cid(), None
                with Boundary(self._log, "a leafnode handshake"):
                    outcome = await self._dial(url, cid, switch)
                if isinstance(outcome, trio.Event):
                    self._host.pop_last_error(old)
                    await switch.finish(cid)
                    return cid, outcome
            await switch.finish(None)
        return old, closed

    async def _connect(self, *, connected: bool) -> tuple[int, trio.Event]:
        """Try the URLs in turn. Return the new connection's ID and an event that is set when it closes.

        The configured URLs come first, because a hub's own addresses may be outdated or behind a NAT.
        """
        attempt = 0
        while True:
            for url in [*self._configured, *self._discovered]:
                attempt += 1
                self._log.debug(f'Trying to connect as leafnode to remote server on "{url.address}"')
                cid = self._engine.next_cid()
                outcome: trio.Event | LeafFailed | str = DESCRIPTION
                with Boundary(self._log, "a leafnode handshake"):
                    outcome = await self._dial(url, cid)
                if isinstance(outcome, trio.Event):
                    return cid, outcome
                if isinstance(outcome, str):
                    self._report(outcome, url, attempt, connected=connected)
                text = outcome if isinstance(outcome, str) else outcome.text
                self.error = f"{url.address}: {text}"
                await trio.sleep(reconnect_delay(text) or self._reconnect_s * random.uniform(1, 2))

    def can_reload(self, remote: RemoteOptions) -> bool:
        """Return whether the new options can be applied without reconnecting."""
        return _negotiated_options(remote) == _negotiated_options(self.remote)

    def reload(self, remote: RemoteOptions, *, reconnect_s: float) -> None:
        """Use new options for the next connection attempt."""
        self.remote = remote
        self._reconnect_s = reconnect_s
        self._tls = None

    def update_urls(self, info: HubInfo) -> None:
        """Update the discovered URLs from the hub's INFO."""
        if self.remote.ignore_discovered_servers:
            return
        base = self._configured[0]
        urls = info.ws_connect_urls if base.websocket else info.leafnode_urls
        discovered: list[LeafUrl] = []
        for text in urls[:HOSTS_MAX]:
            try:
                url = parse_leaf_url(text)
            except ValueError:
                continue
            url = replace(url, tls=base.tls, websocket=base.websocket, path=base.path)
            discovered.append(url if url.user else replace(url, user=base.user, password=base.password))
        known = {url.address for url in self._configured}
        self._discovered = [url for url in discovered if url.address not in known]
        if not self.remote.no_randomize:
            random.shuffle(self._discovered)

    async def _dial(self, url: LeafUrl, cid: int, switch: HubSwitch | None = None) -> trio.Event | LeafFailed | str:
        try:
            secret = self._load_secret()
        except (OSError, ValueError) as error:
            return str(error)
        hop, is_reached = first_hop(self.remote, url), False

        async def connect(link: Link) -> trio.Event | LeafFailed:
            nonlocal is_reached
            is_reached = True
            if switch is not None:
                await switch.leave()
            return await self._establish(link, url, secret, cid)

        outcome = await dial(hop.host, hop.port, connect, is_final=_is_final, timeout_s=hop.timeout_s)
        return f"failed to connect to proxy: {outcome}" if self.remote.proxy.url and not is_reached else outcome

    async def _establish(self, link: Link, url: LeafUrl, secret: Secret | None, cid: int) -> trio.Event | LeafFailed:
        """Run the handshake and hand the connection over. May raise LinkError or OSError."""
        stream, remote = link.stream, self.remote
        received = await open_tunnel(stream, remote.proxy, url) if remote.proxy.url else b""
        ws_compressed = await self._open_transport(stream, url, received)
        handshake = self._create_handshake(
            url, secret, cid, secured=stream.tls is not None, ws_compressed=ws_compressed
        )
        outcome = await run_handshake(
            stream,
            handshake,
            first_timeout_ns=remote.first_info_timeout_ns,
            rtt_thresholds_ns=remote.compression.rtt_thresholds_ns,
            start_tls=partial(self._start_tls, stream, url),
            received=received if stream.tls is None else b"",
        )
        # Do not register the connection if the remote was removed during the handshake.
        await trio.lowlevel.checkpoint_if_cancelled()
        if isinstance(outcome, LeafEstablished):
            adopted = self._host.adopt(self, cid, link, outcome, websocket=url.websocket, now_ns=time.time_ns())
            if isinstance(adopted, trio.Event):
                self._url = url
                self.update_urls(outcome.info)
                return adopted
            outcome = adopted
        failed = outcome or handshake.on_timeout()
        prefix = leaf_prefix(link.ip, link.port, cid, websocket=url.websocket)
        self._log.error(f"{prefix} - {'Leafnode Error ' if failed.from_peer else ''}{failed.text}")
        await send_error(stream, failed.err)
        return failed

    async def _start_tls(self, stream: LayeredStream, url: LeafUrl, received: bytes) -> None:
        if self._tls is None:
            self._tls = build_hub_tls(self.remote, self._checks("Leafnode", self.remote.tls or TlsOptions()))
        await self._tls.connect(stream, url.host, received)

    async def _open_transport(self, stream: LayeredStream, url: LeafUrl, received: bytes) -> bool:
        """Set up the TLS and WebSocket layers that precede INFO.

        Return whether they compress; raise LinkError on failure.
        """
        tls = self.remote.tls
        tls_first = url.tls or tls is not None if url.websocket else tls is not None and _is_handshake_first(tls)
        if tls_first:
            await self._start_tls(stream, url, received)
        return await upgrade(stream, self.remote, url) if url.websocket else False

    def _create_handshake(
        self, url: LeafUrl, secret: Secret | None, cid: int, *, secured: bool, ws_compressed: bool
    ) -> OutboundHandshake:
        """Create the handshake state machine, with S2 disabled if `ws_compressed`."""
        return OutboundHandshake(
            cluster=self._host.connect_handler.cluster(),
            connect=lambda hub, compression: self._host.build_connect(
                self.remote, url, hub, secret=secret, compression=compression
            ),
            tls=None if secured or url.websocket else url.tls or self.remote.tls is not None,
            compression="" if ws_compressed else self.remote.compression.mode,
            cid=cid,
        )

    def _load_secret(self) -> Secret | None:
        """Load the credentials. The file is read on every attempt because it may have been rotated."""
        path = self.remote.credentials
        if not path:
            return Secret(seed=self.remote.nkey_seed) if self.remote.nkey_seed else None
        with open(path, "rb") as file:
            return parse_credentials(file.read(), path=path)

    def _report(self, text: str, url: LeafUrl, attempt: int, *, connected: bool) -> None:
        again = "re-" if connected else ""
        write = self._log.error if self._should_report(attempt, connected) else self._log.debug
        write(
            f'Error trying to {again}connect as leafnode to remote server "{url.address}" (attempt {attempt}): {text}'
        )


def _is_final(outcome: trio.Event | LeafFailed) -> bool:
    """Return whether the hub's other addresses need no attempt: one has connected, or all would refuse alike."""
    return isinstance(outcome, trio.Event) or bool(reconnect_delay(outcome.text))


def _negotiated_options(remote: RemoteOptions) -> tuple[object, ...]:
    """Return the options that are fixed for the lifetime of a connection."""
    return (
        remote.hub,
        remote.deny_imports,
        remote.deny_exports,
        remote.isolate,
        remote.request_isolation,
        remote.migrate_leaders_after_ns,
        frozenset(() if remote.tls is None else remote.tls.pinned_certs),
    )


def _is_handshake_first(tls: TlsOptions) -> bool:
    """Return whether TLS precedes the hub's INFO. The fallback delay applies only to the accepting side."""
    return tls.handshake_first_delay_ns is not None
