"""The handshake between servers of different clusters, either side, as a machine of bytes (reference: wire protocol 3.4).

```text
outbound:  INFO of the peer -> CONNECT, INFO, PING -> anything but -ERR: joined
inbound:   INFO -> CONNECT of the peer, its INFO -> joined
```

The outbound side takes whatever comes after its PING as the sign that it was accepted.
"""

from __future__ import annotations

from typing import Final, TypeAlias

from msgspec import Struct

from services.shared.member.gateways.gateway_info import (
    GatewayConnect,
    GatewayInfo,
    parse_gateway_connect,
    parse_gateway_info,
)
from services.shared.member.gateways.remote_clusters import RemoteClusters
from services.shared.member.routes.handshake import CheckPassword, Credentials, Failed
from services.shared.member.routes.pool import Rejection
from services.shared.member.routes.route_info import LINE_BYTES_MAX, MalformedLineError
from services.shared.wire import errors
from services.shared.wire.close_reasons import CloseReason

_LINES: Final = (b"RS+", b"RS-", b"A+", b"A-", b"PING", b"PONG", b"INFO", b"+OK")
"""What a peer that accepted us may say."""


class Joined(Struct, frozen=True, kw_only=True):
    """The connection is up. `rest` was received already and belongs to whoever carries it."""

    name: str
    info: GatewayInfo
    rest: bytes


Outcome: TypeAlias = Joined | Failed
Step: TypeAlias = Outcome | CheckPassword | None
"""What came of input: the end of the handshake, a password to be compared with a hash, or nothing yet."""


def _refused(reason: CloseReason, text: str, *, err: str = "") -> Failed:
    return Failed(rejection=Rejection(reason=reason, text=err), text=text)


def _failed(rejection: Rejection) -> Failed:
    return Failed(rejection=rejection, text=rejection.text or rejection.reason.text)


def _unauthorized() -> Failed:
    return _refused(CloseReason.AUTHENTICATION_FAILURE, "authentication error", err=errors.AUTHORIZATION_VIOLATION)


def _gateway_error(argument: bytes) -> Failed:
    """The peer has told why it goes."""
    return _refused(CloseReason.PARSE_ERROR, f"Gateway Error {argument.decode(errors='replace')[:256]}")


class _Input:
    """What came, cut into lines. A line that is too long counts as one with a verb that nobody knows."""

    __slots__ = ("received",)

    def __init__(self) -> None:
        self.received = b""

    def next(self) -> tuple[bytes, bytes] | None:
        """Verb in capitals and argument of the next line, taken out; None when there is no whole one."""
        line, newline, rest = self.received.partition(b"\n")
        if not newline:
            return None
        self.received = rest
        verb, _, argument = line.removesuffix(b"\r").partition(b" ")
        return verb.upper(), argument.strip()

    def too_long(self) -> Failed | None:
        """The end of a peer whose line does not end."""
        if len(self.received) <= LINE_BYTES_MAX:
            return None
        text = errors.MAXIMUM_CONTROL_LINE_EXCEEDED
        return _refused(CloseReason.MAXIMUM_CONTROL_LINE_EXCEEDED, text, err=text)


class OutboundHandshake:
    """We dialled a server of the cluster `name`. `output` is what is to be sent; whoever sends it empties it."""

    __slots__ = ("_clusters", "_credentials", "_info", "_input", "_name", "output")

    def __init__(self, clusters: RemoteClusters, *, name: str, credentials: Credentials) -> None:
        self._clusters = clusters
        self._name = name
        self._credentials = credentials
        self._input = _Input()
        self._info: GatewayInfo | None = None
        self.output = b""

    def receive(self, data: bytes) -> Outcome | None:
        """Takes input; returns the outcome once there is one."""
        self._input.received += data
        while True:
            before = self._input.received
            line = self._input.next()
            if line is None:
                return self._input.too_long()
            outcome = self._hear(*line, before)
            if outcome is not None:
                return outcome

    def _hear(self, verb: bytes, argument: bytes, before: bytes) -> Outcome | None:
        if verb == b"-ERR":
            return _gateway_error(argument)
        if self._info is not None:
            return self._taken_in(self._info, verb, before)
        if verb[:4] == b"PING":
            self.output += b"PONG\r\n"
            return None
        if verb != b"INFO":
            return _refused(CloseReason.PROTOCOL_VIOLATION, f"wanted INFO, got {verb[:16]!r}")
        return self._introduced(argument)

    def _introduced(self, argument: bytes) -> Failed | None:
        try:
            info = parse_gateway_info(argument)
        except MalformedLineError as error:
            return _refused(CloseReason.PROTOCOL_VIOLATION, f"INFO: {error}")
        rejection = self._clusters.judge_dialled(info, wanted=self._name)
        if rejection is not None:
            return _failed(rejection)
        self._info = info
        given = self._credentials
        connect = self._clusters.connect(user=given.user, password=given.password)
        self.output += connect + self._clusters.info() + b"PING\r\n"
        return None

    def _taken_in(self, info: GatewayInfo, verb: bytes, rest: bytes) -> Outcome:
        if not verb.startswith(_LINES):
            return _refused(CloseReason.PROTOCOL_VIOLATION, f"wanted a line of a gateway, got {verb[:16]!r}")
        # Meanwhile another connection may have come up.
        rejection = self._clusters.judge_dialled(info, wanted=self._name)
        return _failed(rejection) if rejection is not None else Joined(name=self._name, info=info, rest=rest)


