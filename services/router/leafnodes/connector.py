"""Connect to a leafnode remote and reconnect when the connection is lost."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from typing import Final, Protocol, assert_never

import trio
from msgspec import Struct
from msgspec.structs import replace

from services.router.leafnodes.credentials import Secret, parse_credentials
from services.router.leafnodes.outages import RemoteOutages
from services.router.leafnodes.outbound_handshake import (
    LeafEstablished,
    LeafFailed,
    LeafOutcome,
    LeafStep,
    OutboundHandshake,
    StartCompression,
    StartTls,
)
from services.router.leafnodes.protocol import HubInfo
from services.router.leafnodes.registry import leaf_prefix
from services.router.leafnodes.transport import DialError, HubTls, connect, format_os_error, upgrade
from services.shared.accounts.registry import GLOBAL_ACCOUNT
from services.shared.config.options.leafnodes import RemoteOptions
from services.shared.config.options.tls import TlsOptions
from services.shared.config.urls.leafnodes import LeafUrl, parse_leaf_url
from services.shared.net.layered_stream import LayeredStream
from services.shared.net.tls_checks import ChecksFor
from services.shared.telemetry.log import Logger

SECOND_INFO_TIMEOUT_S: Final = 2.0
CLOSE_TIMEOUT_S: Final = 0.2
HOSTS_MAX: Final = 256
"""Maximum number of discovered URLs accepted from a hub."""

_LONG_DELAY_S: Final = 30.0
_DELAYS: Final = (
    ("Loop detected", _LONG_DELAY_S),
    ("remote leafnode has same cluster name", _LONG_DELAY_S),
    ("Permissions Violation", _LONG_DELAY_S),
    ("minimum version required", 5.0),
)
"""Reconnect delay by error message."""


def reconnect_delay(text: str) -> float:
    """Return the reconnect delay in seconds for an error that is likely to recur, or 0 for other errors."""
    return next((delay for known, delay in _DELAYS if known in text), 0.0)


class HubConnection(Struct, frozen=True, kw_only=True):
    """A connection to a hub that has completed its handshake."""

    stream: LayeredStream
    established: LeafEstablished
    ip: str
    port: int
    websocket: bool = False


class ConnectorHost(Protocol):
    """The operations a connector needs from the leafnode service."""

    outages: RemoteOutages

    def build_connect(
        self, remote: RemoteOptions, url: LeafUrl, hub: HubInfo, *, secret: Secret | None, compression: str
    ) -> bytes:
        """Encode the CONNECT for a hub. Raise ValueError for invalid credentials."""

    def local_cluster(self) -> str:
        """Return this server's cluster name."""

    def next_cid(self) -> int:
        """Allocate a connection ID."""

    def adopt(
        self, connector: RemoteConnector, cid: int, connection: HubConnection, *, now_ns: int
    ) -> trio.Event | LeafFailed:
        """Take ownership of a connection. Return an event that is set on close, or a failure if it is rejected."""

    def pop_last_error(self, cid: int) -> str:
        """Remove and return the last error on a closed connection."""


