"""Incremental parser for PROXY protocol v1 and v2 headers.

The parser never needs more than the longest v2 header, 16 + 65535 bytes. A missing header is not an error, because load
balancer health checks omit it. Error messages match nats-server.
"""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, NamedTuple

from msgspec import Struct

from natsfleet.shared.wire.quote import quote

LINE_BYTES_MAX: Final = 107
"""Maximum length of a v1 line, including CRLF."""

_START_BYTES: Final = 6
"""Bytes needed to distinguish v1, v2 and the NATS protocol."""
_LINE_START: Final = b"PROXY "
_LINE_END: Final = b"\r\n"
_SIGNATURE: Final = b"\r\n\r\n\x00\r\nQUIT\n"
_FIXED_BYTES: Final = 16
_VERSION_2: Final = 0x20
_LOCAL, _PROXIED = 0, 1
_STREAM: Final = 1
_UNSPECIFIED, _INET, _INET6 = 0x00, 0x10, 0x20
_INVALID: Final = "invalid PROXY protocol header: "
_UNSUPPORTED: Final = "unsupported PROXY protocol feature: "
_DECIMAL: Final = frozenset("0123456789")
_PORT_MAX: Final = 65_535


class SourceAddress(NamedTuple):
    """The address of the proxied client."""

    ip: str
    port: int


class ProxyHeader(Struct, frozen=True, kw_only=True):
    """A parse result. `source` is None if no client address was given; `rest` holds the bytes after the header."""

    source: SourceAddress | None
    rest: bytes


class Incomplete(Struct, frozen=True, kw_only=True):
    """More input is needed. `missing` names the incomplete part for error messages."""

    missing: str


class ProxyHeaderError(Exception):
    """The PROXY header is invalid or unsupported."""


def parse_proxy_header(received: bytes | bytearray) -> ProxyHeader | Incomplete:
    """Parse the first bytes of a connection. Raise ProxyHeaderError for a malformed header."""
    if len(received) < _START_BYTES:
        return Incomplete(missing="protocol version")
    start = bytes(received[:_START_BYTES])
    if start == _LINE_START:
        return _parse_v1(received)
    if start == _SIGNATURE[:_START_BYTES]:
        return _parse_v2(received)
    return ProxyHeader(source=None, rest=bytes(received))


# Version 1: a line of text.


def _parse_v1(received: bytes | bytearray) -> ProxyHeader | Incomplete:
    end = received.find(_LINE_END, 0, LINE_BYTES_MAX)
    if end < 0:
        if len(received) >= LINE_BYTES_MAX:
            raise ProxyHeaderError(f"{_INVALID}v1 line too long")
        return Incomplete(missing="v1 line")
    tokens = [token.decode("latin-1") for token in bytes(received[len(_LINE_START) : end]).split()]
    return ProxyHeader(source=_parse_v1_source(tokens), rest=bytes(received[end + len(_LINE_END) :]))


def _parse_v1_source(tokens: list[str]) -> SourceAddress | None:
    if tokens[:1] == ["UNKNOWN"]:
        return None
    if len(tokens) != 5:
        raise ProxyHeaderError(f"{_INVALID}invalid v1 format")
    family, source_ip, dest_ip, source_port, dest_port = tokens
    port = _parse_port(source_port, "source")
    _parse_port(dest_port, "dest")
    source = _parse_address(source_ip)
    _parse_address(dest_ip)
    match family:
        case "TCP4" if not isinstance(source, IPv4Address):
            raise ProxyHeaderError(f"{_INVALID}TCP4 with IPv6 address")
        case "TCP6" if not isinstance(source, IPv6Address):
            raise ProxyHeaderError(f"{_INVALID}TCP6 with IPv4 address")
        case "TCP4" | "TCP6":
            return SourceAddress(_format_address(source), port)
    raise ProxyHeaderError(f"{_INVALID}invalid protocol {family}")


def _parse_port(text: str, side: str) -> int:
    parsing = f"invalid {side} port: strconv.ParseUint: parsing {quote(text)}"
    if not _DECIMAL.issuperset(text):
        raise ProxyHeaderError(f"{parsing}: invalid syntax")
    port = int(text)  # The line length limit bounds the digit count.
    if port > _PORT_MAX:
        raise ProxyHeaderError(f"{parsing}: value out of range")
    return port


def _parse_address(text: str) -> IPv4Address | IPv6Address:
    try:
        address = ip_address(text)
    except ValueError:
        address = None
    if address is None or getattr(address, "scope_id", None):
        raise ProxyHeaderError(f"{_INVALID}invalid address")
    return address


# Version 2: binary.


def _parse_v2(received: bytes | bytearray) -> ProxyHeader | Incomplete:
    if len(received) < len(_SIGNATURE):
        return Incomplete(missing="v2 signature")
    if received[: len(_SIGNATURE)] != _SIGNATURE:
        raise ProxyHeaderError(f"{_INVALID}invalid signature")
    if len(received) < _FIXED_BYTES:
        return Incomplete(missing="v2 header")
    version, command = received[12] & 0xF0, received[12] & 0x0F
    if version != _VERSION_2:
        raise ProxyHeaderError(f"{_INVALID}invalid version 0x{version:02x}")
    if command not in (_LOCAL, _PROXIED):
        raise ProxyHeaderError(f"unknown PROXY protocol command: 0x{command:02x}")
    family, transport = received[13] & 0xF0, received[13] & 0x0F
    if command == _PROXIED and transport != _STREAM:
        raise ProxyHeaderError(f"{_UNSUPPORTED}only STREAM protocol supported")
    if command == _PROXIED and family not in (_UNSPECIFIED, _INET, _INET6):
        raise ProxyHeaderError(f"{_UNSUPPORTED}unsupported address family 0x{family:02x}")
    end = _FIXED_BYTES + int.from_bytes(received[14:16])
    if len(received) < end:
        return Incomplete(missing="v2 address data")
    block = bytes(received[_FIXED_BYTES:end])
    source = None if command == _LOCAL else _parse_v2_source(block, family=family)
    return ProxyHeader(source=source, rest=bytes(received[end:]))


def _parse_v2_source(block: bytes, *, family: int) -> SourceAddress | None:
    """Parse the address block: source and destination address, then both ports. Trailing TLVs are ignored."""
    if family == _UNSPECIFIED:
        return None
    name, size = ("IPv4", 4) if family == _INET else ("IPv6", 16)
    if len(block) < 2 * size + 4:
        raise ProxyHeaderError(f"{name} address data too short: {len(block)} bytes")
    return SourceAddress(_format_address(ip_address(block[:size])), int.from_bytes(block[2 * size : 2 * size + 2]))


def _format_address(address: IPv4Address | IPv6Address) -> str:
    """Format an address, converting IPv4-mapped IPv6 to IPv4."""
    mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
    return str(mapped or address)
