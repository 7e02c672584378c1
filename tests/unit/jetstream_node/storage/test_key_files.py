"""Recovery from missing or corrupt key files."""

from __future__ import annotations

import errno
import os
import random
from pathlib import Path
from unittest.mock import Mock

import pytest

from natsfleet.jetstream_node.storage.encryption import DecryptionError, FileKeys, new_key, wrap_keys
from natsfleet.jetstream_node.storage.key_files import FILES, read_keys
from natsfleet.jetstream_node.storage.meta_store import FILE as META_FILE
from natsfleet.shared.config.options.jetstream import JetStreamOptions
from natsfleet.shared.files.atomic_write import CorruptFileError, read_checksummed, write_checksummed


def load_keys(
    directory: Path, key: str = "mykey", *, clustered: bool = False, warnings: list[str] | None = None
) -> FileKeys:
    return read_keys(
        str(directory),
        JetStreamOptions(encryption_key=key),
        clustered=clustered,
        warn=(warnings if warnings is not None else []).append,
        random_bytes=random.randbytes,
    )


def test_no_key_files_without_encryption(tmp_path: Path) -> None:
    assert load_keys(tmp_path, key="").keys == ()
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("name", FILES)
@pytest.mark.parametrize("exists", [True, False], ids=["corrupt", "missing"])
def test_bad_copy_is_repaired(tmp_path: Path, name: str, exists: bool) -> None:
    first, path = load_keys(tmp_path), tmp_path / name
    original = path.read_bytes()
    if exists:
        path.write_bytes(original[:-1])
    else:
        path.unlink()
    assert load_keys(tmp_path).keys == first.keys
    assert path.read_bytes() == original


@pytest.mark.parametrize("name", FILES)
def test_changed_copy_with_valid_checksum_is_reported_and_repaired(tmp_path: Path, name: str) -> None:
    first, path, warnings = load_keys(tmp_path), str(tmp_path / name), list[str]()
    original = read_checksummed(path)
    assert original is not None
    write_checksummed(path, original[:-4] + '"}')
    assert load_keys(tmp_path, warnings=warnings).keys == first.keys
    assert read_checksummed(path) == original
    assert [f"{name} was modified" in warning for warning in warnings] == [True]


def fill_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "fsync", Mock(side_effect=OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))))


@pytest.mark.parametrize("name", FILES)
def test_j14_one_copy_is_enough_on_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    first, warnings = load_keys(tmp_path), list[str]()
    (tmp_path / name).unlink()
    fill_disk(monkeypatch)
    assert load_keys(tmp_path, warnings=warnings).keys == first.keys
    assert "only one usable copy" in warnings[-1]


def test_new_key_is_refused_on_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fill_disk(monkeypatch)
    with pytest.raises(OSError, match=r"the new encryption key cannot be stored.*No space left"):
        load_keys(tmp_path)


def test_two_corrupt_copies_are_fatal(tmp_path: Path) -> None:
    load_keys(tmp_path)
    for name in FILES:
        (tmp_path / name).write_bytes(b"damaged")
    with pytest.raises(CorruptFileError, match=r"keys\.json and .*keys-again\.json"):
        load_keys(tmp_path)


def test_clustered_node_replaces_corrupt_keys(tmp_path: Path) -> None:
    first, warnings = load_keys(tmp_path), list[str]()
    write_checksummed(str(tmp_path / META_FILE), first.encrypt("{}"))
    for name in FILES:
        (tmp_path / name).write_bytes(b"damaged")
    assert load_keys(tmp_path, clustered=True, warnings=warnings).keys != first.keys
    assert "keys.json" in warnings[0] and (tmp_path / "quarantine" / "keys.json-1").exists()


def test_missing_keys_are_not_regenerated(tmp_path: Path) -> None:
    write_checksummed(str(tmp_path / META_FILE), load_keys(tmp_path).encrypt("{}"))
    for name in FILES:
        (tmp_path / name).unlink()
    with pytest.raises(DecryptionError, match="a key that is missing"):
        load_keys(tmp_path, clustered=True)
    assert [path.name for path in tmp_path.iterdir()] == [META_FILE]


@pytest.mark.parametrize("name", FILES)
@pytest.mark.parametrize(("old", "new"), [("a", "ab"), ("ab", "b"), ("a", "b"), ("ab", "bc")])
def test_outdated_copy_does_not_replace_the_newer_one(tmp_path: Path, name: str, old: str, new: str) -> None:
    keys = {letter: new_key("aes", is_authenticated=False, random_bytes=random.randbytes) for letter in "abc"}
    older, newer = (tuple(keys[letter] for letter in letters) for letters in (old, new))
    for file in FILES:
        text = wrap_keys(older if file == name else newer, "mykey", random_bytes=random.randbytes)
        write_checksummed(str(tmp_path / file), text)
    write_checksummed(str(tmp_path / META_FILE), FileKeys(newer).encrypt("{}"))
    warnings: list[str] = []
    assert load_keys(tmp_path, warnings=warnings).keys[: len(newer)] == newer
    assert [f"{name} was modified or is out of date" in warning for warning in warnings] == [True]
