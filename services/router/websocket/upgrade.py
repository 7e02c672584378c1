"""Sans-IO server side of the WebSocket upgrade.

An `UpgradeMachine` handles one request and produces `UpgradeAccepted` or `UpgradeRejected`. The caller sends the
response, closes a rejected connection and enforces the timeout. Checks run in nats-server's order, so a request with
several errors gets the same response.
"""

from __future__ import annotations

import base64
import hashlib
import ipaddress
import re
from enum import Enum
from typing import Final

from msgspec import Struct

from natsfleet.router.websocket.cookies import NO_CREDENTIALS, CookieCredentials, cookie_credentials
from natsfleet.router.websocket.request import RequestError, RequestHead, RequestReader
from natsfleet.shared.config.options.listeners import WebsocketOptions
from natsfleet.shared.wire.origins import OriginPolicy, origin_policy

_ACCEPT_SUFFIX: Final = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
_KEY_BYTES: Final = 16
_DEFLATE_RESPONSE: Final = "permessage-deflate; server_no_context_takeover; client_no_context_takeover"
_DEFLATE_PARAMETERS: Final = frozenset({"server_no_context_takeover", "client_no_context_takeover"})
_INVALID_PERCENT_ESCAPE: Final = re.compile(r"%(?![0-9A-Fa-f]{2})")
_HOST: Final = re.compile(r"[A-Za-z0-9!$%&'()*+,\-.:;=\[\]_~]*")
_PHRASES: Final = {
    400: "Bad Request",
    403: "Forbidden",
    404: "Not Found",
    405: "Method Not Allowed",
    413: "Content Too Large",
    414: "URI Too Long",
    431: "Request Header Fields Too Large",
    501: "Not Implemented",
    505: "HTTP Version Not Supported",
}


class UpgradeKind(Enum):
    """The protocol selected by the request path."""

    CLIENT = "client"
    LEAFNODE = "leafnode"
    MQTT = "mqtt"


_SUFFIXES: Final = {UpgradeKind.LEAFNODE: "/leafnode", UpgradeKind.MQTT: "/mqtt"}


class UpgradeRules(Struct, frozen=True, kw_only=True):
    """A listener's upgrade settings, built once by `upgrade_rules`."""

    options: WebsocketOptions
    origins: OriginPolicy
    tls: bool
    kinds: frozenset[UpgradeKind]


class NeedMore(Struct, frozen=True, kw_only=True):
    """The request is not complete."""


class UpgradeRejected(Struct, frozen=True, kw_only=True):
    """The upgrade failed: send `response`, which may be empty, log `reason` and close."""

    response: bytes
    reason: str


class UpgradeAccepted(Struct, frozen=True, kw_only=True):
    """The upgrade succeeded: send `response`, then switch to WebSocket frames.

    `compress` enables permessage-deflate without context takeover. `no_masking` means the peer sends unmasked frames.
    `browser` limits the outgoing frame size. `fragment_compressed` is false for Safari, which needs each compressed
    message in a single frame. `client_ip` is the X-Forwarded-For address, if any.
    """

    response: bytes
    kind: UpgradeKind
    compress: bool = False
    no_masking: bool = False
    browser: bool = False
    fragment_compressed: bool = True
    client_ip: str = ""
    cookies: CookieCredentials = NO_CREDENTIALS


def upgrade_rules(options: WebsocketOptions, *, tls: bool, leafnodes: bool = False, mqtt: bool = False) -> UpgradeRules:
    """Build a listener's upgrade settings. `leafnodes` and `mqtt` enable those paths.

    Raise ValueError for an invalid allowed origin.
    """
    kinds = {UpgradeKind.CLIENT}
    if leafnodes:
        kinds.add(UpgradeKind.LEAFNODE)
    if mqtt:
        kinds.add(UpgradeKind.MQTT)
    origins = origin_policy(same_origin=options.same_origin, allowed_origins=options.allowed_origins)
    return UpgradeRules(options=options, origins=origins, tls=tls, kinds=frozenset(kinds))


class UpgradeMachine:
    """Upgrades one connection. Call `receive` until it returns something other than `NeedMore`."""

    __slots__ = ("_reader", "_rules")

    def __init__(self, rules: UpgradeRules) -> None:
        self._rules = rules
        self._reader = RequestReader()

    def receive(self, data: bytes) -> NeedMore | UpgradeRejected | UpgradeAccepted:
        """Process more request bytes."""
        try:
            head = self._reader.receive(data)
            return NeedMore() if head is None else _handle_request(self._rules, head)
        except RequestError as error:
            return _reject_malformed(error)


def _handle_request(rules: UpgradeRules, head: RequestHead) -> UpgradeRejected | UpgradeAccepted:
    """Accept or reject a complete request. Raise RequestError for a malformed target or host."""
    target = _parse_target(head)
    violation = _validate(rules, head, target)
    if violation is not None:
        status, reason = violation
        return _reject(status, reason, with_body=head.method != "HEAD")
    if head.data_follows:
        # A WebSocket client must wait for the response, so close without sending one.
        return UpgradeRejected(response=b"", reason="client sent data before handshake is complete")
    return _accept(rules, head, target)


class _Target(Struct, frozen=True, kw_only=True):
    """A request's host and the protocol selected by its path."""

    host: str
    kind: UpgradeKind


