"""Drop-in files: an operator's settings, which are laid over the configuration file that a release ships.

They are the `*.conf` files of one directory, and then those of its subdirectory with the server's name, each in the order
of their names. Blocks merge at every depth. Any other value, also an array, replaces the earlier one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from natsfleet.shared.config.errors import FileError, describe_os_error
from natsfleet.shared.config.schema.merging import CUMULATIVE_BLOCKS
from natsfleet.shared.config.syntax.values import ConfigMap, Value

DIRECTORY_VARIABLE: Final = "NATSFLEET_CONFIG_DIR"

ListDirectory = Callable[[str], list[str]]
"""Returns the names in a directory, or raises OSError."""


def list_drop_ins(directory: str, *, server_name: str, list_directory: ListDirectory) -> list[str]:
    """Return the paths in the order in which they apply. Raise FileError if a directory cannot be read."""
    paths: list[str] = []
    folders = [directory]
    for folder in folders:
        try:
            names = sorted(list_directory(folder))
        except OSError as error:
            raise FileError(f"{DIRECTORY_VARIABLE}: {describe_os_error(error, folder)}") from None
        # Editors keep their lock files under names that start with a dot.
        paths += [f"{folder}/{name}" for name in names if name.lower().endswith(".conf") and not name.startswith(".")]
        if folder == directory and server_name in names:
            folders.append(f"{directory}/{server_name}")
    return paths


def overlay(config: ConfigMap, drop_ins: Iterable[ConfigMap]) -> ConfigMap:
    """Return `config` with the drop-ins applied. Neither is modified."""
    merged = dict(config)
    for drop_in in drop_ins:
        for key, value in drop_in.items():
            # Only top-level keys are matched loosely: further down, a key may be the name of an account.
            earlier = next((name for name in merged if _option_name(name) == _option_name(key)), key)
            merged[key] = _overlay_value(merged.pop(earlier, None), value)
    return merged


def _option_name(key: str) -> str:
    return next((names[0] for names in CUMULATIVE_BLOCKS if key.lower() in names), key.lower())


def _overlay_value(earlier: Value | None, later: Value) -> Value:
    if earlier is None or not isinstance(earlier.data, dict) or not isinstance(later.data, dict):
        return later
    entries = {key: _overlay_value(earlier.data.get(key), value) for key, value in later.data.items()}
    merged = Value(earlier.data | entries, later.at)
    merged.referenced, merged.replaced = later.referenced, later.replaced
    return merged
