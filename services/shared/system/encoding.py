"""`Accept-Encoding` handling for system requests. Unknown encodings get `identity`."""

from __future__ import annotations

from typing import Final

_HEAD: Final = b"NATS/1.0\r\n"
_ACCEPT: Final = b"accept-encoding"


def encode_response(text: bytes, *, request_headers: bytes) -> dict[str, bytes]:
    """Return the response headers and body, compressed if the request accepts snappy, s2 or gzip."""
    accepted = header_value(request_headers, _ACCEPT).lower()
    if not accepted:
        return {"headers": b"", "body": text}
    if b"snappy" in accepted or b"s2" in accepted:
        from services.shared.engine.native import S2Session

        return {"headers": _block(b"snappy"), "body": S2Session.encode_snappy(text)}
    if b"gzip" in accepted:
        import gzip

        return {"headers": _block(b"gzip"), "body": gzip.compress(text, compresslevel=5)}
    return {"headers": _block(b"identity"), "body": text}


def _block(encoding: bytes) -> bytes:
    return _HEAD + b"Content-Encoding: " + encoding + b"\r\n\r\n"


def header_value(block: bytes, header_name: bytes) -> bytes:
    """Return the value of the header with this lower-case name, or empty bytes."""
    for line in block.split(b"\r\n")[1:]:
        name, _, value = line.partition(b":")
        if name.strip().lower() == header_name:
            return value.strip()
    return b""
