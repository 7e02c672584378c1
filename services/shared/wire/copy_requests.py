"""The keys in a consumer's metadata with which a natsfleet mirror or source asks its origin for notices.

Other servers ignore them. The stream worker reads the same keys. See `docs/design/copies.md`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

_HISTORY_KEY: Final = "_nats.fleet.history"
_REMOVALS_KEY: Final = "_nats.fleet.removals"
_FULL_KEY: Final = "_nats.fleet.full"
_VALUE: Final = re.compile(r"[a-z0-9]{1,20}")


def build_copy_metadata(*, removals: str, is_full: bool) -> dict[str, str]:
    """`removals` comes from the stream worker, and is empty unless the copy is a mirror of a bucket."""
    metadata = {_HISTORY_KEY: "1"}
    if removals:
        metadata[_REMOVALS_KEY] = removals
    if removals and is_full:
        metadata[_FULL_KEY] = "1"
    return metadata


def select_copy_metadata(metadata: Mapping[str, str]) -> dict[str, str]:
    """Return the part of an untrusted request's metadata that `build_copy_metadata` may have written."""
    keys = (_HISTORY_KEY, _REMOVALS_KEY, _FULL_KEY)
    return {key: metadata[key] for key in keys if _VALUE.fullmatch(metadata.get(key, ""))}