class RemoteConnector:
    """Maintains the connection for one entry of `remotes`."""

    def __init__(
        self,
        remote: RemoteOptions,
        *,
        host: ConnectorHost,
        reconnect_s: float,
        should_report: Callable[[int, bool], bool],
        checks: ChecksFor,
        log: Logger,
    ) -> None:
        self.remote = remote
        self._checks = checks
        self._host = host
        self._reconnect_s = reconnect_s
        self._should_report = should_report
        self._log = log
        self._scope = trio.CancelScope()
        self._configured = [parse_leaf_url(text) for text in remote.urls]
        if not remote.no_randomize:
            random.shuffle(self._configured)
        self._discovered: list[LeafUrl] = []
        self._tls = HubTls(remote, self._checks)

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
            await closed.wait()
            connected, pause = True, reconnect_delay(self._host.pop_last_error(cid)) or self._reconnect_s

    async def _connect(self, *, connected: bool) -> tuple[int, trio.Event]:
        """Try the URLs in turn. Return the new connection's ID and an event that is set when it closes."""
        attempt = 0
        while True:
            for url in [*self._discovered, *self._configured]:
                attempt += 1
                self._log.debug(f'Trying to connect as leafnode to remote server on "{url.address}"')
                cid = self._host.next_cid()
                outcome = await self._dial(url, cid)
                if isinstance(outcome, trio.Event):
                    return cid, outcome
                if isinstance(outcome, str):
                    self._report(outcome, url, attempt, connected=connected)
                text = outcome if isinstance(outcome, str) else outcome.text
                await trio.sleep(reconnect_delay(text) or self._reconnect_s * random.uniform(1, 2))

    def can_reload(self, remote: RemoteOptions) -> bool:
        """Return whether the new options can be applied without reconnecting."""
        return _negotiated_options(remote) == _negotiated_options(self.remote)

    def reload(self, remote: RemoteOptions, *, reconnect_s: float) -> None:
        """Use new options for the next connection attempt."""
        self.remote = remote
        self._reconnect_s = reconnect_s
        self._tls = HubTls(remote, self._checks)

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

    async def _dial(self, url: LeafUrl, cid: int) -> trio.Event | LeafFailed | str:
        try:
            secret = self._load_secret()
        except (OSError, ValueError) as error:
            return str(error)
        try:
            connection, received = await connect(self.remote, url)
        except DialError as error:
            return str(error)
        with connection:
            stream = LayeredStream(connection)
            try:
                ip, port = connection.getpeername()[:2]
                ws_compressed = await self._open_transport(stream, url, received)
                handshake = self._create_handshake(
                    url, secret, cid, secured=stream.tls is not None, ws_compressed=ws_compressed
                )
                outcome = await self._run_handshake(stream, handshake, url, received if stream.tls is None else b"")
            except DialError as error:
                return str(error)
            except OSError as error:
                return format_os_error(error)
            prefix = leaf_prefix(ip, port, cid, websocket=url.websocket)
            # Do not register the connection if the remote was removed during the handshake.
            await trio.lowlevel.checkpoint_if_cancelled()
            if isinstance(outcome, LeafEstablished):
                hub_connection = HubConnection(
                    stream=stream, established=outcome, ip=ip, port=port, websocket=url.websocket
                )
                adopted = self._host.adopt(self, cid, hub_connection, now_ns=time.time_ns())
                if isinstance(adopted, trio.Event):
                    self.update_urls(outcome.info)
                    return adopted
                outcome = adopted
            await self._close_with_error(stream, outcome, prefix)
            return outcome

    async def _open_transport(self, stream: LayeredStream, url: LeafUrl, received: bytes) -> bool:
        """Set up the TLS and WebSocket layers that precede INFO.

        Return whether they compress; raise DialError on failure.
        """
        tls = self.remote.tls
        tls_first = url.tls or tls is not None if url.websocket else tls is not None and _is_handshake_first(tls)
        if tls_first:
            await self._tls.start_tls(stream, url, received)
        return await upgrade(stream, self.remote, url) if url.websocket else False

    def _create_handshake(
        self, url: LeafUrl, secret: Secret | None, cid: int, *, secured: bool, ws_compressed: bool
    ) -> OutboundHandshake:
        """Create the handshake state machine, with S2 disabled if `ws_compressed`."""
        return OutboundHandshake(
            cluster=self._host.local_cluster(),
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

    async def _run_handshake(
        self, stream: LayeredStream, handshake: OutboundHandshake, url: LeafUrl, received: bytes
    ) -> LeafOutcome:
        """Drive the handshake to completion. May raise DialError or OSError."""
        has_info, deadline = False, trio.current_time() + self.remote.first_info_timeout_ns / 1e9
        step: LeafStep | None = handshake.receive(received) if received else None
        while True:
            outcome = await self._advance(stream, handshake, url, step)
            if outcome is not None:
                return outcome
            if handshake.has_info and not has_info:
                has_info, deadline = True, trio.current_time() + SECOND_INFO_TIMEOUT_S
            with trio.move_on_at(deadline) as timeout:
                data = await stream.recv()
            if timeout.cancelled_caught:
                return handshake.on_timeout()
            if not data:
                return LeafFailed(text="the hub closed the connection")
            step = handshake.receive(data)

    async def _advance(
        self, stream: LayeredStream, handshake: OutboundHandshake, url: LeafUrl, step: LeafStep | None
    ) -> LeafOutcome | None:
        """Flush handshake output and install the negotiated TLS and S2 layers."""
        while True:
            with trio.move_on_after(SECOND_INFO_TIMEOUT_S) as timeout:
                data, handshake.output = handshake.output, b""
                await stream.send(data)
            if timeout.cancelled_caught:
                return handshake.on_timeout()
            match step:
                case StartTls():
                    await self._tls.start_tls(stream, url, step.received)
                    step = handshake.on_tls_established()
                case StartCompression():
                    data = stream.start_compression(step.mode, self.remote.compression.rtt_thresholds_ns, step.received)
                    handshake.on_compression_started(stream.compression)
                    step = handshake.receive(data)
                case LeafEstablished() | LeafFailed() | None:
                    return step
                case _:
                    assert_never(step)

    async def _close_with_error(self, stream: LayeredStream, failed: LeafFailed, prefix: str) -> None:
        self._log.error(f"{prefix} - {'Leafnode Error ' if failed.from_peer else ''}{failed.text}")
        if failed.err:
            try:
                with trio.move_on_after(CLOSE_TIMEOUT_S):
                    await stream.send(f"-ERR '{failed.err}'\r\n".encode())
                    await stream.send_eof()
                    # Drain input; closing with unread data could reset the connection before the hub reads the -ERR.
                    while await stream.recv():
                        pass
            except OSError:
                pass  # already closed

    def _report(self, text: str, url: LeafUrl, attempt: int, *, connected: bool) -> None:
        again = "re-" if connected else ""
        write = self._log.error if self._should_report(attempt, connected) else self._log.debug
        write(
            f'Error trying to {again}connect as leafnode to remote server "{url.address}" (attempt {attempt}): {text}'
        )


def _negotiated_options(remote: RemoteOptions) -> tuple[object, ...]:
    """Return the options that are fixed for the lifetime of a connection."""
    return (
        remote.hub,
        remote.deny_imports,
        remote.deny_exports,
        remote.isolate,
        remote.request_isolation,
        remote.migrate_leaders_after_ns,
    )


def _is_handshake_first(tls: TlsOptions) -> bool:
    """Return whether TLS precedes the hub's INFO. The fallback delay applies only to the accepting side."""
    return tls.handshake_first_delay_ns is not None
