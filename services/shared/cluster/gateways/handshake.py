"""Sans-IO state machines for the gateway handshake.

Outbound: receive INFO, then send CONNECT, INFO and PING. Any valid reply other than -ERR means the connection was
accepted.

Inbound: send INFO, then receive CONNECT and INFO.
"""

from __future__ import annotations

from typing import Final, TypeAlias

from msgspec import Struct

from natsfleet.shared.cluster.gateways.protocol import (
    GatewayInfo,
    parse_gateway_connect,
    parse_gateway_info,
)
from natsfleet.shared.cluster.gateways.remote_clusters import RemoteClusters
from natsfleet.shared.cluster.links.handshake import (
    CheckPassword,
    Credentials,
    Handshake,
    ServerConnect,
)
from natsfleet.shared.cluster.routes.handshake import (
    AcceptingHandshake,
    Failed,
    check_line_length,
    fail_with,
    peer_error,
    reject,
    reject_unauthorized,
)
from natsfleet.shared.cluster.routes.protocol import LineBuffer, MalformedLineError
from natsfleet.shared.wire.close_reasons import CloseReason

_GATEWAY_OPS: Final = (b"RS+", b"RS-", b"LS+", b"LS-", b"A+", b"A-", b"PING", b"PONG", b"INFO", b"+OK")
"""Operations a peer may send after accepting the connection."""


class Established(Struct, frozen=True, kw_only=True):
    """A completed handshake. `rest` holds bytes read past it, which must be passed to the transport."""

    name: str
    info: GatewayInfo
    rest: bytes


Outcome: TypeAlias = Established | Failed


class OutboundHandshake(Handshake[Outcome]):
    """The dialing side of a handshake with cluster `name`. The caller sends and clears `output`."""

    __slots__ = ("_clusters", "_credentials", "_info", "_input", "_name")

    def __init__(self, clusters: RemoteClusters, *, name: str, credentials: Credentials) -> None:
        self._clusters = clusters
        self._name = name
        self._credentials = credentials
        self._input = LineBuffer()
        self._info: GatewayInfo | None = None
        self.output = b""

    def receive(self, data: bytes) -> Outcome | None:
        """Process input and return the outcome, or None if more is needed."""
        self._input.received += data
        while True:
            before = self._input.received
            line = self._input.next()
            if line is None:
                return check_line_length(self._input)
            outcome = self._handle_line(*line, before)
            if outcome is not None:
                return outcome

    def _handle_line(self, verb: bytes, argument: bytes, before: bytes) -> Outcome | None:
        if verb == b"-ERR":
            return peer_error("Gateway", argument)
        if self._info is not None:
            return self._handle_accepted(self._info, verb, before)
        if verb[:4] == b"PING":
            self.output += b"PONG\r\n"
            return None
        if verb != b"INFO":
            return reject(CloseReason.PROTOCOL_VIOLATION, f"expected INFO, got {verb[:16]!r}")
        return self._handle_info(argument)

    def _handle_info(self, argument: bytes) -> Failed | None:
        try:
            info = parse_gateway_info(argument)
        except MalformedLineError as error:
            return reject(CloseReason.PROTOCOL_VIOLATION, f"INFO: {error}")
        rejection = self._clusters.validate_outbound(info, expected=self._name)
        if rejection is not None:
            return fail_with(rejection)
        self._info = info
        credentials = self._credentials
        connect = self._clusters.encode_connect(user=credentials.user, password=credentials.password)
        self.output += connect + self._clusters.info_line() + b"PING\r\n"
        return None

    def _handle_accepted(self, info: GatewayInfo, verb: bytes, rest: bytes) -> Outcome:
        if not verb.startswith(_GATEWAY_OPS):
            return reject(CloseReason.PROTOCOL_VIOLATION, f"expected a gateway protocol operation, got {verb[:16]!r}")
        # Another connection may have been established in the meantime.
        rejection = self._clusters.validate_outbound(info, expected=self._name)
        return fail_with(rejection) if rejection is not None else Established(name=self._name, info=info, rest=rest)


class InboundHandshake(AcceptingHandshake[ServerConnect, Established]):
    """The accepting side of a gateway handshake."""

    __slots__ = ("_clusters",)

    def __init__(self, clusters: RemoteClusters, *, expected: Credentials, cert_authorized: bool | None = None) -> None:
        super().__init__("Gateway", clusters.info_line(), expected=expected, cert_authorized=cert_authorized)
        self._clusters = clusters

    def _authenticate(self, verb: bytes, argument: bytes) -> Failed | CheckPassword | None:
        if verb == b"-ERR":
            return peer_error("Gateway", argument)
        if verb != b"CONNECT":
            return reject_unauthorized()
        connect = parse_gateway_connect(argument)
        rejection = self._clusters.validate_connect(connect)
        return fail_with(rejection) if rejection is not None else self._check_credentials(connect)

    def _handle_info(self, connect: ServerConnect, argument: bytes) -> Outcome:
        info = parse_gateway_info(argument)
        name = info.gateway or connect.gateway
        rejection = self._clusters.validate_inbound(info, name=name)
        if rejection is not None:
            return fail_with(rejection)
        return Established(name=name, info=info, rest=self._lines.received)
