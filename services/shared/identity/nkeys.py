"""Nkeys: base32-encoded Ed25519 keys with a type prefix and a checksum.

The `nkeys` package is used only for signing, since it neither validates seed checksums nor verifies with a bare public
key. `sealing` encrypts with curve keys. Private (`P`) keys are not implemented; the protocol does not carry them.
"""

from __future__ import annotations

import base64
import binascii
import re
from collections.abc import Iterator
from enum import IntEnum
from typing import Final

from msgspec import Struct

from natsfleet.shared.identity.errors import NkeyError
from natsfleet.shared.telemetry.redaction import repr_without

_DASHES: Final = "---"
_TOKEN: Final = re.compile(r"[\w\-.=]+")
RAW_BYTES: Final = 32
SIGNATURE_BYTES: Final = 64
PUBLIC_CHARS: Final = 56
SEED_CHARS: Final = 58

_SEED_PREFIX: Final = 0x90
_BASE32: Final = re.compile(r"[A-Z2-7]*")
_TO_DIGITS: Final = bytes.maketrans(b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567", b"0123456789abcdefghijklmnopqrstuv")
_URL: Final = re.compile(r"[A-Za-z0-9_-]*")
_STANDARD: Final = re.compile(r"[A-Za-z0-9+/]*")


def find_decorated(text: str) -> Iterator[str]:
    """Yield each token that is alone on its line, between two lines with dashes."""
    lines = [line.removesuffix("\r") for line in text.split("\n")]
    for before, line, after in zip(lines, lines[1:], lines[2:], strict=False):
        is_opened = before.endswith(_DASHES) and _DASHES in before.removesuffix(_DASHES)
        if is_opened and _DASHES in after and _TOKEN.fullmatch(line):
            yield line


class KeyKind(IntEnum):
    """The type of an nkey. The value is the prefix byte of the public key."""

    ACCOUNT = 0x00
    CLUSTER = 0x10
    SERVER = 0x68
    OPERATOR = 0x70
    USER = 0xA0
    CURVE = 0xB8


class PublicKey(Struct, frozen=True, kw_only=True):
    """A decoded public key."""

    kind: KeyKind
    raw: bytes


class Seed(Struct, frozen=True, kw_only=True):
    """A decoded seed. `repr` omits the secret."""

    kind: KeyKind
    raw: bytes

    __repr__ = repr_without("raw")


def encode_public(key: PublicKey) -> str:
    """Encode a public key as 56 characters."""
    return _encode(bytes((key.kind,)) + _checked_raw(key.raw))


def encode_seed(seed: Seed) -> str:
    """Encode a seed as 58 characters."""
    header = bytes((_SEED_PREFIX | seed.kind >> 5, (seed.kind & 31) << 3))
    return _encode(header + _checked_raw(seed.raw))


def generate(kind: KeyKind, *, entropy: bytes) -> str:
    """Create a seed from 32 cryptographically random bytes."""
    return encode_seed(Seed(kind=kind, raw=entropy))


def decode_public(text: str, kind: KeyKind | None = None) -> PublicKey:
    """Decode a public key. Raise NkeyError if it is invalid or not of the given `kind`."""
    body = _decode(text, chars=PUBLIC_CHARS, label="public nkey")
    actual = _kind(body[0])
    if kind is not None and actual is not kind:
        raise NkeyError(f"expected a public {kind.name.lower()} nkey, got type {actual.name.lower()}")
    return PublicKey(kind=actual, raw=body[1:])


def decode_seed(text: str, kind: KeyKind | None = None) -> Seed:
    """Decode a seed. Raise NkeyError if it is invalid or not of the given `kind`."""
    body = _decode(text, chars=SEED_CHARS, label="nkey seed")
    if body[0] & 0xF8 != _SEED_PREFIX or body[1] & 0x07:
        raise NkeyError("an nkey seed must start with S followed by the key type")
    actual = _kind((body[0] & 0x07) << 5 | body[1] >> 3)
    if kind is not None and actual is not kind:
        raise NkeyError(f"expected an nkey seed of type {kind.name.lower()}, got type {actual.name.lower()}")
    return Seed(kind=actual, raw=body[2:])


def is_public(text: str, kind: KeyKind | None = None) -> bool:
    """Return whether `text` is a valid public key, optionally of the given `kind`."""
    try:
        decode_public(text, kind)
    except NkeyError:
        return False
    return True


def public_key(seed: str) -> str:
    """Derive the public key from a seed. Raise NkeyError if the seed is invalid."""
    # Imported lazily because it loads libsodium. PyNaCl's high-level API would add another 2 ms.
    from nacl.bindings import crypto_scalarmult_base, crypto_sign_seed_keypair

    parts = decode_seed(seed)
    raw = crypto_scalarmult_base(parts.raw) if parts.kind is KeyKind.CURVE else crypto_sign_seed_keypair(parts.raw)[0]
    return encode_public(PublicKey(kind=parts.kind, raw=raw))


def sign(seed: str, message: bytes) -> bytes:
    """Return a 64-byte Ed25519 signature. Raise NkeyError for an invalid seed or a curve key."""
    if decode_seed(seed).kind is KeyKind.CURVE:
        raise NkeyError("curve keys cannot sign")
    # Imported lazily because it loads libsodium.
    import nkeys

    signature: bytes = nkeys.from_seed(seed.encode()).sign(message)
    return signature


def verify(public_key: str, *, message: bytes, signature: bytes) -> bool:
    """Return whether `signature` is valid for `message`.

    An invalid key, a curve key or a signature of the wrong length gives False.
    """
    try:
        key = decode_public(public_key)
    except NkeyError:
        return False
    if key.kind is KeyKind.CURVE or len(signature) != SIGNATURE_BYTES:
        return False
    # Imported lazily because it loads libsodium.
    from nacl.exceptions import BadSignatureError
    from nacl.signing import VerifyKey

    try:
        VerifyKey(key.raw).verify(message, signature)
    except BadSignatureError:
        return False
    return True


def decode_signature(text: str) -> bytes | None:
    """Decode a CONNECT signature. Return None unless it is unpadded base64url or padded standard base64."""
    raw = decode_raw_url(text)
    if raw is not None:
        return raw
    unpadded = text.rstrip("=")
    if len(text) % 4 or len(text) - len(unpadded) > 2 or not _STANDARD.fullmatch(unpadded):
        return None
    return base64.b64decode(text)


def decode_raw_url(text: str) -> bytes | None:
    """Decode unpadded base64url, or return None if it is invalid."""
    if len(text) % 4 == 1 or not _URL.fullmatch(text):
        return None
    return base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))


