"""Sans-IO state machines for the route handshake.

Outbound: wait for INFO, which identifies the peer, then send CONNECT, INFO and PING. Any valid reply other than -ERR
means the route was accepted.

Inbound: send INFO, then receive CONNECT and INFO.

If the first INFO exchange enables compression, both sides send INFO again, compressed, before the PING. Only the second
INFO registers the route.

A Raft connection begins like a route, but its INFO has `requests_raft`, and the accepting side ends the handshake with +OK.
"""

from __future__ import annotations

from abc import abstractmethod
from typing import Final, Generic, TypeAlias, TypeVar

from msgspec import Struct

from natsfleet.shared.cluster.compression import OFF, UnknownCompressionError, negotiate_mode, reported_mode
from natsfleet.shared.cluster.links.handshake import (
    CheckPassword,
    Credentials,
    Handshake,
    ServerConnect,
    StartCompression,
    check_credentials,
)
from natsfleet.shared.cluster.routes.mesh import Mesh
from natsfleet.shared.cluster.routes.pool import Rejection, RouteKey
from natsfleet.shared.cluster.routes.protocol import (
    LineBuffer,
    MalformedLineError,
    RouteConnect,
    RouteInfo,
    parse_connect,
    parse_info,
    render,
)
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason

_ROUTE_OPS: Final = frozenset(
    (b"RS+", b"RS-", b"RMSG", b"HMSG", b"LS+", b"LS-", b"LMSG", b"PING", b"PONG", b"INFO", b"+OK")
)


_Connect = TypeVar("_Connect", bound=ServerConnect)
_Established = TypeVar("_Established")


class Established(Struct, frozen=True, kw_only=True):
    """A completed handshake. `rest` holds bytes read past it, which must be passed to the transport.

    `compression` is the negotiated mode. `connect` is the peer's CONNECT, or None on an outbound route.
    """

    info: RouteInfo
    key: RouteKey
    headers: bool
    rest: bytes
    compression: str = OFF
    connect: RouteConnect | None = None


class RaftAgreed(Struct, frozen=True, kw_only=True):
    """The completed handshake of a Raft connection. `rest` holds bytes read past it."""

    server_id: str
    rest: bytes


class Failed(Struct, frozen=True, kw_only=True):
    """A failed handshake. The caller logs `text` and closes the connection."""

    rejection: Rejection
    text: str


AUTH_TIMEOUT: Final = Failed(
    rejection=Rejection(reason=CloseReason.AUTHENTICATION_TIMEOUT, text=errors.AUTHENTICATION_TIMEOUT),
    text="authentication timeout",
)


def duplicate_route(info: RouteInfo) -> Failed:
    """Build the failure for a server that is already connected."""
    reason = CloseReason.DUPLICATE_ROUTE
    return Failed(rejection=Rejection(reason=reason, duplicate_of=info.server_id), text=reason.text)


Outcome: TypeAlias = Established | Failed
Step: TypeAlias = Outcome | StartCompression | CheckPassword | None
"""The result of processing input: an outcome, an action for the caller, or None if more input is needed."""


def reject(reason: CloseReason, text: str, *, err: str = "") -> Failed:
    return Failed(rejection=Rejection(reason=reason, text=err), text=text)


def fail_with(rejection: Rejection) -> Failed:
    return Failed(rejection=rejection, text=rejection.text or rejection.reason.text)


def reject_unauthorized() -> Failed:
    return reject(CloseReason.AUTHENTICATION_FAILURE, "authentication error", err=errors.AUTHORIZATION_VIOLATION)


def peer_error(kind: str, argument: bytes) -> Failed:
    """Convert the peer's -ERR to a failure."""
    return reject(CloseReason.PARSE_ERROR, f"{kind} Error {argument.decode(errors='replace')[:256]}")


def check_line_length(lines: LineBuffer) -> Failed | None:
    if not lines.is_too_long:
        return None
    text = errors.MAXIMUM_CONTROL_LINE_EXCEEDED
    return reject(CloseReason.MAXIMUM_CONTROL_LINE_EXCEEDED, text, err=text)


