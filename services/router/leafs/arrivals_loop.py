"""Brings up the connections of leaf nodes that come: INFO, TLS, the choice of compression (reference: wire protocol 4.4).

Promise: one task a connection, under the time limit of CONNECT; then the engine holds it until CONNECT is settled, whatever
it said or failed to say so far. So all that is refused is refused there.
"""

from __future__ import annotations

import os
import socket
import time
from typing import Final

import trio
from msgspec import Struct
from msgspec.structs import replace

from services.router.admission.directory import Listener
from services.router.admission.nonces import NONCE_ENTROPY_BYTES, encode_nonce
from services.router.admission.tls_handshake_loop import InClear, TlsEntrance, TurnedAway, open_tls
from services.router.leafs.leaf_desk import Below, LeafDesk
from services.router.leafs.leaf_lines import LINE_BYTES_MAX, parse_hub_info
from services.router.leafs.leaf_roster import session_facts
from services.shared.config.options.compression import CompressionOptions
from services.shared.engine.forwarding import Forwarding
from services.shared.engine.handover import Handover
from services.shared.engine.layers import TlsSession
from services.shared.identity.certificates import PeerCertificate
from services.shared.identity.errors import CertificateError
from services.shared.member.compression import NOT_SUPPORTED, OFF, UnknownCompressionError, choose
from services.shared.member.routes.route_info import MalformedLineError
from services.shared.runtime.layered_stream import LayeredStream
from services.shared.telemetry.log import Logger
from services.shared.wire.close_reasons import CloseReason

_NO_CHOICE: Final = ("", OFF, NOT_SUPPORTED)


class LeafEntrance(Struct, frozen=True, kw_only=True):
    """How leaf nodes come up: with TLS, without it (None), and how we compress."""

    tls: TlsEntrance | None
    compression: CompressionOptions


class Arrivals:
    """Brings up those who come. A reload replaces the entrance for those who come after it."""

    __slots__ = ("_desk", "_engine", "_log", "entrance")

    def __init__(self, *, entrance: LeafEntrance, desk: LeafDesk, engine: Forwarding, log: Logger) -> None:
        self.entrance = entrance
        self._desk = desk
        self._engine = engine
        self._log = log

    async def bring_up(self, connection: socket.socket, ip: str, port: int) -> None:
        """A leaf node came to the listener for leaf nodes; the connection is the engine's afterwards, or closed."""
        with connection:
            mode = self.entrance.compression.mode
            greeting, handover = self._welcome(ip, port, below=Below(), compression=mode)
            tls, session, greeted = self.entrance.tls, None, False
            try:
                if tls is not None:
                    opening = await open_tls(
                        connection, tls, greeting=greeting, now_ns=time.monotonic_ns,
                        begins=lambda: self._tell(handover.cid, "Starting TLS leafnode server handshake"),
                    )  # fmt: skip
                    if isinstance(opening, TurnedAway):
                        self._desk.lost(handover.cid, opening.reason, opening.text.replace("TLS", "TLS leafnode", 1))
                        return
                    assert not isinstance(opening, InClear), "leaf nodes have no choice"
                    session, greeted = opening.session, opening.greeted
                    self._secured(handover.cid, session)
                stream = LayeredStream(trio.socket.from_stdlib_socket(connection), tls=session)
                await self._meet(stream, handover, greeting=b"" if greeted else greeting, compression=mode)
            except OSError as error:
                self._desk.lost(handover.cid, CloseReason.READ_ERROR, str(error))

    async def bring_up_websocket(self, stream: LayeredStream, ip: str, port: int, *, packs: bool) -> None:
        """A leaf node came over WebSocket, which is up; `packs` says whether that compresses by itself."""
        mode = "" if packs else self.entrance.compression.mode
        greeting, handover = self._welcome(ip, port, below=Below(websocket=True), compression=mode)
        if stream.tls is not None:
            self._secured(handover.cid, stream.tls)
        try:
            await self._meet(stream, handover, greeting=greeting, compression=mode)
        except OSError as error:
            self._desk.lost(handover.cid, CloseReason.READ_ERROR, str(error))

    def _welcome(self, ip: str, port: int, *, below: Below, compression: str) -> tuple[bytes, Handover]:
        nonce = encode_nonce(os.urandom(NONCE_ENTROPY_BYTES))
        return self._desk.welcome(
            ip, port, nonce=nonce, now_ns=time.time_ns(), below=below, compression=compression
        )  # fmt: skip

    def _secured(self, cid: int, session: TlsSession) -> None:
        version, suite = facts = session_facts(session)
        self._desk.secured(cid, facts, self._certificate(cid, session))
        self._tell(cid, f"TLS version {version}, cipher suite {suite}")

    def _tell(self, cid: int, text: str) -> None:
        newcomer = self._desk.newcomer(cid)
        if newcomer is not None:
            self._log.debug(f"{newcomer.log_prefix} - {text}")

    def _certificate(self, cid: int, session: TlsSession) -> PeerCertificate | None:
        der = session.peer_certificate_der
        if der is None or not self._desk.directory.listeners[Listener.LEAF].map_certificates:
            return None
        # The package that reads certificates is large; only few need it.
        from services.shared.identity.certificates import read_certificate

        try:
            return read_certificate(der)
        except CertificateError as error:
            self._tell(cid, f"the certificate cannot be read: {error}")
            return None

    async def _meet(self, stream: LayeredStream, handover: Handover, *, greeting: bytes, compression: str) -> None:
        """Greets, agrees on compression where there is a choice, and gives the connection to the engine."""
        within_s = (handover.connect_within_ns or 0) / 1e9
        deadline = trio.current_time() + within_s if within_s else float("inf")
        words = _FirstWords()
        with trio.move_on_at(deadline):
            await stream.send(greeting)
            if compression not in _NO_CHOICE:
                await self._agree(stream, words, handover.cid, local=compression)
        if self._desk.newcomer(handover.cid) is None:
            return
        fd, layers = stream.give_away(words.received)
        rest_ns = max(1, round((deadline - trio.current_time()) * 1e9)) if within_s else 0
        self._engine.adopt(
            fd, replace(handover, connect_within_ns=rest_ns),
            received=layers.received, tls=layers.tls, framing=layers.framing, s2=layers.s2,
        )  # fmt: skip

    async def _agree(self, stream: LayeredStream, words: _FirstWords, cid: int, *, local: str) -> None:
        """Puts S2 in if the leaf node says so before CONNECT. Whatever else it says is left for the engine."""
        while b"\n" not in words.received:
            data = await stream.recv()
            if not data or len(words.received) > LINE_BYTES_MAX:
                return
            words.received += data
        line, _, rest = words.received.partition(b"\n")
        verb, _, argument = line.partition(b" ")
        if verb.upper() != b"INFO":
            return
        try:
            mode = choose(local, parse_hub_info(argument.strip()).compression)
        except (MalformedLineError, UnknownCompressionError) as error:
            self._tell(cid, f"Error processing leafnode INFO: {error}")
            return
        words.received = rest
        if mode:
            words.received = stream.compress(mode, self.entrance.compression.rtt_thresholds_ns, rest)
            await stream.send(self._desk.greeting(cid, compression=mode))


class _FirstWords:
    """What was received and is for whoever carries the connection."""

    __slots__ = ("received",)

    def __init__(self) -> None:
        self.received = b""