def _parse_target(head: RequestHead) -> _Target:
    host, path = head.first("host"), head.target.partition("?")[0]
    if path.startswith(("http://", "https://")):
        # An absolute-form target overrides the Host header (RFC 9112, section 3.2.2).
        host, slash, path = path.partition("://")[2].partition("/")
        path = slash + path
    elif head.method == "GET" and not path.startswith("/"):
        raise RequestError(400, f"target {head.target!r}, expected a path")
    if _INVALID_PERCENT_ESCAPE.search(path):
        raise RequestError(400, f"target {head.target!r} has invalid percent-encoding")
    if _HOST.fullmatch(host) is None:
        raise RequestError(400, f"malformed Host {host!r}")
    for kind, suffix in _SUFFIXES.items():
        if path.endswith(suffix):
            return _Target(host=host, kind=kind)
    return _Target(host=host, kind=UpgradeKind.CLIENT)


def _validate(rules: UpgradeRules, head: RequestHead, target: _Target) -> tuple[int, str] | None:
    """Return the status and reason for the first failed check, if any (RFC 6455, section 4.2.1)."""
    if target.kind not in rules.kinds:
        return 404, f"{target.kind.value} websocket endpoint not enabled"
    if head.method != "GET":
        return 405, "request method must be GET"
    if not target.host:
        return 400, "'Host' missing in request"
    if not head.has_token("upgrade", "websocket"):
        return 400, "invalid value for header 'Upgrade'"
    if not head.has_token("connection", "upgrade"):
        return 400, "invalid value for header 'Connection'"
    key = head.first("sec-websocket-key")
    if not key:
        return 400, "key missing"
    if not _is_key(key):
        return 400, "invalid websocket key"
    if not head.has_token("sec-websocket-version", "13"):
        return 400, "invalid version"
    origin = head.first("origin") or head.first("sec-websocket-origin")
    violation = rules.origins.check(origin, host_header=target.host, tls=rules.tls)
    if violation is not None:
        return 403, f"origin not allowed: {violation}"
    return None


def _accept(rules: UpgradeRules, head: RequestHead, target: _Target) -> UpgradeAccepted:
    options = rules.options
    agent = head.first("user-agent")
    compress = options.compression and any(map(_is_deflate_offer, head.elements("sec-websocket-extensions")))
    no_masking = head.first("nats-no-masking") == "true"
    fields = {
        "Upgrade": "websocket",
        "Connection": "Upgrade",
        "Sec-WebSocket-Accept": accept_value(head.first("sec-websocket-key")),
    }
    if compress:
        fields["Sec-WebSocket-Extensions"] = _DEFLATE_RESPONSE
    if no_masking:
        fields["Nats-No-Masking"] = "true"
    if target.kind is UpgradeKind.MQTT:
        offered = head.elements("sec-websocket-protocol")
        fields["Sec-Websocket-Protocol"] = "mqttv3.1" if "mqttv3.1" in offered and "mqtt" not in offered else "mqtt"
    return UpgradeAccepted(
        response=_encode_response("101 Switching Protocols", [*fields.items(), *options.headers.items()], b""),
        kind=target.kind,
        compress=compress,
        no_masking=no_masking,
        browser=agent.startswith("Mozilla/"),
        fragment_compressed=not ("Version/" in agent and "Safari/" in agent),
        client_ip=_forwarded_ip(head),
        cookies=cookie_credentials(options, head.values("cookie")),
    )


def accept_value(key: str) -> str:
    """Compute Sec-WebSocket-Accept (RFC 6455, section 4.2.2)."""
    digest = hashlib.sha1(key.encode("latin-1") + _ACCEPT_SUFFIX, usedforsecurity=False).digest()
    return base64.b64encode(digest).decode("ascii")


def _is_key(key: str) -> bool:
    try:
        return len(base64.b64decode(key, validate=True)) == _KEY_BYTES
    except ValueError:
        return False


def _is_deflate_offer(offer: str) -> bool:
    """Return whether this is a permessage-deflate offer compatible with our fixed response.

    Offers with `server_max_window_bits` are declined, because accepting requires honoring it (RFC 7692, section 7.1).
    """
    name, *parameters = (part.strip().lower() for part in offer.split(";"))
    return name == "permessage-deflate" and all(
        parameter in _DEFLATE_PARAMETERS or parameter.partition("=")[0].rstrip() == "client_max_window_bits"
        for parameter in parameters
    )


def _forwarded_ip(head: RequestHead) -> str:
    """Return the first X-Forwarded-For entry if it is an IP address, or an empty string."""
    candidate = head.first("x-forwarded-for").partition(",")[0].strip()
    try:
        return str(ipaddress.ip_address(candidate))
    except ValueError:
        return ""


def _reject(status: int, reason: str, *, with_body: bool) -> UpgradeRejected:
    body = f"{_PHRASES[status]}\n".encode("ascii")
    fields = [
        ("Content-Type", "text/plain; charset=utf-8"),
        ("Sec-Websocket-Version", "13"),
        ("X-Content-Type-Options", "nosniff"),
        ("Content-Length", str(len(body))),
        ("Connection", "close"),
    ]
    response = _encode_response(f"{status} {_PHRASES[status]}", fields, body if with_body else b"")
    return UpgradeRejected(response=response, reason=reason)


def _reject_malformed(error: RequestError) -> UpgradeRejected:
    """Build the response to a malformed HTTP request."""
    line = f"{error.status} {_PHRASES.get(error.status, 'Bad Request')}"
    fields = [("Content-Type", "text/plain; charset=utf-8"), ("Connection", "close")]
    return UpgradeRejected(
        response=_encode_response(line, fields, line.encode("ascii")), reason=f"invalid HTTP request: {error}"
    )


def _encode_response(status_line: str, fields: list[tuple[str, str]], body: bytes) -> bytes:
    head = "".join([f"HTTP/1.1 {status_line}\r\n", *(f"{name}: {value}\r\n" for name, value in fields), "\r\n"])
    return head.encode("latin-1") + body