class OutboundHandshake(Handshake[Outcome]):
    """The dialing side of a handshake. The caller sends and clears `output`, and must call `release` at the end.

    `expected` is the server ID and route key to connect, or None for the first route to a server.
    """

    __slots__ = (
        "_compression",
        "_credentials",
        "_expected",
        "_gossip_mode",
        "_key",
        "_lines",
        "_mesh",
        "_next_mode",
        "info",
    )

    def __init__(
        self, mesh: Mesh, *, credentials: Credentials, gossip_mode: int, expected: tuple[str, RouteKey] | None = None
    ) -> None:
        self._mesh = mesh
        self._expected = expected
        self._key: RouteKey | None = None
        self._credentials = credentials
        self._gossip_mode = gossip_mode
        self._lines = LineBuffer()
        self.info: RouteInfo | None = None
        """The peer's INFO, once it has been validated."""
        self._compression: str | None = None
        self._next_mode = ""
        """The S2 mode that starts with the peer's next byte, unless the peer rejects the CONNECT."""
        self.output = b""

    def release(self) -> None:
        """Release the route key claimed by this handshake."""
        if self.info is not None and self._key is not None:
            self._mesh.release(self.info.server_id, self._key)

    def receive(self, data: bytes) -> Step:
        """Process input and return the next step."""
        lines = self._lines
        lines.received += data
        while True:
            if self._next_mode and lines.received and not lines.received.startswith(b"-"):
                mode, self._next_mode = self._next_mode, ""
                return StartCompression(mode=mode, received=lines.take())
            before = lines.received
            line = lines.next()
            if line is None:
                break
            verb, argument = line
            if verb == b"-ERR":
                return peer_error("Route", argument)
            if self.info is not None:
                return self._handle_accepted(verb, before)
            if verb != b"INFO":
                return reject(CloseReason.PROTOCOL_VIOLATION, f"expected INFO, got {verb[:16]!r}")
            step = self._handle_info(argument)
            if step is not None:
                return step
        if self.info is not None and lines.received and not lines.received.startswith((b"-", b"I", b"i")):
            # A partial line that is neither -ERR nor INFO must be route traffic.
            return self._finish(lines.received)
        return check_line_length(lines)

    def _handle_info(self, argument: bytes) -> Failed | None:
        try:
            info = parse_info(argument)
        except MalformedLineError as error:
            return reject(CloseReason.PROTOCOL_VIOLATION, f"INFO: {error}")
        rejection = self._mesh.validate_peer(info, solicited=True)
        if rejection is None:
            rejection = self._mesh.negotiate_cluster_name(info.cluster, dynamic=info.cluster_dynamic, solicited=True)
        if rejection is not None:
            return fail_with(rejection)
        if self._expected is not None and info.server_id != self._expected[0]:
            return reject(CloseReason.DUPLICATE_ROUTE, f"remote server ID changed to {info.server_id[:64]}")
        if self._compression is not None:
            # This is the second INFO, sent compressed.
            return self._send_info(info, self._compression)
        try:
            mode = negotiate_mode(self._mesh.compression, info.compression)
        except UnknownCompressionError as error:
            return _unknown_compression(error)
        self._compression = reported_mode(mode, local=self._mesh.compression, remote=info.compression)
        credentials = self._credentials
        connect = self._mesh.encode_connect(user=credentials.user, password=credentials.password)
        if not mode:
            return self._send_info(info, self._compression, connect=connect)
        self.output += connect + self._mesh.info_line(gossip_mode=self._gossip_mode, compression=mode)
        self._next_mode = mode
        return None

    def _send_info(self, info: RouteInfo, compression: str, *, connect: bytes = b"") -> Failed | None:
        key = self._mesh.claim(info, requested=self._expected[1] if self._expected is not None else None)
        if isinstance(key, Rejection):
            return Failed(rejection=key, text=key.reason.text)
        self.info, self._key = info, key
        info_line = self._mesh.info_line(gossip_mode=self._gossip_mode, compression=compression, key=key)
        self.output += connect + info_line + b"PING\r\n"
        return None

    def _handle_accepted(self, verb: bytes, rest: bytes) -> Outcome:
        if verb[:4] not in _ROUTE_OPS and verb not in _ROUTE_OPS:
            return reject(CloseReason.PROTOCOL_VIOLATION, f"expected a route protocol operation, got {verb[:16]!r}")
        return self._finish(rest)

    def _finish(self, rest: bytes) -> Outcome:
        assert self.info is not None and self._key is not None, "the peer's INFO must have been received"
        # The peer may have connected to this server in the meantime.
        rejection = self._mesh.check_duplicate(self.info, self._key)
        if rejection is not None:
            return Failed(rejection=rejection, text=rejection.reason.text)
        return Established(
            info=self.info,
            key=self._key,
            headers=self.info.headers,
            rest=rest,
            compression=self._compression or OFF,
        )


