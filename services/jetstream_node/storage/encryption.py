"""Data keys for encryption at rest (`docs/design/storage.md#encryption`).

Data keys are random and are wrapped with the configured key. Changing that key or the cipher rewraps them and adds a
new data key for later writes. `key_rotation` retires the earlier ones.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable
from typing import Final

import msgspec
from msgspec import Struct

from natsfleet.shared.config.options.jetstream import JetStreamOptions
from natsfleet.shared.engine.operations import DataKey
from natsfleet.shared.files.atomic_write import CorruptFileError
from natsfleet.shared.telemetry.redaction import repr_without

KEY_BYTES: Final = 32
_AEADS: Final = {"chachapoly": "chacha20-poly1305", "aes": "aes-256-gcm"}
_ID_BYTES: Final = 8
_SALT_BYTES: Final = 16
_SCRYPT_COST: Final = 1 << 14
_SCRYPT_BLOCKS: Final = 8
_META_KEY_CONTEXT: Final = b"list"
_ENCRYPTED_PREFIX: Final = '{"key": '


class DecryptionError(Exception):
    """The store cannot be decrypted with the configured keys."""


class FileKey(Struct, frozen=True, kw_only=True):
    """A data key. `cipher` uses the names of the configuration file."""

    id: int
    cipher: str
    secret: bytes
    is_authenticated: bool = False

    __repr__ = repr_without("secret")


class _KeyRecord(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A data key as stored. Releases before format 3 ignore `authenticated`, and stop at the meta state's version."""

    id: int
    cipher: str
    secret: str
    authenticated: bool = False


class _WrappedKeys(Struct, frozen=True, kw_only=True):
    salt: str
    keys: str


class _Envelope(Struct, frozen=True, kw_only=True):
    key: int
    text: str


class FileKeys:
    """A node's data keys. The last one is used for new writes; with no keys, nothing is encrypted.

    A store's first key is unauthenticated. Plaintext files are accepted until that key is retired, which happens once
    every file has been rewritten. `encrypt` and `decrypt` serve the control plane's small files.
    """

    __slots__ = ("keys",)

    def __init__(self, keys: tuple[FileKey, ...] = ()) -> None:
        self.keys = keys

    def for_engine(self) -> list[DataKey]:
        """Return the keys with the engine's names for their ciphers."""
        return [
            DataKey(key.id, _AEADS[key.cipher] if key.is_authenticated else key.cipher, key.secret) for key in self.keys
        ]

    def encrypt(self, text: str) -> str:
        """Encrypt a string with the current key, or return it unchanged if there is none."""
        if not self.keys:
            return text
        key = self.keys[-1]
        return json.dumps({"key": key.id, "text": _seal(_derive_meta_key(key), text).hex()})

    def decrypt(self, text: str) -> str:
        """Reverse `encrypt`. Raise DecryptionError if the key is missing, and CorruptFileError if `text` was changed."""
        failure = CorruptFileError("the meta state failed authentication: it was modified or damaged")
        if not is_encrypted(text):
            if self.keys and self.keys[0].is_authenticated:
                raise failure
            return text
        try:
            envelope = msgspec.json.decode(text, type=_Envelope)
            for key in self.keys:
                if key.id == envelope.key:
                    return _unseal(_derive_meta_key(key), bytes.fromhex(envelope.text))
        except (DecryptionError, ValueError):
            raise failure from None
        raise DecryptionError("the meta state is encrypted with a key that is missing from keys.json")


def is_encrypted(text: str) -> bool:
    """Return whether `FileKeys.encrypt` has used a key for this text."""
    return text.startswith(_ENCRYPTED_PREFIX)


def new_key(cipher: str, *, is_authenticated: bool, random_bytes: Callable[[int], bytes]) -> FileKey:
    """Generate a data key."""
    key_id = int.from_bytes(random_bytes(_ID_BYTES))
    return FileKey(id=key_id, cipher=cipher, secret=random_bytes(KEY_BYTES), is_authenticated=is_authenticated)


def open_keys(
    stored: str | None, options: JetStreamOptions, *, random_bytes: Callable[[int], bytes]
) -> tuple[FileKeys, str | None]:
    """Unwrap or create the data keys.

    Return them with the new key file contents, or with None if `stored` is current.

    Raise DecryptionError if the configured key is missing or wrong, or if `stored` was changed.
    """
    if not options.encryption_key:
        if stored is not None:
            raise DecryptionError("the store is encrypted, but no key is configured")
        return FileKeys(), None
    keys: tuple[FileKey, ...] = ()
    master_key = options.encryption_key
    if stored is not None:
        keys, master_key = unwrap_keys(stored, options)
    if keys and master_key == options.encryption_key and keys[-1].cipher == options.cipher:
        return FileKeys(keys), None
    is_authenticated = bool(keys) and keys[-1].is_authenticated
    keys += (new_key(options.cipher, is_authenticated=is_authenticated, random_bytes=random_bytes),)
    return FileKeys(keys), wrap_keys(keys, options.encryption_key, random_bytes=random_bytes)


def wrap_keys(keys: tuple[FileKey, ...], master_key: str, *, random_bytes: Callable[[int], bytes]) -> str:
    """Return the key file contents."""
    salt = random_bytes(_SALT_BYTES)
    records = [
        _KeyRecord(id=key.id, cipher=key.cipher, secret=key.secret.hex(), authenticated=key.is_authenticated)
        for key in keys
    ]
    ciphertext = _seal(_derive_wrapping_key(master_key, salt), msgspec.json.encode(records).decode())
    return msgspec.json.encode(_WrappedKeys(salt=salt.hex(), keys=ciphertext.hex())).decode()


def unwrap_keys(stored: str, options: JetStreamOptions) -> tuple[tuple[FileKey, ...], str]:
    """Return the stored data keys and the configured key that unwrapped them."""
    try:
        wrapped = msgspec.json.decode(stored, type=_WrappedKeys)
        salt, ciphertext = bytes.fromhex(wrapped.salt), bytes.fromhex(wrapped.keys)
    except ValueError as error:
        raise DecryptionError(f"the store's key file is malformed: {error}") from None
    for key in filter(None, (options.encryption_key, options.previous_encryption_key)):
        try:
            records = msgspec.json.decode(_unseal(_derive_wrapping_key(key, salt), ciphertext), type=list[_KeyRecord])
        except DecryptionError:
            continue
        return tuple(
            FileKey(
                id=record.id,
                cipher=record.cipher,
                secret=bytes.fromhex(record.secret),
                is_authenticated=record.authenticated,
            )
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
