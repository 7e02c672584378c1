"""Data keys for encryption at rest (ADR-0027).

Data keys are random and are wrapped with the configured key. Rotating that key rewraps them without rewriting any data.
Changing the key or the cipher also adds a new data key for later writes.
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
_META_KEY_CONTEXT: Final = b"list"
_ENCRYPTED_PREFIX: Final = '{"key": '


class DecryptionError(Exception):
    """The store cannot be decrypted with the configured keys."""


class FileKey(Struct, frozen=True, kw_only=True):
    """A data key as passed to the engine. `cipher` uses the names of the configuration file."""

    id: int
    cipher: str
    secret: bytes

    __repr__ = repr_without("secret")


class FileKeys:
    """A node's data keys. The last one is used for new writes; with no keys, nothing is encrypted.

    `encrypt` and `decrypt` serve the control plane's small files. Files written before encryption was enabled stay
    readable.
    """

    __slots__ = ("keys",)

    def __init__(self, keys: tuple[FileKey, ...] = ()) -> None:
        self.keys = keys

    def encrypt(self, text: str) -> str:
        """Encrypt a string with the current key, or return it unchanged if there is none."""
        if not self.keys:
            return text
        key = self.keys[-1]
        return json.dumps({"key": key.id, "text": _seal(_derive_meta_key(key), text).hex()})

    def decrypt(self, text: str) -> str:
        """Reverse `encrypt`. Raise DecryptionError if the key is missing or wrong."""
        if not text.startswith(_ENCRYPTED_PREFIX):
            return text
        envelope = json.loads(text)
        for key in self.keys:
            if key.id == envelope["key"]:
                return _unseal(_derive_meta_key(key), bytes.fromhex(envelope["text"]))
        raise DecryptionError("the meta state is encrypted with a key that is missing from keys.json")


def open_keys(
    stored: str | None, options: JetStreamOptions, *, random_bytes: Callable[[int], bytes]
) -> tuple[FileKeys, str | None]:
    """Unwrap or create the data keys.

    Return them with the new key file contents, or with None if `stored` is current.

    Raise DecryptionError if the configured key is missing or wrong.
    """
    if not options.encryption_key:
        if stored is not None:
            raise DecryptionError("the store is encrypted, but no key is configured")
        return FileKeys(), None
    keys: tuple[FileKey, ...] = ()
    master_key = options.encryption_key
    if stored is not None:
        keys, master_key = _unwrap_keys(json.loads(stored), options)
    if keys and master_key == options.encryption_key and keys[-1].cipher == options.cipher:
        return FileKeys(keys), None
    keys += (
        FileKey(id=int.from_bytes(random_bytes(_ID_BYTES)), cipher=options.cipher, secret=random_bytes(KEY_BYTES)),
    )
    salt = random_bytes(_SALT_BYTES)
    records = json.dumps([{"id": key.id, "cipher": key.cipher, "secret": key.secret.hex()} for key in keys])
    ciphertext = _seal(_derive_wrapping_key(options.encryption_key, salt), records)
    return FileKeys(keys), json.dumps({"salt": salt.hex(), "keys": ciphertext.hex()})


def _unwrap_keys(stored: dict[str, str], options: JetStreamOptions) -> tuple[tuple[FileKey, ...], str]:
    """Return the stored data keys and the configured key that unwrapped them."""
    salt, ciphertext = bytes.fromhex(stored["salt"]), bytes.fromhex(stored["keys"])
    for key in filter(None, (options.encryption_key, options.previous_encryption_key)):
        try:
            records = json.loads(_unseal(_derive_wrapping_key(key, salt), ciphertext))
        except DecryptionError:
            continue
        return tuple(
            FileKey(id=record["id"], cipher=record["cipher"], secret=bytes.fromhex(record["secret"]))
            for record in records
        ), key
    raise DecryptionError("the store's encryption key does not match the configured key")


def _derive_wrapping_key(key: str, salt: bytes) -> bytes:
    """Stretch the configured key with scrypt, since it may be a guessable passphrase."""
    return hashlib.scrypt(key.encode(), salt=salt, n=_SCRYPT_COST, r=_SCRYPT_BLOCKS, p=1, dklen=KEY_BYTES)


def _derive_meta_key(key: FileKey) -> bytes:
    """Derive a separate key for control plane files, so that the engine's key is not reused."""
    return hashlib.blake2b(_META_KEY_CONTEXT, key=key.secret, digest_size=KEY_BYTES).digest()


def _seal(secret: bytes, text: str) -> bytes:
    from nacl.secret import SecretBox  # imported only if encryption is enabled

    return bytes(SecretBox(secret).encrypt(text.encode()))


def _unseal(secret: bytes, ciphertext: bytes) -> str:
    from nacl.exceptions import CryptoError
    from nacl.secret import SecretBox

    try:
        return SecretBox(secret).decrypt(ciphertext).decode()
    except CryptoError:
        raise DecryptionError("decryption failed: wrong key") from None
