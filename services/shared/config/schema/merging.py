"""Merges the top-level blocks that add up when they are repeated.

`fleet` blocks merge at every depth. nats-server keeps only the last of two blocks with the same key, but applies both if
they are spelled differently, such as `leafnodes` and `leaf`.

Each merge has a name by which it can be left out (see `fallbacks`). Only the last block then counts.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from services.shared.config.options.node import FleetOptions
from services.shared.config.syntax.parser import is_same_data
from services.shared.config.syntax.values import ConfigMap, Value
from services.shared.wire.quote import quote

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
_UNKNOWN_FLEET_KEYS: Final = "fleet"
_DECLARATIONS: Final = ("streams", "buckets", "edge")
"""Their merges cannot be left out, because no release has had them without merging them."""
_MAPS_OF_NAMES: Final = ("streams", "buckets", "metadata", "groups", "sites")
"""The blocks in `fleet` whose keys are no options, so that their letter case matters."""


class MergedConfig(NamedTuple):
    """The file with its blocks merged. `merges` names those that make a difference, whether left out or not."""

    config: ConfigMap
    merges: list[str]
    warnings: list[str]


class _Definition(NamedTuple):
    key: str
    value: Value


def merge_blocks(config: ConfigMap, *, left_out: Mapping[str, str]) -> MergedConfig:
    """Merge repeated blocks without modifying `config`. `left_out` gives the reason for each merge to leave out."""
    merged = MergedConfig(dict(config), [], [])
    for names in CUMULATIVE_BLOCKS:
        _merge_spellings(merged, names, reason=left_out.get(names[0], ""))
    _merge_fleet(merged, left_out)
    return merged


def _merge_spellings(merged: MergedConfig, names: tuple[str, ...], *, reason: str) -> None:
    blocks = [
        _Definition(key, value)
        for key, value in merged.config.items()
        if key.lower() in names and isinstance(value.data, dict) and not value.referenced
    ]
    if len(blocks) < 2:
        return
    merged.merges.append(names[0])
    last = blocks[-1]
    outcome = f"cannot be merged with it, because {reason}" if reason else "is merged with it"
    merged.warnings.extend(
        f"{last.value.at}: {quote(last.key)} repeats the block at {block.value.at} and {outcome}"
        for block in blocks[:-1]
    )
    if reason:
        return
    groups: dict[str, list[Value]] = {}
    for block in blocks:
        del merged.config[block.key]
        for key, value in _definitions(block.value):
            groups.setdefault(key, []).append(value)
    combined = Value({key: _last_of(values) for key, values in groups.items()}, last.value.at)
    combined.replaced = [replaced for block in blocks for replaced in block.value.replaced or ()]
    merged.config[last.key] = combined


def _merge_fleet(merged: MergedConfig, left_out: Mapping[str, str]) -> None:
    spellings = {key: value for key, value in merged.config.items() if key.lower() == "fleet"}
    if not spellings:
        return
    last = next(reversed(spellings.values()))
    key, fleet = _merge_deeply(_definitions(Value(spellings, last.at)))
    if not isinstance(fleet.data, dict) or not isinstance(last.data, dict):
        return
    own: dict[str, ConfigMap] = {}
    for name, value in last.data.items():
        own.setdefault(name.lower(), {})[name] = value
    options: ConfigMap = {}
    for name, value in fleet.data.items():
        is_known = name.lower() in FleetOptions.__struct_fields__
        merge = f"fleet.{name.lower()}" if is_known else _UNKNOWN_FLEET_KEYS
        unmerged = own.get(name.lower(), {})
        differs = name not in unmerged or len(unmerged) > 1 or not is_same_data(unmerged[name].data, value.data)
        if differs and name.lower() not in _DECLARATIONS:
            merged.merges.append(merge)
        if differs and merge in left_out:
            options |= unmerged
            if is_known or not value.referenced:
                reason = left_out[merge] if is_known else "it is not an option of the fleet block"
                merged.warnings.append(_describe_left_out(name, value, is_in_last=bool(unmerged), reason=reason))
        else:
            options[name] = value
    for spelling in spellings:
        del merged.config[spelling]
    fleet.data = options
    merged.config[key] = fleet


def _describe_left_out(key: str, value: Value, *, is_in_last: bool, reason: str) -> str:
    outcome = "is not merged with its other definitions" if is_in_last else "is ignored"
    return f"{value.at}: {quote(key)} {outcome}, because {reason}"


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
