"""The header of a backup, and the encoding of its other objects: compressed, then checksummed or encrypted."""

from __future__ import annotations

import hashlib
import secrets
import unicodedata
from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.engine.native import S2Error, S2Session
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

HEADER: Final = "natsfleet-backup.json"
VERSION: Final = 1
_SALT_BYTES: Final = 16
_NONCE_BYTES: Final = 12
_TAG_BYTES: Final = 16
_DIGEST_BYTES: Final = 32


class DamageError(CommandError):
    """An object of the backup is missing, or is not what was written."""


class _Version(msgspec.Struct, frozen=True):
    version: int


class _Header(msgspec.Struct, frozen=True):
    """`salt` and `key_check` are empty without encryption. `sha256` tells their damage from a wrong passphrase."""

    version: int
    salt: bytes
    key_check: bytes
    sha256: str


class Codec:
    """Encodes objects. Each is bound to its name, so that none can stand in for another."""

    def __init__(self, passphrase: str = "", salt: bytes = b"") -> None:
        self._cipher = None
        if passphrase:
            secret = unicodedata.normalize("NFC", passphrase).encode()
            self._cipher = AESGCM(Scrypt(salt, length=32, n=1 << 17, r=8, p=1).derive(secret))

    def encode(self, name: str, plain: bytes) -> bytes:
        packed = S2Session("s2_fast").compress(plain)
        if self._cipher is None:
            return _digest(name, packed) + packed
        nonce = secrets.token_bytes(_NONCE_BYTES)
        return nonce + self._cipher.encrypt(nonce, packed, name.encode())

    def decode(self, name: str, stored: bytes) -> bytes:
        """Return an object's content, or raise DamageError."""
        session = S2Session("s2_fast")
        try:
            parts = [session.receive(self._authenticate(name, stored))]
            while session.has_more:
                parts.append(session.receive(b""))
        except (InvalidTag, S2Error):
            raise DamageError(f"{name} is damaged: it does not match its checksum") from None
        return b"".join(parts)

    def _authenticate(self, name: str, stored: bytes) -> bytes:
        if self._cipher is None and stored[:_DIGEST_BYTES] == _digest(name, packed := stored[_DIGEST_BYTES:]):
            return packed
        if self._cipher is None or len(stored) < _NONCE_BYTES + _TAG_BYTES:
            raise InvalidTag
        return self._cipher.decrypt(stored[:_NONCE_BYTES], stored[_NONCE_BYTES:], name.encode())


def _digest(name: str, data: bytes) -> bytes:
    digest = hashlib.sha256(name.encode() + b"\0")
    digest.update(data)
    return digest.digest()


def create_header(passphrase: str) -> bytes:
    """Return the header of a new backup, which is encrypted unless the passphrase is empty."""
    salt = secrets.token_bytes(_SALT_BYTES) if passphrase else b""
    check = Codec(passphrase, salt).encode(HEADER, b"") if passphrase else b""
    return msgspec.json.encode(_Header(VERSION, salt, check, _digest(HEADER, salt + check).hex())) + b"\n"


def open_header(stored: bytes, passphrase: str) -> Codec:
    """Return the codec of a backup. Raise CommandError for an unknown version, damage or a wrong passphrase."""
    try:
        if (version := decode_json(stored, _Version).version) != VERSION:
            raise CommandError(
                f"the backup has format version {version}, and this release reads version {VERSION}; "
                "use the release that wrote it, or a later one"
            )
        header = decode_json(stored, _Header)
    except InvalidJsonError as error:
        raise DamageError(f"{HEADER} is damaged: {error}") from None
    if header.sha256 != _digest(HEADER, header.salt + header.key_check).hex():
        raise DamageError(f"{HEADER} is damaged: it does not match its checksum")
    if header.salt and not passphrase:
        raise CommandError("the backup is encrypted; name its passphrase with --passphrase-file")
    if passphrase and not header.salt:
        raise CommandError("the backup is not encrypted; leave out --passphrase-file, or start one in a new location")
    codec = Codec(passphrase, header.salt)
    try:
        if passphrase:
            codec.decode(HEADER, header.key_check)
    except DamageError:
        raise CommandError("the passphrase is wrong") from None
    return codec