class InboundHandshake:
    """A server of another cluster dialled us. `output` starts with our INFO.

    `vouched` says whether its certificate lets it in, None where credentials decide.
    """

    __slots__ = ("_clusters", "_connect", "_input", "_unchecked", "_vouched", "_wanted", "output")

    def __init__(self, clusters: RemoteClusters, *, wanted: Credentials, vouched: bool | None = None) -> None:
        self._clusters = clusters
        self._vouched = vouched
        self._wanted = wanted
        self._input = _Input()
        self._connect: GatewayConnect | None = None
        self._unchecked: GatewayConnect | None = None
        self.output = clusters.info()

    def receive(self, data: bytes) -> Step:
        """Takes input; returns the outcome once there is one."""
        self._input.received += data
        return self._go_on()

    def checked(self, known: bool) -> Step:
        """The password was compared with the hash; goes on with what was received."""
        if not known:
            return _unauthorized()
        self._connect = self._unchecked
        return self._go_on()

    def _go_on(self) -> Step:
        while (line := self._input.next()) is not None:
            step = self._authenticate(*line) if self._connect is None else self._introduced(self._connect, *line)
            if step is not None:
                return step
        return self._input.too_long()

    def _authenticate(self, verb: bytes, argument: bytes) -> Failed | CheckPassword | None:
        if verb == b"-ERR":
            return _gateway_error(argument)
        if verb != b"CONNECT":
            return _unauthorized()
        try:
            connect = parse_gateway_connect(argument)
        except MalformedLineError as error:
            return _refused(CloseReason.PROTOCOL_VIOLATION, f"CONNECT: {error}")
        rejection = self._clusters.judge_connect(connect)
        if rejection is not None:
            return _failed(rejection)
        known = self._knows(connect)
        if isinstance(known, CheckPassword):
            self._unchecked = connect
            return known
        if not known:
            return _unauthorized()
        self._connect = connect
        return None

    def _knows(self, connect: GatewayConnect) -> bool | CheckPassword:
        if self._vouched is not None:
            return self._vouched
        if not self._wanted.user:
            return True
        # Imported here: only gateways with credentials need it.
        from services.shared.identity.passwords import is_bcrypt, matches_plain

        user = matches_plain(stored=self._wanted.user, given=connect.user)
        if user and is_bcrypt(self._wanted.password):
            return CheckPassword(hash=self._wanted.password, given=connect.password)
        return matches_plain(stored=self._wanted.password, given=connect.password) and user

    def _introduced(self, connect: GatewayConnect, verb: bytes, argument: bytes) -> Outcome | None:
        if verb[:4] in (b"PING", b"PONG"):
            self.output += b"PONG\r\n" if verb[:4] == b"PING" else b""
            return None
        if verb == b"-ERR":
            return _gateway_error(argument)
        if verb != b"INFO":
            return _refused(CloseReason.PROTOCOL_VIOLATION, f"wanted INFO, got {verb[:16]!r}")
        try:
            info = parse_gateway_info(argument)
        except MalformedLineError as error:
            return _refused(CloseReason.PROTOCOL_VIOLATION, f"INFO: {error}")
        name = info.gateway or connect.gateway
        rejection = self._clusters.judge_accepted(info, name=name)
        return _failed(rejection) if rejection is not None else Joined(name=name, info=info, rest=self._input.received)