def _encode(body: bytes) -> str:
    # crc_hqx is CRC-16/XMODEM.
    checksum = binascii.crc_hqx(body, 0).to_bytes(2, "little")
    return base64.b32encode(body + checksum).decode().rstrip("=")


def _decode(text: str, *, chars: int, label: str) -> bytes:
    if len(text) != chars or not _BASE32.fullmatch(text):
        raise NkeyError(f"{label} must be {chars} characters from A to Z and 2 to 7")
    # Every login decodes several keys, and `int` is many times faster than `base64.b32decode`.
    size, spare_bits = divmod(chars * 5, 8)
    raw = (int(text.encode().translate(_TO_DIGITS), 32) >> spare_bits).to_bytes(size, "big")
    body, checksum = raw[:-2], raw[-2:]
    if binascii.crc_hqx(body, 0) != int.from_bytes(checksum, "little"):
        raise NkeyError(f"invalid {label}: checksum mismatch")
    return body


def _kind(prefix: int) -> KeyKind:
    try:
        return KeyKind(prefix)
    except ValueError:
        raise NkeyError(f"unknown nkey prefix 0x{prefix:02x}") from None


def _checked_raw(raw: bytes) -> bytes:
    if len(raw) != RAW_BYTES:
        raise NkeyError(f"a raw nkey must be {RAW_BYTES} bytes, got {len(raw)}")
    return raw
