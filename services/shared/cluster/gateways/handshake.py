"""Sans-IO state machines for the gateway handshake.

Outbound: receive INFO, then send CONNECT, INFO and PING. Any valid reply other than -ERR means the connection was
accepted.

Inbound: send INFO, then receive CONNECT and INFO.
"""

from __future__ import annotations

from typing import Final, TypeAlias

from msgspec import Struct

from services.shared.cluster.gateways.protocol import (
    GatewayConnect,
    GatewayInfo,
    parse_gateway_connect,
    parse_gateway_info,
)
from services.shared.cluster.gateways.remote_clusters import RemoteClusters
from services.shared.cluster.links.handshake import (
    CheckPassword,
    Credentials,
    Handshake,
    check_credentials,
)
from services.shared.cluster.routes.handshake import Failed, fail_with, reject, reject_unauthorized
from services.shared.cluster.routes.protocol import LineBuffer, MalformedLineError
from services.shared.wire import errors
from services.shared.wire.close_reasons import CloseReason

_GATEWAY_OPS: Final = (b"RS+", b"RS-", b"A+", b"A-", b"PING", b"PONG", b"INFO", b"+OK")
"""Operations a peer may send after accepting the connection."""


class Established(Struct, frozen=True, kw_only=True):
    """A completed handshake. `rest` holds bytes read past it, which must be passed to the transport."""

    name: str
    info: GatewayInfo
    rest: bytes


Outcome: TypeAlias = Established | Failed
Step: TypeAlias = Outcome | CheckPassword | None
"""The result of processing input: an outcome, a bcrypt check to run, or None if more input is needed."""


def _gateway_error(argument: bytes) -> Failed:
    """Convert the peer's -ERR to a failure."""
    return reject(CloseReason.PARSE_ERROR, f"Gateway Error {argument.decode(errors='replace')[:256]}")


def _check_line_length(lines: LineBuffer) -> Failed | None:
    if not lines.is_too_long:
        return None
    text = errors.MAXIMUM_CONTROL_LINE_EXCEEDED
    return reject(CloseReason.MAXIMUM_CONTROL_LINE_EXCEEDED, text, err=text)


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
                return _check_line_length(self._input)
            outcome = self._handle_line(*line, before)
            if outcome is not None:
                return outcome

    def _handle_line(self, verb: bytes, argument: bytes, before: bytes) -> Outcome | None:
        if verb == b"-ERR":
            return _gateway_error(argument)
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


class InboundHandshake(Handshake[Outcome]):
    """The accepting side of a handshake. `output` initially holds this server's INFO.

    `cert_authorized` is the result of certificate authentication, or None to check credentials instead.
    """

    __slots__ = ("_cert_authorized", "_clusters", "_connect", "_expected", "_input", "_pending_connect")

    def __init__(self, clusters: RemoteClusters, *, expected: Credentials, cert_authorized: bool | None = None) -> None:
        self._clusters = clusters
        self._cert_authorized = cert_authorized
        self._expected = expected
        self._input = LineBuffer()
        self._connect: GatewayConnect | None = None
        self._pending_connect: GatewayConnect | None = None
        self.output = clusters.info_line()

    def receive(self, data: bytes) -> Step:
        """Process input and return the next step."""
        self._input.received += data
        return self._process_lines()

    def on_password_checked(self, authorized: bool) -> Step:
        """Resume the handshake with the result of a bcrypt check."""
        if not authorized:
            return reject_unauthorized()
        self._connect = self._pending_connect
        return self._process_lines()

    def _process_lines(self) -> Step:
        while (line := self._input.next()) is not None:
            step = self._authenticate(*line) if self._connect is None else self._handle_info(self._connect, *line)
            if step is not None:
                return step
        return _check_line_length(self._input)

    def _authenticate(self, verb: bytes, argument: bytes) -> Failed | CheckPassword | None:
        if verb == b"-ERR":
            return _gateway_error(argument)
        if verb != b"CONNECT":
            return reject_unauthorized()
        try:
            connect = parse_gateway_connect(argument)
        except MalformedLineError as error:
            return reject(CloseReason.PROTOCOL_VIOLATION, f"CONNECT: {error}")
        rejection = self._clusters.validate_connect(connect)
        if rejection is not None:
            return fail_with(rejection)
        authorized = self._check_credentials(connect)
        if isinstance(authorized, CheckPassword):
            self._pending_connect = connect
            return authorized
        if not authorized:
            return reject_unauthorized()
        self._connect = connect
        return None

    def _check_credentials(self, connect: GatewayConnect) -> bool | CheckPassword:
        if self._cert_authorized is not None:
            return self._cert_authorized
        return check_credentials(self._expected, connect)

    def _handle_info(self, connect: GatewayConnect, verb: bytes, argument: bytes) -> Outcome | None:
        if verb[:4] in (b"PING", b"PONG"):
            self.output += b"PONG\r\n" if verb[:4] == b"PING" else b""
            return None
        if verb == b"-ERR":
            return _gateway_error(argument)
        if verb != b"INFO":
            return reject(CloseReason.PROTOCOL_VIOLATION, f"expected INFO, got {verb[:16]!r}")
        try:
            info = parse_gateway_info(argument)
        except MalformedLineError as error:
            return reject(CloseReason.PROTOCOL_VIOLATION, f"INFO: {error}")
        name = info.gateway or connect.gateway
        rejection = self._clusters.validate_inbound(info, name=name)
        return (
            fail_with(rejection)
            if rejection is not None
            else Established(name=name, info=info, rest=self._input.received)
        )
