"""What configurations of streams and consumers have in common: values of every member, and what of them is shown.

A configuration is a dict with every member, in the order in which answers have them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final, TypeAlias

from msgspec import Struct

from services.jetstream_node.decoding import Shape
from services.shared.telemetry.release import COMPATIBLE_RELEASE

Config: TypeAlias = dict[str, Any]

API_LEVEL: Final = 5
REQUIRED_LEVEL: Final = "_nats.req.level"
_LEVEL: Final = "_nats.level"
_VERSION: Final = "_nats.ver"
NAME_CHARS_MAX: Final = 255
DESCRIPTION_BYTES_MAX: Final = 4096
METADATA_BYTES_MAX: Final = 131_072
_NOT_IN_NAMES: Final = re.compile(r"[ \t\r\n\f.*>\\/]")


class Member(Struct, frozen=True):
    """A member of a configuration: how it is read, its value when nothing is said, whether that is shown, too."""

    name: str
    shape: Shape
    unset: Any
    always: bool = False


def filled(members: Sequence[Member], given: Mapping[str, Any]) -> Config:
    """What was given, and the rest as if nothing was said."""
    return {member.name: given.get(member.name, _copied(member.unset)) for member in members}


def _copied(value: Any) -> Any:
    return value.copy() if isinstance(value, list | dict) else value


def shown(members: Sequence[Member], config: Config, *, versions: bool = False) -> Config:
    """What answers have of a configuration; with `versions` also what this server is."""
    visible = {
        member.name: config[member.name] for member in members if member.always or config[member.name] != member.unset
    }
    if versions:
        metadata = visible.pop("metadata", {}) | {_LEVEL: str(API_LEVEL), _VERSION: COMPATIBLE_RELEASE}
        return {
            member.name: dict(sorted(metadata.items())) if member.name == "metadata" else visible[member.name]
            for member in members
            if member.name in visible or member.name == "metadata"
        }
    return visible


def with_level(config: Config, level: int) -> Config:
    """The configuration with the API level that it needs, in place of what clients send back."""
    own = {name: text for name, text in config["metadata"].items() if name not in (_LEVEL, _VERSION, REQUIRED_LEVEL)}
    return config | {"metadata": dict(sorted({**own, REQUIRED_LEVEL: str(level)}.items()))}


def is_name(text: str) -> bool:
    """Whether a text may name a stream or a consumer, its length aside."""
    return not _NOT_IN_NAMES.search(text)


def bytes_of(metadata: Mapping[str, str]) -> int:
    """What metadata take."""
    return sum(len(name.encode()) + len(text.encode()) for name, text in metadata.items())
