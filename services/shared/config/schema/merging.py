"""Merges the top-level blocks that add up when they are repeated.

`fleet` blocks merge at every depth. nats-server keeps only the last of two blocks with the same key, but applies both if
they are spelled differently, such as `leafnodes` and `leaf`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from natsfleet.shared.config.syntax.values import ConfigMap, Value
from natsfleet.shared.wire.quote import quote

# Accounts come first, because the other blocks refer to them.
CUMULATIVE_BLOCKS: Final = (
    ("accounts",),
    ("jetstream",),
    ("cluster",),
    ("gateway",),
    ("leafnodes", "leaf"),
    ("websocket", "ws"),
    ("mqtt",),
)
_MAPS_OF_NAMES: Final = ("streams", "buckets", "objects", "metadata", "groups", "sites")
"""The blocks in `fleet` whose keys are no options, so that their letter case matters."""


class MergedConfig(NamedTuple):
    """The file with its blocks merged."""

    config: ConfigMap
    warnings: list[str]


class _Definition(NamedTuple):
    key: str
    value: Value


def merge_blocks(config: ConfigMap) -> MergedConfig:
    """Merge repeated blocks without modifying `config`."""
    merged = MergedConfig(dict(config), [])
    for names in CUMULATIVE_BLOCKS:
        _merge_spellings(merged, names)
    _merge_fleet(merged)
    return merged


def _merge_spellings(merged: MergedConfig, names: tuple[str, ...]) -> None:
    blocks = [
        _Definition(key, value)
        for key, value in merged.config.items()
        if key.lower() in names and isinstance(value.data, dict) and not value.referenced
    ]
    if len(blocks) < 2:
        return
    last = blocks[-1]
    merged.warnings.extend(
        f"{last.value.at}: {quote(last.key)} repeats the block at {block.value.at} and is merged with it"
        for block in blocks[:-1]
    )
    groups: dict[str, list[Value]] = {}
    for block in blocks:
        del merged.config[block.key]
        for key, value in _definitions(block.value):
            groups.setdefault(key, []).append(value)
    combined = Value({key: _last_of(values) for key, values in groups.items()}, last.value.at)
    combined.replaced = [replaced for block in blocks for replaced in block.value.replaced or ()]
    merged.config[last.key] = combined


def _merge_fleet(merged: MergedConfig) -> None:
    spellings = {key: value for key, value in merged.config.items() if key.lower() == "fleet"}
    if not spellings:
        return
    last = next(reversed(spellings.values()))
    key, fleet = _merge_deeply(_definitions(Value(spellings, last.at)))
    if not isinstance(fleet.data, dict) or not isinstance(last.data, dict):
        return
    for spelling in spellings:
        del merged.config[spelling]
    merged.config[key] = fleet


def _definitions(block: Value) -> list[_Definition]:
    """Return the entries of a map in the order of the file, including those that a repeated key replaced."""
    entries = block.data.items() if isinstance(block.data, dict) else ()
    found = [_Definition(key, each) for key, value in entries for each in (*(value.replaced or ()), value)]
    return sorted(found, key=lambda definition: definition.value.order)


def _merge_deeply(definitions: list[_Definition]) -> _Definition:
    """Combine the definitions of one key. Maps merge, with keys in any letter case, and otherwise the last one wins."""
    values = [definition.value for definition in definitions]
    result = _last_of(values)
    if isinstance(result.data, dict):
        result.replaced = [value for value in values if not isinstance(value.data, dict)]
        entries = (entry for value in values for entry in _definitions(value))
        groups = _group_by_key(entries, keeps_case=definitions[-1].key.lower() in _MAPS_OF_NAMES)
        result.data = dict(map(_merge_deeply, groups))
    return _Definition(definitions[-1].key, result)


def _group_by_key(definitions: Iterable[_Definition], *, keeps_case: bool) -> Iterable[list[_Definition]]:
    groups: dict[str, list[_Definition]] = {}
    for definition in definitions:
        groups.setdefault(definition.key if keeps_case else definition.key.lower(), []).append(definition)
    return groups.values()


def _last_of(values: list[Value]) -> Value:
    """Return a copy of the last value that records the others as replaced."""
    *replaced, last = values
    result = Value(last.data, last.at)
    result.referenced, result.replaced = last.referenced, replaced
    return result
