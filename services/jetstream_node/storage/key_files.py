"""Persists a node's data keys. There are two copies, because losing the keys loses the whole store."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from services.jetstream_node.storage.encryption import FileKeys, open_keys
from services.jetstream_node.storage.meta_store import FILE as META_FILE
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.files.atomic_write import CorruptFileError, quarantine_file, read_checksummed, write_checksummed

FILES: Final = ("keys.json", "keys-again.json")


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
    paths = [os.path.join(directory, name) for name in FILES]
    contents, corrupt = [], []
    for path in paths:
        try:
            contents.append(read_checksummed(path))
        except CorruptFileError:
            corrupt.append(path)
    stored = next(filter(None, contents), None)
    is_lost = bool(corrupt) and stored is None
    if is_lost:
        message = f"the encryption key files are corrupt: {' and '.join(corrupt)}"
        if not clustered:
            raise CorruptFileError(message)
        for path in corrupt:
            quarantine_file(path, reason=message)
        warn(f"JetStream: {message}. The encrypted data will be recovered from peers")
    keys, changed = open_keys(stored, options, random_bytes=random_bytes)
    if not is_lost:
        with suppress(CorruptFileError):  # reported when the meta state is loaded
            # Fail early if these are not the store's keys. Otherwise every file would look corrupt.
            keys.decrypt(read_checksummed(os.path.join(directory, META_FILE)) or "")
    current = changed or stored
    if current is not None and contents != [current] * len(paths):
        for path in paths:
            write_checksummed(path, current)
    return keys
