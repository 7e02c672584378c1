"""Sans-IO handshake for a solicited leafnode connection.

1. Receive the hub's INFO and start TLS if required.
2. If compressing, send an INFO with the mode, start S2 and receive the hub's INFO again.
3. Send CONNECT.
4. If the hub advertised `info_on_connect`, wait for the INFO that names the bound account.

The caller installs the TLS and S2 layers.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias

from msgspec import Struct

from natsfleet.router.leafnodes.protocol import (
    LINE_BYTES_MAX,
    SPACES_IN_CLUSTER,
    HubInfo,
    encode_compression_info,
    has_whitespace,
    parse_hub_info,
)
from natsfleet.shared.cluster.compression import OFF, UnknownCompressionError, negotiate_mode, reported_mode
from natsfleet.shared.cluster.links.handshake import (
    Handshake,
    StartCompression,
    StartTls,
)
from natsfleet.shared.cluster.routes.protocol import MalformedLineError
from natsfleet.shared.wire import errors

STALE: Final = "Stale Leaf Node Connection - Closing"
WRONG_PORT: Final = "Attempted to connect to wrong port"
SAME_CLUSTER: Final = "remote leafnode has same cluster name"


class LeafEstablished(Struct, frozen=True, kw_only=True):
    """The hub accepted the connection. `rest` is unconsumed input for the engine.

    `compression` is the mode that monitoring reports if the connection is uncompressed.
    """

    info: HubInfo
    rest: bytes
    compression: str = ""


class LeafFailed(Struct, frozen=True, kw_only=True):
    """The handshake failed: log `text`, send `err` to the hub if set, and close.

    `from_peer` is true if the error is an -ERR from the hub.
    """

    text: str
    err: str = ""
    from_peer: bool = False


LeafOutcome: TypeAlias = LeafEstablished | LeafFailed
LeafStep: TypeAlias = LeafEstablished | LeafFailed | StartTls | StartCompression

ConnectEncoder: TypeAlias = Callable[[HubInfo, str], bytes]
"""Encodes CONNECT from the hub's INFO and the compression mode. May raise ValueError."""


class OutboundHandshake(Handshake[LeafOutcome]):
    """State of one handshake. The caller sends and clears `output`.

    `tls` is whether this side requires TLS, or None if the transport needs no upgrade. `compression` is the local mode,
    empty if the transport already compresses. `cid` is the local connection ID.
    """

    __slots__ = (
        "_awaiting_compressed_info",
        "_cid",
        "_cluster",
        "_compression",
        "_connect",
        "_hub",
        "_negotiated_mode",
        "_received",
        "_tls",
    )

    def __init__(self, *, cluster: str, connect: ConnectEncoder, tls: bool | None, compression: str, cid: int) -> None:
        self._cluster = cluster
        self._connect = connect
        self._cid = cid
        self._tls = tls
        self._compression = compression
        self._negotiated_mode = ""
        self._awaiting_compressed_info = False
        self._hub: HubInfo | None = None
        self._received = b""
        self.output = b""

    def receive(self, data: bytes) -> LeafStep | None:
        """Process input. Return the outcome, an action for the caller, or None if more input is needed."""
        self._received += data
        while b"\n" in self._received:
            line, _, self._received = self._received.partition(b"\n")
            verb, _, argument = line.removesuffix(b"\r").partition(b" ")
            outcome = self._handle_line(verb.upper(), argument.strip())
            if outcome is not None:
                return outcome
        if len(self._received) > LINE_BYTES_MAX:
            return LeafFailed(text=errors.MAXIMUM_CONTROL_LINE_EXCEEDED, err=errors.MAXIMUM_CONTROL_LINE_EXCEEDED)
        return None

    def on_timeout(self) -> LeafFailed:
        """Return the failure for a handshake timeout."""
        if self._hub is None:
            return LeafFailed(text="timed out waiting for INFO")
        return LeafFailed(text=STALE, err=STALE)

    def on_tls_established(self) -> LeafStep | None:
        """Continue after the TLS handshake."""
        self._tls = None
        assert self._hub is not None, "the TLS upgrade must follow the hub's INFO"
        return self._negotiate(self._hub)

    def on_compression_started(self, mode: str) -> None:
        """Record the S2 mode in use."""
        self._negotiated_mode = mode

    def _handle_line(self, verb: bytes, argument: bytes) -> LeafStep | None:
        if verb == b"-ERR":
            return LeafFailed(text=argument.decode(errors="replace")[:256], from_peer=True)
        if verb == b"PING":
            self.output += b"PONG\r\n"
            return None
        if verb in (b"PONG", b"+OK"):
            return None
        if verb != b"INFO":
            # A hub that sends other traffic without acknowledging CONNECT will never acknowledge it.
            err = "" if self._hub is None or self._awaiting_compressed_info else STALE
            return LeafFailed(text=f"expected INFO, got {verb[:16]!r}", err=err)
        try:
            info = parse_hub_info(argument)
        except MalformedLineError as error:
            return LeafFailed(text=f"INFO: {error}")
        if has_whitespace(info.cluster):
            return LeafFailed(text=SPACES_IN_CLUSTER, err=SPACES_IN_CLUSTER)
        if self._hub is None:
            return self._on_initial_info(info)
        if self._awaiting_compressed_info:
            return self._send_connect(info)
        return self._on_connect_info(self._hub, info)

    def _on_initial_info(self, info: HubInfo) -> LeafStep | None:
        if not info.client_id or not (info.leafnode_urls or info.info_on_connect):
            return LeafFailed(text=WRONG_PORT)
        self._hub = info
        if self._tls is not None and (self._tls or info.tls_required):
            return StartTls(received=self._take_received())
        return self._negotiate(info)

    def _negotiate(self, info: HubInfo) -> LeafStep | None:
        if info.cluster and info.cluster == self._cluster:
            return LeafFailed(text=SAME_CLUSTER, err=SAME_CLUSTER)
        try:
            mode = negotiate_mode(self._compression, info.compression)
        except UnknownCompressionError as error:
            text = f"unsupported leafnode compression mode {error}"
            return LeafFailed(text=text, err=text)
        if not self._compression or (self._compression == OFF and info.compression):
            self._negotiated_mode = OFF
        else:
            self._negotiated_mode = reported_mode(mode, local=self._compression, remote=info.compression)
        if not mode:
            return self._send_connect(info)
        self.output += encode_compression_info(client_id=self._cid, mode=mode)
        self._awaiting_compressed_info = True
        return StartCompression(mode=mode, received=self._take_received())

    def _send_connect(self, info: HubInfo) -> LeafOutcome | None:
        self._awaiting_compressed_info = False
        try:
            self.output += self._connect(info, self._negotiated_mode)
        except ValueError as error:
            return LeafFailed(text=str(error))
        return None if info.info_on_connect else self._finish(info)

    def _take_received(self) -> bytes:
        received, self._received = self._received, b""
        return received

    def _finish(self, info: HubInfo) -> LeafEstablished:
        return LeafEstablished(info=info, rest=self._received, compression=self._negotiated_mode)

    def _on_connect_info(self, hub: HubInfo, info: HubInfo) -> LeafOutcome | None:
        if not info.connect_info:
            return None
        # Fall back to the initial INFO if the second one omits the cluster.
        cluster = info.cluster or hub.cluster
        if cluster and cluster == self._cluster:
            return LeafFailed(text=SAME_CLUSTER, err=SAME_CLUSTER)
        return self._finish(info)
