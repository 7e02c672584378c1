"""Downloads and checks the objects of a stopped node's replica, for `natsfleet store`."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from typing import Final

from natsfleet.jetstream_node.tiers.places import OPTIONS_FILE, open_storage, read_options
from natsfleet.shared.engine.native import crc32c
from natsfleet.shared.engine.queries import StoredObject
from natsfleet.shared.object_storage.storage import Storage, StorageError

_ADVICE: Final = "use --local-only to go on without the tier"


class StoredTiers:
    """The tiers that the node had when it last ran."""

    def __init__(self, store_directory: str) -> None:
        self._store_directory = store_directory
        self._opened: dict[str, Storage] = {}

    def get(self, stored: StoredObject) -> bytes | None:
        """Return None if the object does not exist. Raise OSError if that cannot be found out."""
        try:
            if stored.tier not in self._opened:
                self._opened[stored.tier] = self._open(stored.tier)
            return self._opened[stored.tier].get(stored.name)
        except (OSError, ValueError, StorageError) as error:
            raise OSError(f'cannot read the tier "{stored.tier}": {error}; {_ADVICE}') from None

    def _open(self, tier: str) -> Storage:
        for options in read_options(self._store_directory):
            if options.name == tier:
                return open_storage(options, warn=lambda text: print(f"warning: {text}", file=sys.stderr))
        raise ValueError(f"{OPTIONS_FILE} does not have it")


class TieredObjects:
    """The objects of one replica. It keeps the last one in memory, and passes each damage to `on_finding` once."""

    def __init__(self, tiers: StoredTiers, objects: Sequence[StoredObject], on_finding: Callable[[str], None]) -> None:
        self._tiers = tiers
        self._objects = {each.name: each for each in objects}
        self._on_finding = on_finding
        self._checked = set[str]()
        self._last_name = ""
        self._last_data: bytes | None = None

    def find_last_seq(self, name: str) -> int:
        return self._objects[name].last_seq

    def read(self, name: str) -> bytes | None:
        """Return an object even if it is damaged, because each of its chunks has a checksum too. Raise OSError."""
        if name != self._last_name:
            self._last_data = self._tiers.get(self._objects[name])
            self._last_name = name
            self._check(self._objects[name], self._last_data)
        return self._last_data

    def check_unread(self) -> int:
        """Check the objects whose messages the replica also has on its disk. Return the number of all objects."""
        for name in self._objects:
            if name not in self._checked:
                self.read(name)
        return len(self._objects)

    def _check(self, stored: StoredObject, data: bytes | None) -> None:
        if stored.name in self._checked:
            return
        self._checked.add(stored.name)
        title = f'the object {stored.name} in the tier "{stored.tier}", with the sequences '
        title += f"{stored.first_seq} to {stored.last_seq},"
        if data is None:
            self._on_finding(f"{title} is missing")
        elif len(data) != stored.bytes or crc32c(data) != stored.checksum:
            self._on_finding(f"{title} does not match its checksum")
