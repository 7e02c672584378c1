"""Dials a hub, and again when it is gone (reference: wire protocol 4.4, 4.9)."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator
from typing import Final, Protocol, assert_never

import trio
from msgspec import Struct
from msgspec.structs import replace

from services.router.leafs.dialled_leaf import (
    Compress,
    DialledLeaf,
    LeafFailed,
    LeafJoined,
    LeafOutcome,
    LeafStep,
    Secure,
)
from services.router.leafs.leaf_lines import HubInfo
from services.router.leafs.leaf_proof import Secret, read_credentials
from services.router.leafs.leaf_roster import leaf_prefix
from services.router.leafs.way_loop import HubTls, NoWayError, connect, os_text, upgrade
from services.shared.config.leaf_urls import LeafUrl, parse_leaf_url
from services.shared.config.options.leafnodes import RemoteOptions
from services.shared.config.options.tls import TlsOptions
from services.shared.runtime.layered_stream import LayeredStream
from services.shared.telemetry.log import Logger

SECOND_INFO_S: Final = 2.0
FAREWELL_S: Final = 0.2
HOSTS_MAX: Final = 256
"""Servers that a hub may tell of."""

_LONG_S: Final = 30.0
_DELAYS: Final = (
    ("Loop detected", _LONG_S),
    ("remote leafnode has same cluster name", _LONG_S),
    ("Permissions Violation", _LONG_S),
    ("minimum version required", 5.0),
)
"""How long to wait after what was said (reference: 4.3, 4.7, 4.9)."""


def delay_after(text: str) -> float:
    """Seconds to wait before dialling again, for errors that would only come again; 0 for others."""
    return next((delay for known, delay in _DELAYS if known in text), 0.0)


class Reached(Struct, frozen=True, kw_only=True):
    """A hub took us in: the connection, what it said, where it is."""

    stream: LayeredStream
    joined: LeafJoined
    ip: str
    port: int
    websocket: bool = False


class Hubs(Protocol):
    """Who carries connections to hubs."""

    def introduction(
        self, remote: RemoteOptions, url: LeafUrl, hub: HubInfo, *, secret: Secret | None, compression: str
    ) -> bytes:
        """Our CONNECT; raises ValueError."""

    def own_cluster(self) -> str:
        """What this server calls its cluster."""

    def next_cid(self) -> int:
        """A number for a connection."""

    def join(self, loop: RemoteLoop, cid: int, reached: Reached, *, now_ns: int) -> trio.Event | LeafFailed:
        """Takes the connection over, unless it is not wanted; the event is set when it has ended."""

    def parted(self, cid: int) -> str:
        """What the other side said at last."""


class RemoteLoop:
    """One entry of `remotes`."""

    def __init__(
        self, remote: RemoteOptions, *, hubs: Hubs, reconnect_s: float, is_due: Callable[[int, bool], bool], log: Logger
    ) -> None:  # fmt: skip
        self.remote = remote
        self._hubs = hubs
        self._reconnect_s = reconnect_s
        self._is_due = is_due
        self._log = log
        self._scope = trio.CancelScope()
        self._configured = [parse_leaf_url(text) for text in remote.urls]
        if not remote.no_randomize:
            random.shuffle(self._configured)
        self._learned: list[LeafUrl] = []
        self._tls = HubTls(remote)

    async def keep(self) -> None:
        """Keeps the connection until this is stopped."""
        with self._scope:
            await self._keep()

    def stop(self) -> None:
        """Dials no more. A connection that is up is not ended by that."""
        self._scope.cancel()

    async def _keep(self) -> None:
        attempt, connected = 0, False
        candidates: Iterator[LeafUrl] = iter(())
        while True:
            url = next(candidates, None)
            if url is None:
                candidates = iter([*self._learned, *self._configured])
                continue
            attempt += 1
            self._log.debug(f'Trying to connect as leafnode to remote server on "{url.address}"')
            cid = self._hubs.next_cid()
            outcome = await self._dial(url, cid)
            if isinstance(outcome, trio.Event):
                attempt, connected = 0, True
                await outcome.wait()
                pause = delay_after(self._hubs.parted(cid)) or self._reconnect_s
                candidates = iter([*self._learned, *self._configured])
            else:
                if isinstance(outcome, str):
                    self._report(outcome, url, attempt, connected=connected)
                text = outcome if isinstance(outcome, str) else outcome.text
                pause = delay_after(text) or self._reconnect_s * random.uniform(1, 2)
            await trio.sleep(pause)

    def can_follow(self, remote: RemoteOptions) -> bool:
        """Whether a connection that is up may go on under these options of the same entry."""
        return _agreed(remote) == _agreed(self.remote)

    def follow(self, remote: RemoteOptions, *, reconnect_s: float) -> None:
        """The next connection keeps to other options."""
        self.remote = remote
        self._reconnect_s = reconnect_s
        self._tls = HubTls(remote)

    def learn(self, info: HubInfo) -> None:
        """The hub told where its cluster listens for leaf nodes."""
        if self.remote.ignore_discovered_servers:
            return
        own = self._configured[0]
        urls = info.ws_connect_urls if own.websocket else info.leafnode_urls
        found: list[LeafUrl] = []
        for text in urls[:HOSTS_MAX]:
            try:
                url = parse_leaf_url(text)
            except ValueError:
                continue
            url = replace(url, tls=own.tls, websocket=own.websocket, path=own.path)
            found.append(url if url.user else replace(url, user=own.user, password=own.password))
        known = {url.address for url in self._configured}
        self._learned = [url for url in found if url.address not in known]
        if not self.remote.no_randomize:
            random.shuffle(self._learned)

    async def _dial(self, url: LeafUrl, cid: int) -> trio.Event | LeafFailed | str:
        try:
            secret = self._secret()
        except (OSError, ValueError) as error:
            return str(error)
        try:
            connection, received = await connect(self.remote, url)
        except NoWayError as error:
            return str(error)
        with connection:
            stream = LayeredStream(connection)
            try:
                ip, port = connection.getpeername()[:2]
                packs = await self._open(stream, url, received)
                handshake = self._handshake(url, secret, cid, secured=stream.tls is not None, packs=packs)
                outcome = await self._shake_hands(stream, handshake, url, received if stream.tls is None else b"")
            except NoWayError as error:
                return str(error)
            except OSError as error:
                return os_text(error)
            prefix = leaf_prefix(ip, port, cid, websocket=url.websocket)
            # Nobody may be joined who was left meanwhile.
            await trio.lowlevel.checkpoint_if_cancelled()
            if isinstance(outcome, LeafJoined):
                reached = Reached(stream=stream, joined=outcome, ip=ip, port=port, websocket=url.websocket)
                joined = self._hubs.join(self, cid, reached, now_ns=time.time_ns())
                if isinstance(joined, trio.Event):
                    self.learn(outcome.info)
                    return joined
                outcome = joined
            await self._farewell(stream, outcome, prefix)
            return outcome

    async def _open(self, stream: LayeredStream, url: LeafUrl, received: bytes) -> bool:
        """Puts over the socket what comes before INFO; returns whether that compresses. Raises NoWayError."""
        tls = self.remote.tls
        at_once = url.tls or tls is not None if url.websocket else tls is not None and _is_first(tls)
        if at_once:
            await self._tls.secure(stream, url, received)
        return await upgrade(stream, self.remote, url) if url.websocket else False

    def _handshake(self, url: LeafUrl, secret: Secret | None, cid: int, *, secured: bool, packs: bool) -> DialledLeaf:
        """`packs`: something below compresses already."""
        return DialledLeaf(
            cluster=self._hubs.own_cluster(),
            connect=lambda hub, compression: self._hubs.introduction(
                self.remote, url, hub, secret=secret, compression=compression
            ),
            tls=None if secured or url.websocket else url.tls or self.remote.tls is not None,
            compression="" if packs else self.remote.compression.mode,
            cid=cid,
        )

    def _secret(self) -> Secret | None:
        """Credentials are read anew each time: they may be renewed."""
        path = self.remote.credentials
        if not path:
            return Secret(seed=self.remote.nkey_seed) if self.remote.nkey_seed else None
        with open(path, encoding="utf-8") as file:
            return read_credentials(file.read(), path=path)

    async def _shake_hands(
        self, stream: LayeredStream, handshake: DialledLeaf, url: LeafUrl, received: bytes
    ) -> LeafOutcome:
        """Drives the machine; raises NoWayError and OSError."""
        greeted, deadline = False, trio.current_time() + self.remote.first_info_timeout_ns / 1e9
        step: LeafStep | None = handshake.receive(received) if received else None
        while True:
            outcome = await self._advance(stream, handshake, url, step)
            if outcome is not None:
                return outcome
            if handshake.is_greeted and not greeted:
                greeted, deadline = True, trio.current_time() + SECOND_INFO_S
            with trio.move_on_at(deadline) as limit:
                data = await stream.recv()
            if limit.cancelled_caught:
                return handshake.late()
            if not data:
                return LeafFailed(text="the hub closed the connection")
            step = handshake.receive(data)

    async def _advance(
        self, stream: LayeredStream, handshake: DialledLeaf, url: LeafUrl, step: LeafStep | None
    ) -> LeafOutcome | None:
        """Sends what is to be sent and puts the layers in that were agreed."""
        while True:
            with trio.move_on_after(SECOND_INFO_S) as limit:
                data, handshake.output = handshake.output, b""
                await stream.send(data)
            if limit.cancelled_caught:
                return handshake.late()
            match step:
                case Secure():
                    await self._tls.secure(stream, url, step.received)
                    step = handshake.secured()
                case Compress():
                    data = stream.compress(step.mode, self.remote.compression.rtt_thresholds_ns, step.received)
                    handshake.compressing(stream.compression)
                    step = handshake.receive(data)
                case LeafJoined() | LeafFailed() | None:
                    return step
                case _:
                    assert_never(step)

    async def _farewell(self, stream: LayeredStream, failed: LeafFailed, prefix: str) -> None:
        self._log.error(f"{prefix} - {'Leafnode Error ' if failed.said else ''}{failed.text}")
        if failed.err:
            try:
                with trio.move_on_after(FAREWELL_S):
                    await stream.send(f"-ERR '{failed.err}'\r\n".encode())
                    await stream.finish()
                    # What still comes is read away, or the hub would lose what it was told.
                    while await stream.recv():
                        pass
            except OSError:
                pass  # it is gone already

    def _report(self, text: str, url: LeafUrl, attempt: int, *, connected: bool) -> None:
        again = "re-" if connected else ""
        write = self._log.error if self._is_due(attempt, connected) else self._log.debug
        write(
            f'Error trying to {again}connect as leafnode to remote server "{url.address}" (attempt {attempt}): {text}'
        )


def _agreed(remote: RemoteOptions) -> tuple[object, ...]:
    """What both sides have to know for as long as a connection lasts."""
    return remote.hub, remote.deny_imports, remote.deny_exports, remote.isolate, remote.request_isolation


def _is_first(tls: TlsOptions) -> bool:
    """Whether the handshake comes before the hub's INFO. A delay is the accepting side's affair."""
    return tls.handshake_first_delay_ns is not None
