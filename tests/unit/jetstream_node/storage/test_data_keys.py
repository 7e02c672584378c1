"""Data keys can be unwrapped only with the configured key."""

from __future__ import annotations

import random

import pytest

from natsfleet.jetstream_node.storage.encryption import DecryptionError, FileKeys, new_key, open_keys, wrap_keys
from natsfleet.shared.config.options.jetstream import JetStreamOptions
from natsfleet.shared.files.atomic_write import CorruptFileError

TEXT = '{"streams": ["ORDERS"]}'
random_bytes = random.Random(7).randbytes


def with_key(key: str, *, previous: str = "", cipher: str = "chachapoly") -> JetStreamOptions:
    return JetStreamOptions(encryption_key=key, previous_encryption_key=previous, cipher=cipher)


def create_keys(settings: JetStreamOptions) -> tuple[FileKeys, str]:
    keys, stored = open_keys(None, settings, random_bytes=random_bytes)
    assert stored is not None
    return keys, stored


def test_no_encryption_without_key() -> None:
    keys, stored = open_keys(None, JetStreamOptions(), random_bytes=random_bytes)
    assert (keys.keys, stored) == ((), None)
    assert keys.encrypt(TEXT) == TEXT == keys.decrypt(TEXT)


def test_same_key_unwraps_data_keys() -> None:
    keys, stored = create_keys(with_key("mykey"))
    reopened, changed = open_keys(stored, with_key("mykey"), random_bytes=random_bytes)
    assert (reopened.keys, changed) == (keys.keys, None)
    encrypted = keys.encrypt(TEXT)
    assert "ORDERS" not in encrypted
    assert reopened.decrypt(encrypted) == TEXT
    assert all(key.secret.hex() not in stored and str(key.secret) not in repr(key) for key in keys.keys)


def test_plaintext_stays_readable() -> None:
    assert create_keys(with_key("mykey"))[0].decrypt(TEXT) == TEXT


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        (with_key("other"), "does not match the configured key"),
        (with_key("other", previous="third"), "does not match the configured key"),
        (JetStreamOptions(), "no key is configured"),
    ],
    ids=["other", "neither", "none"],
)
def test_wrong_or_missing_key_is_rejected(settings: JetStreamOptions, reason: str) -> None:
    _, stored = create_keys(with_key("mykey"))
    with pytest.raises(DecryptionError, match=reason):
        open_keys(stored, settings, random_bytes=random_bytes)


@pytest.mark.parametrize(
    "settings", [with_key("other", previous="mykey"), with_key("mykey", cipher="aes")], ids=["key", "cipher"]
)
def test_rotation_adds_key_for_new_writes(settings: JetStreamOptions) -> None:
    before, stored = create_keys(with_key("mykey"))
    after, changed = open_keys(stored, settings, random_bytes=random_bytes)
    assert changed is not None
    assert after.keys[:-1] == before.keys
    assert after.keys[-1].cipher == settings.cipher
    assert after.decrypt(before.encrypt(TEXT)) == TEXT
    with pytest.raises(DecryptionError, match="a key that is missing"):
        before.decrypt(after.encrypt(TEXT))
    reopened, unchanged = open_keys(
        changed, with_key(settings.encryption_key, cipher=settings.cipher), random_bytes=random_bytes
    )
    assert (reopened.keys, unchanged) == (after.keys, None)


def test_rotation_keeps_files_authenticated() -> None:
    stored = wrap_keys(
        (new_key("aes", is_authenticated=True, random_bytes=random_bytes),), "mykey", random_bytes=random_bytes
    )
    keys, _ = open_keys(stored, with_key("other", previous="mykey"), random_bytes=random_bytes)
    assert [key.cipher for key in keys.for_engine()] == ["aes-256-gcm", "chacha20-poly1305"]


def test_changed_or_plaintext_meta_state_is_corrupt() -> None:
    keys = FileKeys((new_key("aes", is_authenticated=True, random_bytes=random_bytes),))
    encrypted = keys.encrypt(TEXT)
    for changed in (TEXT, encrypted[:-1], encrypted[:-4] + '"}', encrypted[:-3] + 'x"}'):
        with pytest.raises(CorruptFileError, match="failed authentication"):
            keys.decrypt(changed)
