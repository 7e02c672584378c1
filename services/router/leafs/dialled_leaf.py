"""The handshake with a hub that we dialled, as a machine of bytes (reference: wire protocol 4.4). Pure.

```text
INFO of the hub -> (TLS) -> CONNECT -> INFO that says what we were bound to: joined
                         -> our INFO with the mode -> (S2) -> INFO of the hub again -> CONNECT -> ...
```
A hub that does not announce the INFO after CONNECT has us join at once. Whoever drives the machine puts the layers in.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias

from msgspec import Struct

from services.router.leafs.leaf_lines import LINE_BYTES_MAX, HubInfo, compression_line, parse_hub_info
from services.shared.member.compression import OFF, UnknownCompressionError, answer, choose
from services.shared.member.routes.route_info import MalformedLineError
from services.shared.wire import errors

STALE: Final = "Stale Leaf Node Connection - Closing"
WRONG_PORT: Final = "Attempted to connect to wrong port"
SAME_CLUSTER: Final = "remote leafnode has same cluster name"


class LeafJoined(Struct, frozen=True, kw_only=True):
    """The hub took us in. `rest` was received already and belongs to whoever carries the connection.

    `compression` is what monitoring shows where nothing is compressed.
    """

    info: HubInfo
    rest: bytes
    compression: str = ""


class Secure(Struct, frozen=True, kw_only=True):
    """The TLS handshake is due, on the socket, of which `received` was read already. Then comes `secured`."""

    received: bytes


class Compress(Struct, frozen=True, kw_only=True):
    """Everything after `output` is compressed, both ways; `received` was read already."""

    mode: str
    received: bytes


class LeafFailed(Struct, frozen=True, kw_only=True):
    """The connection is to be closed: `err` goes to the hub first, if there is one; `text` is for the log.

    `said` tells a complaint of the hub from one of ours.
    """

    text: str
    err: str = ""
    said: bool = False


LeafOutcome: TypeAlias = LeafJoined | LeafFailed
LeafStep: TypeAlias = LeafJoined | LeafFailed | Secure | Compress

MakeConnect: TypeAlias = Callable[[HubInfo, str], bytes]
"""Makes our CONNECT for a hub, with what it says of compression; raises ValueError when that cannot be done."""


class DialledLeaf:
    """One handshake. `output` is what is to be sent; whoever sends it empties it.

    `tls`: None when what is below needs no TLS any more; otherwise whether we insist on it. `compression` is our mode,
    empty where something below compresses; `cid` our number of the connection.
    """

    __slots__ = ("_awaits_again", "_cid", "_cluster", "_compressed", "_compression", "_connect", "_hub", "_received", "_tls",
                 "output")  # fmt: skip

    def __init__(self, *, cluster: str, connect: MakeConnect, tls: bool | None, compression: str, cid: int) -> None:
        self._cluster = cluster
        self._connect = connect
        self._cid = cid
        self._tls = tls
        self._compression = compression
        self._compressed = ""
        self._awaits_again = False
        self._hub: HubInfo | None = None
        self._received = b""
        self.output = b""

    @property
    def is_greeted(self) -> bool:
        """Whether the hub said who it is."""
        return self._hub is not None

    def receive(self, data: bytes) -> LeafStep | None:
        """Takes input; returns the outcome once there is one, or what has to happen first."""
        self._received += data
        while b"\n" in self._received:
            line, _, self._received = self._received.partition(b"\n")
            verb, _, argument = line.removesuffix(b"\r").partition(b" ")
            outcome = self._take(verb.upper(), argument.strip())
            if outcome is not None:
                return outcome
        if len(self._received) > LINE_BYTES_MAX:
            return LeafFailed(text=errors.MAXIMUM_CONTROL_LINE_EXCEEDED, err=errors.MAXIMUM_CONTROL_LINE_EXCEEDED)
        return None

    def late(self) -> LeafFailed:
        """The time is over."""
        if self._hub is None:
            return LeafFailed(text="no INFO came in time")
        return LeafFailed(text=STALE, err=STALE)

    def secured(self) -> LeafStep | None:
        """TLS is below now."""
        self._tls = None
        assert self._hub is not None, "the hub asked for TLS, or we do, after its INFO"
        return self._agree(self._hub)

    def compressing(self, mode: str) -> None:
        """S2 is below now, with this effort of ours."""
        self._compressed = mode

    def _take(self, verb: bytes, argument: bytes) -> LeafStep | None:
        if verb == b"-ERR":
            return LeafFailed(text=argument.decode(errors="replace")[:256], said=True)
        if verb == b"PING":
            self.output += b"PONG\r\n"
            return None
        if verb in (b"PONG", b"+OK"):
            return None
        if verb != b"INFO":
            # Who goes on without answering our CONNECT will not answer it any more.
            err = "" if self._hub is None or self._awaits_again else STALE
            return LeafFailed(text=f"wanted INFO, got {verb[:16]!r}", err=err)
        try:
            info = parse_hub_info(argument)
        except MalformedLineError as error:
            return LeafFailed(text=f"INFO: {error}")
        if self._hub is None:
            return self._greeted(info)
        if self._awaits_again:
            return self._introduce(info)
        return self._bound(self._hub, info)

    def _greeted(self, info: HubInfo) -> LeafStep | None:
        if not info.client_id or not (info.leafnode_urls or info.info_on_connect):
            return LeafFailed(text=WRONG_PORT)
        self._hub = info
        if self._tls is not None and (self._tls or info.tls_required):
            return Secure(received=self._take_received())
        return self._agree(info)

    def _agree(self, info: HubInfo) -> LeafStep | None:
        if info.cluster and info.cluster == self._cluster:
            return LeafFailed(text=SAME_CLUSTER, err=SAME_CLUSTER)
        try:
            mode = choose(self._compression, info.compression)
        except UnknownCompressionError as error:
            text = f"unsupported leafnode compression mode {error}"
            return LeafFailed(text=text, err=text)
        if not self._compression or (self._compression == OFF and info.compression):
            self._compressed = OFF
        else:
            self._compressed = answer(mode, local=self._compression, remote=info.compression)
        if not mode:
            return self._introduce(info)
        self.output += compression_line(client_id=self._cid, mode=mode)
        self._awaits_again = True
        return Compress(mode=mode, received=self._take_received())

    def _introduce(self, info: HubInfo) -> LeafOutcome | None:
        self._awaits_again = False
        try:
            self.output += self._connect(info, self._compressed)
        except ValueError as error:
            return LeafFailed(text=str(error))
        return None if info.info_on_connect else self._joined(info)

    def _take_received(self) -> bytes:
        received, self._received = self._received, b""
        return received

    def _joined(self, info: HubInfo) -> LeafJoined:
        return LeafJoined(info=info, rest=self._received, compression=self._compressed)

    def _bound(self, hub: HubInfo, info: HubInfo) -> LeafOutcome | None:
        if not info.connect_info:
            return None
        # What the second INFO does not repeat was said by the first.
        cluster = info.cluster or hub.cluster
        if cluster and cluster == self._cluster:
            return LeafFailed(text=SAME_CLUSTER, err=SAME_CLUSTER)
        return self._joined(info)