class OutboundRaftHandshake(Handshake[RaftAgreed | Failed]):
    """Asks the server with this ID for a Raft connection."""

    __slots__ = ("_has_asked", "_lines", "_request", "_server_id")

    def __init__(self, mesh: Mesh, server_id: str, credentials: Credentials) -> None:
        self._server_id = server_id
        self._request = mesh.encode_connect(user=credentials.user, password=credentials.password)
        self._request += render("INFO", {"server_id": mesh.server_id, "requests_raft": True})
        self._lines = LineBuffer()
        self._has_asked = False
        self.output = b""

    def receive(self, data: bytes) -> RaftAgreed | Failed | None:
        """Process input and return the outcome, or None if more input is needed."""
        self._lines.received += data
        while (line := self._lines.next()) is not None:
            verb, argument = line
            if verb == b"-ERR":
                return peer_error("Route", argument)
            if verb == b"+OK" and self._has_asked:
                return RaftAgreed(server_id=self._server_id, rest=self._lines.take())
            if verb != b"INFO" or self._has_asked:
                return reject(CloseReason.PROTOCOL_VIOLATION, f"unexpected operation {verb[:16]!r}")
            try:
                server_id = parse_info(argument).server_id
            except MalformedLineError as error:
                return reject(CloseReason.PROTOCOL_VIOLATION, f"INFO: {error}")
            if server_id != self._server_id:
                return reject(CloseReason.DUPLICATE_ROUTE, f"remote server ID changed to {server_id[:64]}")
            self.output, self._has_asked = self._request, True
        return check_line_length(self._lines)


class AcceptingHandshake(Handshake[_Established | Failed], Generic[_Connect, _Established]):
    """The accepting side of a route or gateway handshake. `output` initially holds this server's INFO.

    `cert_authorized` is the result of certificate authentication, or None to check credentials instead.
    """

    __slots__ = ("_cert_authorized", "_connect", "_expected", "_kind", "_lines", "_pending_connect")

    def __init__(self, kind: str, info_line: bytes, *, expected: Credentials, cert_authorized: bool | None) -> None:
        self._kind = kind
        self._expected = expected
        self._cert_authorized = cert_authorized
        self._lines = LineBuffer()
        self._connect: _Connect | None = None
        self._pending_connect: _Connect | None = None
        self.output = info_line

    def receive(self, data: bytes) -> _Established | Failed | StartCompression | CheckPassword | None:
        """Process input and return the next step."""
        self._lines.received += data
        while (line := self._lines.next()) is not None:
            verb, argument = line
            try:
                step = self._handle_line(verb, argument)
            except MalformedLineError as error:
                return reject(CloseReason.PROTOCOL_VIOLATION, f"{verb.decode()}: {error}")
            if step is not None:
                return step
        return check_line_length(self._lines)

    def on_password_checked(self, matches: bool) -> _Established | Failed | StartCompression | CheckPassword | None:
        """Resume the handshake with the result of a bcrypt check."""
        connect, self._pending_connect = self._pending_connect, None
        assert connect is not None, "no password check is pending"
        return (self._accept_connect(connect) if matches else reject_unauthorized()) or self.receive(b"")

    def _handle_line(
        self, verb: bytes, argument: bytes
    ) -> _Established | Failed | StartCompression | CheckPassword | None:
        if self._connect is None:
            return self._authenticate(verb, argument)
        if verb[:4] in (b"PING", b"PONG"):
            self.output += b"PONG\r\n" if verb[:4] == b"PING" else b""
            return None
        if verb == b"-ERR":
            return peer_error(self._kind, argument)
        if verb != b"INFO":
            return reject(CloseReason.PROTOCOL_VIOLATION, f"expected INFO, got {verb[:16]!r}")
        return self._handle_info(self._connect, argument)

    def _check_credentials(self, connect: _Connect) -> Failed | CheckPassword | None:
        authorized = (
            self._cert_authorized if self._cert_authorized is not None else check_credentials(self._expected, connect)
        )
        if isinstance(authorized, CheckPassword):
            self._pending_connect = connect
            return authorized
        return self._accept_connect(connect) if authorized else reject_unauthorized()

    def _accept_connect(self, connect: _Connect) -> Failed | None:
        self._connect = connect
        return None

    @abstractmethod
    def _authenticate(self, verb: bytes, argument: bytes) -> Failed | CheckPassword | None:
        """Pass a valid CONNECT to `_check_credentials`. May raise MalformedLineError."""

    @abstractmethod
    def _handle_info(self, connect: _Connect, argument: bytes) -> _Established | Failed | StartCompression:
        """Handle the INFO of an authenticated peer. May raise MalformedLineError."""


