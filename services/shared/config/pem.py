"""Certificates and keys in PEM files, as editors and shells save them. Does no I/O.

A byte order mark, UTF-16, any line ends, indentation, trailing spaces and text around the blocks are all accepted.
"""

from __future__ import annotations

import re
from binascii import Error, a2b_base64, b2a_base64
from typing import Final

from msgspec import Struct

from natsfleet.shared.wire.text_files import TextEncodingError, decode_text

CERTIFICATE: Final = "CERTIFICATE"

_BEGIN: Final = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----")
_LINE_BYTES: Final = 48
_DER_START: Final = (b"\x30\x81", b"\x30\x82")
"""The start of a DER sequence of 128 bytes or more, which is not UTF-8."""


class PemError(ValueError):
    """A file holds no usable certificate or key. The message matches Go's where Go has one."""


class PemBlock(Struct, frozen=True, kw_only=True):
    """One block. `kind` is its label, such as `CERTIFICATE`."""

    kind: str
    der: bytes
    is_encrypted: bool = False

    def encode(self) -> bytes:
        """Return the block in the strict form that every library reads."""
        lines = (b2a_base64(self.der[start : start + _LINE_BYTES]) for start in range(0, len(self.der), _LINE_BYTES))
        return f"-----BEGIN {self.kind}-----\n".encode() + b"".join(lines) + f"-----END {self.kind}-----\n".encode()


def parse_pem(raw: bytes) -> list[PemBlock]:
    """Return the blocks. Like Go, skip those with invalid base64. Raise PemError if the file is not text."""
    if raw.startswith(_DER_START):
        raise PemError("the file is binary (DER or PKCS #12); convert it to PEM")
    try:
        text = decode_text(raw, keep_invalid_bytes=True)
    except TextEncodingError as error:
        raise PemError(str(error)) from None
    blocks: list[PemBlock] = []
    # The text before the first block, then each block's label and the text up to the next one.
    parts = _BEGIN.split(text)
    for kind, rest in zip(parts[1::2], parts[2::2], strict=True):
        body, end, _ = rest.partition(f"-----END {kind}-----")
        lines = body.splitlines()
        is_encrypted = kind.startswith("ENCRYPTED ") or any("Proc-Type: 4,ENCRYPTED" in line for line in lines)
        digits = "".join(word for line in lines if ":" not in line for word in line.split())
        try:
            der = a2b_base64(digits, strict_mode=True)
        except (Error, ValueError):
            continue
        if end:
            blocks.append(PemBlock(kind=kind, der=der, is_encrypted=is_encrypted))
    return blocks


def has_broken_block(raw: bytes) -> bool:
    """Return whether `parse_pem` skips a block, or the file ends in the middle of a block's first line."""
    text = decode_text(raw, keep_invalid_bytes=True)
    last_line = text.strip().rpartition("\n")[2].strip()
    is_begun = bool(last_line) and (last_line.startswith("-----BEGIN") or "-----BEGIN".startswith(last_line))
    return (is_begun and "-----END" not in last_line) or len(_BEGIN.findall(text)) != len(parse_pem(raw))


def parse_certificates(raw: bytes) -> list[bytes]:
    """Return the DER of all certificates, which may be none. Raise PemError if the file is not text."""
    return [block.der for block in parse_pem(raw) if block.kind == CERTIFICATE]


def parse_chain(raw: bytes) -> list[bytes]:
    """Return the DER certificates of a `cert_file`. Raise PemError if there are none."""
    if chain := parse_certificates(raw):
        return chain
    skipped = [block.kind for block in parse_pem(raw)]
    if not skipped:
        raise PemError("tls: failed to find any PEM data in certificate input")
    if len(skipped) == 1 and skipped[0].endswith("PRIVATE KEY"):
        raise PemError(
            "tls: failed to find certificate PEM data in certificate input, but did find a private key; "
            "PEM inputs may have been switched"
        )
    raise PemError(
        'tls: failed to find "CERTIFICATE" PEM block in certificate input after skipping PEM blocks of the following '
        f"types: [{' '.join(skipped)}]"
    )


def parse_key(raw: bytes) -> PemBlock:
    """Return the first private key of a `key_file`. Raise PemError if there is none, or if it is encrypted."""
    blocks = parse_pem(raw)
    for block in blocks:
        if block.kind == "PRIVATE KEY" or block.kind.endswith(" PRIVATE KEY"):
            if block.is_encrypted:
                raise PemError("tls: the private key is encrypted; remove its passphrase with 'openssl pkey'")
            return block
    skipped = [block.kind for block in blocks]
    if not skipped:
        raise PemError("tls: failed to find any PEM data in key input")
    if skipped == [CERTIFICATE]:
        raise PemError("tls: found a certificate rather than a key in the PEM for the private key")
    raise PemError(
        'tls: failed to find PEM block with type ending in "PRIVATE KEY" in key input after skipping PEM blocks of the '
        f"following types: [{' '.join(skipped)}]"
    )
