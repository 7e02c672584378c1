"""Rotates and persists a node's data keys. There are two copies, because losing the keys loses the whole store."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from natsfleet.jetstream_node.storage.directory import list_quarantined
from natsfleet.jetstream_node.storage.encryption import (
    DecryptionError,
    FileKey,
    FileKeys,
    new_key,
    open_keys,
    unwrap_keys,
    wrap_keys,
)
from natsfleet.jetstream_node.storage.kept_files import KeptFiles, StoredCopy, read_copy
from natsfleet.jetstream_node.storage.meta_store import FILES as META_FILES
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.shared.config.options.jetstream import JetStreamOptions
from natsfleet.shared.engine.operations import SetKeys
from natsfleet.shared.files.atomic_write import CorruptFileError, quarantine_file, write_checksummed
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.stored_formats import AUTHENTICATED_FORMAT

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
        try:
            for copy in copies:
                if copy.text != current:
                    write_checksummed(copy.path, current)
        except OSError as error:
            if changed is not None:
                error.strerror = f"the new encryption key cannot be stored in {directory}: {error.strerror}"
                raise
            warn(f"JetStream has only one usable copy of its encryption keys until its next start: {error}")
    return keys


class KeyRotation:
    """Changes the data keys of a running node. The key files are always written before the engine learns of a change."""

    def __init__(
        self,
        store: WorkerClient,
        directory: str,
        keys: FileKeys,
        *,
        master_key: str,
        random_bytes: Callable[[int], bytes],
        log: Logger,
    ) -> None:
        self._store = store
        self._directory = directory
        self._keys = keys
        self._master_key = master_key
        self._random_bytes = random_bytes
        self._log = log
        self._is_announced = False
        self._problem = ""
        self.files = KeptFiles(directory)
        for name in FILES:
            if (text := read_copy(directory, name).text) is not None:
                self.files.keep(name, text)

    def on_format(self, version: int) -> None:
        """Start to authenticate files if the stored format allows it. After a failure, the next call tries again."""
        keys = self._keys.keys
        if keys and version >= AUTHENTICATED_FORMAT and not keys[-1].is_authenticated:
            key = new_key(keys[-1].cipher, is_authenticated=True, random_bytes=self._random_bytes)
            try:
                self._replace((*keys, key))
            except OSError as error:
                self._warn(f"JetStream cannot switch to authenticated encryption yet: {error}")
        if self._has_keys_to_retire() and not self._is_announced:
            self._is_announced = True
            self._log.info("JetStream is rewriting its files with the current encryption key")

    def retire_earlier_keys(self, reencrypt_meta_state: Callable[[], None]) -> None:
        """Finish the rewrite. The engine repeats its report until the keys are gone."""
        if not self._has_keys_to_retire():
            return
        if quarantined := list_quarantined(self._directory):
            self._warn(
                f"JetStream keeps its earlier encryption keys because of quarantined files such as {quarantined[0]}, "
                "which are not rewritten; export what you need and delete them"
            )
            return
        try:
            reencrypt_meta_state()
            self._replace(self._keys.keys[-1:])
        except OSError as error:
            self._warn(f"JetStream cannot retire its earlier encryption keys yet: {error}")
            return
        self._log.info("JetStream has rewritten all files with the current encryption key and deleted the earlier keys")

    def _has_keys_to_retire(self) -> bool:
        return len(self._keys.keys) > 1 and self._keys.keys[-1].is_authenticated

    def _replace(self, keys: tuple[FileKey, ...]) -> None:
        contents = wrap_keys(keys, self._master_key, random_bytes=self._random_bytes)
        for name in FILES:
            self.files.write(name, contents)
        self._keys.keys = keys
        self._store.operate_nowait(SetKeys(self._keys.for_engine()))

    def _warn(self, problem: str) -> None:
        if problem != self._problem:
            self._problem = problem
            self._log.warn(problem)
