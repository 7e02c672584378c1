"""The keys that a node's files are encrypted with, and how they are kept ([ADR-0027]).

They are drawn here, and locked with the key of the configuration: another one of those means that they are locked anew, not
that files are written again. What is written from then on has a new key all the same, and so it is with another cipher.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable
from typing import Final

from msgspec import Struct

from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.telemetry.redaction import repr_without

KEY_BYTES: Final = 32
_ID_BYTES: Final = 8
_SALT_BYTES: Final = 16
_SCRYPT_COST: Final = 1 << 14
_SCRYPT_BLOCKS: Final = 8
_LIST: Final = b"list"
_CONCEALED: Final = '{"key": '


class LockedError(Exception):
    """The files of streams cannot be read with the keys of the configuration; the text says why."""


class FileKey(Struct, frozen=True, kw_only=True):
    """A key for files, as the engine takes it; `cipher` is named as in the configuration."""

    id: int
    cipher: str
    secret: bytes

    __repr__ = repr_without("secret")


class FileKeys:
    """All keys of a node, the last one for what is written now. Without any nothing is encrypted.

    Small files of the control plane are texts; those from before there were keys stay readable.
    """

    __slots__ = ("keys",)

    def __init__(self, keys: tuple[FileKey, ...] = ()) -> None:
        self.keys = keys

    def conceal(self, text: str) -> str:
        """A text that only who has the keys can read."""
        if not self.keys:
            return text
        key = self.keys[-1]
        return json.dumps({"key": key.id, "text": _lock(_own_secret(key), text).hex()})

    def reveal(self, text: str) -> str:
        """What was given to `conceal`. Raises LockedError."""
        if not text.startswith(_CONCEALED):
            return text
        found = json.loads(text)
        for key in self.keys:
            if key.id == found["key"]:
                return _unlock(_own_secret(key), bytes.fromhex(found["text"]))
        raise LockedError("its list of streams is encrypted with a key that it has no more")


def open_keys(
    stored: str | None, wanted: JetStreamOptions, *, draw: Callable[[int], bytes]
) -> tuple[FileKeys, str | None]:
    """The keys of a node, from what it has `stored`, and what it is to store now if that is something else.

    `draw` gives so many random bytes. Raises LockedError.
    """
    if not wanted.encryption_key:
        if stored is not None:
            raise LockedError("its files are encrypted, and the configuration has no key")
        return FileKeys(), None
    keys: tuple[FileKey, ...] = ()
    locked_with = wanted.encryption_key
    if stored is not None:
        keys, locked_with = _open(json.loads(stored), wanted)
    if keys and locked_with == wanted.encryption_key and keys[-1].cipher == wanted.cipher:
        return FileKeys(keys), None
    keys += (FileKey(id=int.from_bytes(draw(_ID_BYTES)), cipher=wanted.cipher, secret=draw(KEY_BYTES)),)
    salt = draw(_SALT_BYTES)
    rows = json.dumps([{"id": key.id, "cipher": key.cipher, "secret": key.secret.hex()} for key in keys])
    locked = _lock(_stretched(wanted.encryption_key, salt), rows)
    return FileKeys(keys), json.dumps({"salt": salt.hex(), "keys": locked.hex()})


def _open(stored: dict[str, str], wanted: JetStreamOptions) -> tuple[tuple[FileKey, ...], str]:
    """The stored keys, and which key of the configuration they were locked with."""
    salt, locked = bytes.fromhex(stored["salt"]), bytes.fromhex(stored["keys"])
    for key in filter(None, (wanted.encryption_key, wanted.previous_encryption_key)):
        try:
            rows = json.loads(_unlock(_stretched(key, salt), locked))
        except LockedError:
            continue
        return tuple(
            FileKey(id=row["id"], cipher=row["cipher"], secret=bytes.fromhex(row["secret"])) for row in rows
        ), key
    raise LockedError("its files are encrypted with another key than that of the configuration")


def _stretched(key: str, salt: bytes) -> bytes:
    """A secret from a key that somebody may have thought up: each guess takes a moment."""
    return hashlib.scrypt(key.encode(), salt=salt, n=_SCRYPT_COST, r=_SCRYPT_BLOCKS, p=1, dklen=KEY_BYTES)


def _own_secret(key: FileKey) -> bytes:
    """For texts: that of files has another use."""
    return hashlib.blake2b(_LIST, key=key.secret, digest_size=KEY_BYTES).digest()


def _lock(secret: bytes, text: str) -> bytes:
    from nacl.secret import SecretBox  # only where files are encrypted

    return bytes(SecretBox(secret).encrypt(text.encode()))


def _unlock(secret: bytes, locked: bytes) -> str:
    from nacl.exceptions import CryptoError
    from nacl.secret import SecretBox

    try:
        return SecretBox(secret).decrypt(locked).decode()
    except CryptoError:
        raise LockedError("it was locked with another key") from None
