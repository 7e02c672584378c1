"""Persists a node's data keys. There are two copies, because losing the keys loses the whole store."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from services.jetstream_node.storage.encryption import DecryptionError, FileKeys, open_keys
from services.jetstream_node.storage.meta_store import FILE as META_FILE
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.files.atomic_write import CorruptFileError, quarantine_file, read_checksummed, write_checksummed

FILES: Final = ("keys.json", "keys-again.json")


class _OpenedKeys(NamedTuple):
    """The data keys, what the key files should hold, and the copies that could not be unwrapped."""

    keys: FileKeys
    contents: str | None
    rejected: list[str]


def _open_any_copy(
    copies: Mapping[str, str | None], options: JetStreamOptions, *, random_bytes: Callable[[int], bytes]
) -> _OpenedKeys:
    """Unwrap the first of the `copies`, by path, that the configured key fits. Create keys if there is no copy.

    Raise DecryptionError if it fits none.
    """
    errors: dict[str, DecryptionError] = {}
    for path, stored in copies.items():
        try:
            if stored is not None:
                keys, changed = open_keys(stored, options, random_bytes=random_bytes)
                return _OpenedKeys(keys, changed or stored, list(errors))
        except DecryptionError as error:
            errors[path] = error
    if errors:
        raise next(iter(errors.values()))
    return _OpenedKeys(*open_keys(None, options, random_bytes=random_bytes), [])


def write_keys(directory: str, contents: str) -> None:
    """Replace both copies durably. May raise OSError."""
    for name in FILES:
        write_checksummed(os.path.join(directory, name), contents)


def read_keys(
    directory: str,
    options: JetStreamOptions,
    *,
    clustered: bool,
    warn: Callable[[str], None],
    random_bytes: Callable[[int], bytes],
) -> FileKeys:
    """Load or create the data keys of a store, repairing a missing or corrupt copy.

    If no copy is intact, a clustered node starts with new keys and recovers its data from peers; a standalone node
    fails. Raise OSError on an I/O error and DecryptionError if the configured key is wrong.
    """
    copies: dict[str, str | None] = {}
    corrupt = []
    for path in (os.path.join(directory, name) for name in FILES):
        try:
            copies[path] = read_checksummed(path)
        except CorruptFileError:
            corrupt.append(path)
    is_lost = bool(corrupt) and not any(copies.values())
    if is_lost:
        message = f"the encryption key files are corrupt: {' and '.join(corrupt)}"
        if not clustered:
            raise CorruptFileError(message)
        for path in corrupt:
            quarantine_file(path, reason=message)
        warn(f"JetStream: {message}. The encrypted data will be recovered from peers")
    keys, current, rejected = _open_any_copy(copies, options, random_bytes=random_bytes)
    if not is_lost:
        with suppress(CorruptFileError):  # reported when the meta state is loaded
            # Fail early if these are not the store's keys. Otherwise every file would look corrupt.
            keys.decrypt(read_checksummed(os.path.join(directory, META_FILE)) or "")
    if current is not None and list(copies.values()) != [current] * len(FILES):
        is_rotated = current not in copies.values()
        for path, stored in copies.items():
            if path in rejected or (stored not in (None, current) and not is_rotated):
                warn(f"JetStream: {path} was modified or is out of date, and is replaced with the other copy")
        write_keys(directory, current)
    return keys
