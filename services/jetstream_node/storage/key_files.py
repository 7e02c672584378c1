"""Persists a node's data keys. There are two copies, because losing the keys loses the whole store."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from services.jetstream_node.storage.encryption import DecryptionError, FileKeys, open_keys, unwrap_keys
from services.jetstream_node.storage.kept_files import StoredCopy, read_copy
from services.jetstream_node.storage.meta_store import FILES as META_FILES
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.files.atomic_write import CorruptFileError, quarantine_file, write_checksummed

FILES: Final = ("keys.json", "keys-again.json")
_REMEDY: Final = (
    "Restore one of them from a backup. Without it the store cannot be read: start on an empty store_dir, "
    "which a clustered node fills from its peers"
)


def _is_newer(one: FileKeys, other: FileKeys, directory: str) -> bool:
    """Return whether `one` succeeds `other`. Keys are added at the end of the list, and retired from its start."""
    if one.keys[-1] == other.keys[-1]:
        return len(one.keys) < len(other.keys)
    if other.keys[-1] in one.keys or one.keys[-1] in other.keys:
        return other.keys[-1] in one.keys
    return _reads_meta_state(directory, one) and not _reads_meta_state(directory, other)


def _reads_meta_state(directory: str, keys: FileKeys) -> bool:
    """Return whether a copy of the meta state is readable with these keys, or none is intact."""
    texts = [text for name in META_FILES if (text := read_copy(directory, name).text) is not None]
    for text in texts:
        with suppress(DecryptionError):
            with suppress(CorruptFileError):  # reported when the meta state is loaded
                keys.decrypt(text)
            return True
    return not texts


def _choose(copies: Sequence[StoredCopy], options: JetStreamOptions, directory: str) -> str | None:
    """Return the newest copy that the configured key unwraps. If there is none, return any that is intact."""
    texts = list(dict.fromkeys(copy.text for copy in copies if copy.text is not None))
    opened: dict[str, FileKeys] = {}
    for text in texts if len(texts) > 1 else ():
        with suppress(DecryptionError):
            opened[text] = FileKeys(unwrap_keys(text, options)[0])
    if len(opened) > 1 and _is_newer(opened[texts[1]], opened[texts[0]], directory):
        return texts[1]
    return next(iter(opened or texts), None)


def read_keys(
    directory: str,
    options: JetStreamOptions,
    *,
    clustered: bool,
    warn: Callable[[str], None],
    random_bytes: Callable[[int], bytes],
) -> FileKeys:
    """Load or create the data keys of a store, repairing a missing, corrupt or outdated copy.

    If no copy is intact, a clustered node starts with new keys and recovers its data from peers; a standalone node
    fails. Raise OSError on an I/O error and DecryptionError if the configured key is wrong or both copies are missing.
    """
    copies = [read_copy(directory, name) for name in FILES]
    stored, corrupt = _choose(copies, options, directory), [copy.path for copy in copies if copy.damage]
    is_lost = bool(corrupt) and stored is None
    if is_lost:
        message = f"the encryption key files are corrupt: {' and '.join(corrupt)}"
        if not clustered:
            raise CorruptFileError(f"{message}. {_REMEDY}")
        for path in corrupt:
            quarantine_file(path, reason=message)
        warn(f"JetStream: {message}. The encrypted data will be recovered from peers")
    keys, changed = open_keys(stored, options, random_bytes=random_bytes)
    if not is_lost and not _reads_meta_state(directory, keys):
        # These are not the store's keys. Otherwise every file would look corrupt.
        paths = " and ".join(copy.path for copy in copies)
        raise DecryptionError(f"the meta state is encrypted with a key that is missing from {paths}. {_REMEDY}")
    # A new store may have stopped between its first two writes.
    is_used = os.path.exists(os.path.join(directory, META_FILES[0]))
    for copy in copies if stored is not None else ():
        if copy.text != stored and (copy.text is not None or copy.damage or is_used):
            problem = copy.problem or f"{copy.path} was modified or is out of date"
            warn(f"JetStream: {problem}, and is replaced with the other copy")
    if (current := changed or stored) is not None and any(copy.text != current for copy in copies):
        for name in FILES:
            write_checksummed(os.path.join(directory, name), current)
    return keys
