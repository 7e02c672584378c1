"""Finds the changed options whose declarations say `Restart` or `Logged`, and words their refusals and log lines."""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import asdict

from natsfleet.shared.config.options.fields import Group, Logged, Option, Reload, Restart, read_declarations
from natsfleet.shared.config.units import format_bool
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.times import format_go_duration

REDACTED: Final = "[REDACTED]"


class RefusedChangeError(Exception):
    """A change needs a restart."""


class Change(Struct, frozen=True, kw_only=True):
    """A changed option. `path` leads to its field, as in `log.debug`, and `name` is what messages call it."""

    path: str
    name: str
    rule: Restart | Logged
    old: object
    new: object

    def is_within(self, path: str) -> bool:
        return self.path == path or self.path.startswith(f"{path}.")

    def format_value(self, value: object) -> str:
        if self.rule.style in ("redacted", "hidden"):
            return REDACTED if value else ""
        if self.rule.style == "digest":
            return _format_digest(value)
        if self.rule.style == "plain" and isinstance(value, str):
            return value
        if self.path.endswith("_ns") and isinstance(value, int):
            return format_go_duration(value)
        return _format_as_in_file(value)

    def format_refusal(self) -> str:
        if self.rule.style == "hidden":
            return f"config reload not supported for {self.name}"
        return format_refusal(self.name, self.format_value(self.old), self.format_value(self.new))

    def format_line(self) -> str:
        if self.rule.style == "hidden":
            return f"Reloaded: {self.name}"
        return f"Reloaded: {self.name} = {self.format_value(self.new)}"


class Changes:
    """The changes between two records, from which the caller takes some in an order of its own, and then the rest."""

    def __init__(self, old: Struct, new: Struct, *, kind: type[Restart | Logged]) -> None:
        self._left = [change for change in _find_changes(old, new, path="", block="") if isinstance(change.rule, kind)]

    def take(self, *paths: str) -> list[Change]:
        """Remove and return the changes of these fields, or of the fields in these blocks."""
        taken: list[Change] = []
        for path in paths:
            taken += [change for change in self._left if change.is_within(path)]
            self._left = [change for change in self._left if not change.is_within(path)]
        return taken

    def take_rest(self) -> list[Change]:
        """Remove and return all remaining changes, in the order of their fields."""
        rest = self._left
        self._left = []
        return rest


def format_refusal(name: str, old: str, new: str) -> str:
    return f"config reload not supported for {name}: old={old}, new={new}"


def _find_changes(old: Struct, new: Struct, *, path: str, block: str) -> Iterator[Change]:
    """`path` and `block` are the prefixes of the paths and of the names."""
    for field, declaration in read_declarations(type(old)).items():
        rule = declaration.reload
        before = getattr(old, field)
        after = getattr(new, field)
        key = declaration.names.split()[0] if isinstance(declaration, Option) else field
        if isinstance(rule, Restart | Logged) and before != after:
            yield Change(path=path + field, name=rule.name or block + key, rule=rule, old=before, new=after)
        elif rule is Reload.BY_FIELD and before != after:
            defaults = type(before or after)()  # A block that is absent has its defaults.
            inner_block = block if isinstance(declaration, Group) else f"{block}{key} "
            yield from _find_changes(before or defaults, after or defaults, path=f"{path}{field}.", block=inner_block)


def _format_as_in_file(value: object) -> str:
    if isinstance(value, Struct):
        entries = [f"{name}: {_format_as_in_file(each)}" for name, each in asdict(value).items()]
        return f"{{{', '.join(entries)}}}"
    if isinstance(value, tuple):
        return f"[{', '.join(map(_format_as_in_file, value))}]"
    if isinstance(value, bool):
        return format_bool(value)
    if isinstance(value, str):
        return quote(value)
    return "none" if value is None else str(value)


def _format_digest(secret: object) -> str:
    text = repr(sorted(secret.items())) if isinstance(secret, Mapping) else str(secret)
    return f"digest {zlib.crc32(text.encode(errors='surrogateescape')):08x}"