class InboundHandshake(AcceptingHandshake[RouteConnect, Established | RaftAgreed]):
    """The accepting side of a route handshake."""

    __slots__ = ("_compression", "_mesh")

    def __init__(self, mesh: Mesh, *, expected: Credentials, cert_authorized: bool | None = None) -> None:
        super().__init__("Route", mesh.info_line(), expected=expected, cert_authorized=cert_authorized)
        self._mesh = mesh
        self._compression = ""

    def _authenticate(self, verb: bytes, argument: bytes) -> Failed | CheckPassword | None:
        if verb != b"CONNECT":
            return reject_unauthorized()
        connect = parse_connect(argument)
        if connect.lang:
            text = "attempted to connect to route port"
            return reject(CloseReason.INCORRECT_PORT, text, err=text)
        if connect.gateway:
            text = f'Rejecting connection from gateway "{connect.gateway}" on the Route port'
            return reject(CloseReason.WRONG_GATEWAY, text, err=text)
        return self._check_credentials(connect)

    def _accept_connect(self, connect: RouteConnect) -> Failed | None:
        rejection = self._mesh.negotiate_cluster_name(connect.cluster, dynamic=connect.cluster_dynamic, solicited=False)
        if rejection is not None:
            return Failed(rejection=rejection, text=rejection.text)
        return super()._accept_connect(connect)

    def _handle_info(self, connect: RouteConnect, argument: bytes) -> Outcome | RaftAgreed | StartCompression:
        info = parse_info(argument)
        if info.requests_raft:
            return RaftAgreed(server_id=info.server_id, rest=self._lines.take())
        if not self._compression:
            try:
                mode = negotiate_mode(self._mesh.compression, info.compression)
            except UnknownCompressionError as error:
                return _unknown_compression(error)
            self._compression = reported_mode(mode, local=self._mesh.compression, remote=info.compression)
            if mode:
                return StartCompression(
                    mode=mode, received=self._lines.take(), info_line=self._mesh.info_line(compression=mode)
                )
        rejection = self._mesh.validate_peer(info, solicited=False)
        if rejection is None and info.cluster:
            rejection = self._mesh.negotiate_cluster_name(info.cluster, dynamic=info.cluster_dynamic, solicited=False)
        if rejection is not None:
            return fail_with(rejection)
        key = self._mesh.requested_key(info)
        return Established(
            info=info,
            key=key,
            headers=info.headers and connect.headers,
            rest=self._lines.received,
            compression=self._compression,
            connect=connect,
        )


def _unknown_compression(error: UnknownCompressionError) -> Failed:
    text = f"unsupported route compression mode {error}"
    return reject(CloseReason.PROTOCOL_VIOLATION, text, err=text)
