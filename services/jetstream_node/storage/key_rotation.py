"""Adds the first authenticated data key, and retires earlier keys once the engine has rewritten all files."""

from __future__ import annotations

from collections.abc import Callable

from services.jetstream_node.storage.directory import list_quarantined
from services.jetstream_node.storage.encryption import FileKey, FileKeys, new_key, wrap_keys
from services.jetstream_node.storage.kept_files import KeptFiles, read_copy
from services.jetstream_node.storage.key_files import FILES
from services.jetstream_node.storage.stream_store import StreamStore
from services.shared.engine.operations import SetKeys
from services.shared.telemetry.log import Logger
from services.shared.wire.stored_formats import AUTHENTICATED_FORMAT


class KeyRotation:
    """Changes the data keys of a running node. The key files are always written before the engine learns of a change."""

    def __init__(
        self,
        store: StreamStore,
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
        self._files = KeptFiles(directory)
        for name in FILES:
            if (text := read_copy(directory, name).text) is not None:
                self._files.keep(name, text)

    def restore(self, report: Callable[[str], None]) -> None:
        """Write the key files again that another program has changed. May raise OSError."""
        self._files.restore(report)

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
            self._files.write(name, contents)
        self._keys.keys = keys
        self._store.operate_nowait(SetKeys(self._keys.for_engine()))

    def _warn(self, problem: str) -> None:
        if problem != self._problem:
            self._problem = problem
            self._log.warn(problem)
