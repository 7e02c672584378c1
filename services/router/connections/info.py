"""Encode INFO lines for clients.

Fields shared by a listener's connections are encoded once, and per-connection fields are spliced in. Field order and
omission match nats-server so that recorded transcripts can be compared.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

NONCE_ENTROPY_BYTES: Final = 11
CLIENT_PROTOCOL: Final = 1
_SUFFIX: Final = b"} \r\n"
_UNSAFE: Final = {"<": "\\u003c", ">": "\\u003e", "&": "\\u0026", "\u2028": "\\u2028", "\u2029": "\\u2029"}
_UNSAFE_TABLE: Final = str.maketrans(_UNSAFE)


def encode_nonce(entropy: bytes) -> bytes:
    """Encode 11 random bytes as a 15-character nonce. Clients sign the encoded form."""
    if len(entropy) != NONCE_ENTROPY_BYTES:
        raise ValueError(f"a nonce requires {NONCE_ENTROPY_BYTES} bytes, found {len(entropy)}")
    return base64.urlsafe_b64encode(entropy).rstrip(b"=")


class ServerInfo(Struct, frozen=True, kw_only=True):
    """The INFO fields shared by all connections of a listener.

    `auth_advertised` is `auth_required` in the initial INFO; it differs from later INFOs if a no_auth_user is set.
    Empty strings and tuples are omitted.
    """

    server_id: str
    server_name: str
    version: str
    go: str
    host: str
    port: int
    max_payload_bytes: int
    xkey: str
    git_commit: str = ""
    headers: bool = True
    auth_advertised: bool = False
    auth_required: bool = False
    tls_required: bool = False
    tls_verify: bool = False
    tls_available: bool = False
    jetstream: bool = False
    cluster: str = ""
    domain: str = ""
    connect_urls: tuple[str, ...] = ()
    api_level: int = 0


class InfoTemplate:
    """A listener's pre-encoded INFO, rebuilt whenever the `ServerInfo` changes."""

    __slots__ = (
        "_after_nonce",
        "_after_payload",
        "_first_head",
        "_inside_tls_head",
        "_last",
        "_later_head",
        "cluster",
        "connect_urls",
    )

    def __init__(self, server: ServerInfo) -> None:
        self.cluster = server.cluster
        self.connect_urls = server.connect_urls
        later_head = _head(server, auth_required=server.auth_required)
        payload_max = b"%d" % server.max_payload_bytes
        self._first_head = _head(server, auth_required=server.auth_advertised) + payload_max
        # With optional TLS, a TLS-first client sees `tls_required` in its initial INFO but not in later ones.
        inside = replace(server, tls_required=server.tls_required or server.tls_available)
        self._inside_tls_head = _head(inside, auth_required=server.auth_advertised) + payload_max
        self._later_head = later_head
        self._after_payload = _bool_field("jetstream", server.jetstream) + b',"client_id":'
        urls = _array_field("connect_urls", server.connect_urls)
        self._after_nonce = _string_field("cluster", server.cluster) + _string_field("domain", server.domain) + urls
        level = b',"api_lvl":%d' % server.api_level if server.api_level else b""
        self._last = level + _string_field("xkey", server.xkey) + _SUFFIX

    def initial(self, *, client_id: int, client_ip: str, nonce: bytes = b"", inside_tls: bool = False) -> bytes:
        """Encode the initial INFO. Set `inside_tls` if the TLS handshake came first.

        An empty `client_ip` or `nonce` is omitted.
        """
        return b"".join(
            (
                self._inside_tls_head if inside_tls else self._first_head,
                self._after_payload,
                _connection_fields(client_id=client_id, client_ip=client_ip, nonce=nonce),
                self._after_nonce,
                self._last,
            )
        )

    def initial_parts(self) -> tuple[bytes, bytes]:
        """Return the parts of the initial INFO before and after the per-connection fields."""
        return self._first_head + self._after_payload, self._after_nonce + self._last

    def connect_info(
        self, *, client_id: int, client_ip: str, max_payload_bytes: int, account: str, is_system: bool
    ) -> bytes:
        """Encode the INFO sent after the first PONG, which names the connection's account."""
        head, tail = self.connect_info_parts(max_payload_bytes=max_payload_bytes, account=account, is_system=is_system)
        return head + _connection_fields(client_id=client_id, client_ip=client_ip, nonce=b"") + tail

    def connect_info_parts(self, *, max_payload_bytes: int, account: str, is_system: bool) -> tuple[bytes, bytes]:
        """Return the parts of `connect_info` before the client ID and after the client IP."""
        bound = b',"connect_info":true,"remote_account":' + encode_string(account)
        system = b',"acc_is_sys":true' if is_system else b""
        return self._update_parts(max_payload_bytes, extra=bound + system)

    def update(self, *, client_id: int, client_ip: str, max_payload_bytes: int, lame_duck: bool = False) -> bytes:
        """Encode an asynchronous INFO announcing new `connect_urls` or lame duck mode."""
        head, tail = self._update_parts(max_payload_bytes, extra=b',"ldm":true' if lame_duck else b"")
        return head + _connection_fields(client_id=client_id, client_ip=client_ip, nonce=b"") + tail

    def _update_parts(self, max_payload_bytes: int, *, extra: bytes) -> tuple[bytes, bytes]:
        head = self._later_head + b"%d" % max_payload_bytes + self._after_payload
        return head, self._after_nonce + extra + self._last


def encode_string(text: str) -> bytes:
    """Encode a JSON string as Go does, escaping `<`, `>`, `&`, U+2028 and U+2029."""
    return _encode_string(text).translate(_UNSAFE_TABLE).encode("utf-8", "replace")


_encode_string: Final[Callable[[str], str]] = json.JSONEncoder(ensure_ascii=False).encode


def _connection_fields(*, client_id: int, client_ip: str, nonce: bytes) -> bytes:
    ip = b',"client_ip":"%b"' % client_ip.encode() if client_ip else b""
    nonce_field = b',"nonce":"%b"' % nonce if nonce else b""
    return b"%d%b%b" % (client_id, ip, nonce_field)


def _head(server: ServerInfo, *, auth_required: bool) -> bytes:
    return b"".join(
        (
            b'INFO {"server_id":' + encode_string(server.server_id),
            b',"server_name":' + encode_string(server.server_name),
            b',"version":' + encode_string(server.version),
            b',"proto":%d' % CLIENT_PROTOCOL,
            _string_field("git_commit", server.git_commit),
            b',"go":' + encode_string(server.go),
            b',"host":' + encode_string(server.host),
            b',"port":%d' % server.port,
            b',"headers":true' if server.headers else b',"headers":false',
            _bool_field("auth_required", auth_required),
            _bool_field("tls_required", server.tls_required),
            _bool_field("tls_verify", server.tls_verify),
            _bool_field("tls_available", server.tls_available),
            b',"max_payload":',
        )
    )


def _bool_field(name: str, value: bool) -> bytes:
    return f',"{name}":true'.encode() if value else b""


def _string_field(name: str, value: str) -> bytes:
    return f',"{name}":'.encode() + encode_string(value) if value else b""


def _array_field(name: str, values: tuple[str, ...]) -> bytes:
    return f',"{name}":['.encode() + b",".join(map(encode_string, values)) + b"]" if values else b""
