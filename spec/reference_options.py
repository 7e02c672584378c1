"""Renders the options of docs/reference.md from the schema's tables and the fields that they set.

The first paragraph of a field's docstring is its description. A constant of the schema's module that the docstring
names in backquotes is replaced by its value, and the target of a link is a path from the repository's root.
"""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Iterator
from functools import cache
from itertools import pairwise
from types import ModuleType
from typing import Any, NamedTuple

from msgspec import Struct
from msgspec.structs import replace
from reference_tables import render_table

from services.shared.config.options.declarations import EdgeOptions
from services.shared.config.options.node import FleetOptions, Options
from services.shared.config.reload.diff import ReloadAccepted, diff_options
from services.shared.config.schema import edge, fleet
from services.shared.wire.times import format_go_duration

_TYPES = {
    r"bool": "boolean",
    r"str|LinkAddress": "text",
    r"int": "number",
    r"(tuple|frozenset)\[str\b.*": "list",
}
"""The name of a type, by the pattern of its annotation. Any other type is a block."""


class Field(NamedTuple):
    annotation: str
    description: str


class Option(NamedTuple):
    """`path` has the names of the fields that lead to it from its outermost block."""

    keys: tuple[str, ...]
    path: tuple[str, ...]
    field: Field
    default: object


def render_options() -> dict[str, str]:
    """Return the Markdown of each part, by its name."""
    fleet_rows = [
        (*_format_cells(each), _probe_reload(each), _format_description(each, fleet))
        for each in _list_options(FleetOptions(), fleet)
    ]
    edge_rows = [(*_format_cells(each), _format_description(each, edge)) for each in _list_options(EdgeOptions(), edge)]
    return {
        "fleet options": render_table(("Option", "Type", "Default", "Reloadable", "Meaning"), fleet_rows),
        "edge options": render_table(("Option", "Type", "Default", "Meaning"), edge_rows),
    }


@cache
def _read_fields(block: type) -> dict[str, Field]:
    """Read the source, because Python discards the docstring of a field."""
    [definition] = ast.parse(inspect.getsource(block)).body
    fields = {}
    for statement, following in pairwise([*definition.body, None]):
        if isinstance(statement, ast.AnnAssign):
            text = ast.literal_eval(following.value) if isinstance(following, ast.Expr) else ""
            annotation = ast.unparse(statement.annotation).removesuffix(" | None")
            fields[statement.target.id] = Field(annotation, " ".join(text.partition("\n\n")[0].split()))
    return fields


def _create_block(field: Field) -> Struct | None:
    """Return the defaults of a block inside `fleet` that has a table of its own."""
    return next((block() for block in fleet.RULES_BY_BLOCK if block.__name__ == field.annotation), None)


def _list_options(block: Struct, schema: ModuleType) -> Iterator[Option]:
    for key, rule in schema.RULES_BY_BLOCK[type(block)].items():
        *parents, name = path = tuple(rule.field.split("."))
        owner = block
        for parent in parents:
            owner = getattr(owner, parent)
        field = _read_fields(type(owner))[name]
        if (inner := _create_block(field)) is not None:
            for each in _list_options(inner, schema):
                yield each._replace(keys=(key, *each.keys), path=path + each.path)
        elif field.description:
            yield Option((key,), path, field, getattr(owner, name))
        else:
            raise ValueError(f"give the field {type(owner).__name__}.{name} a docstring")


def _format_cells(option: Option) -> tuple[str, str, str]:
    """Return the name, the type and the default."""
    name = " { ".join(option.keys) + " }" * (len(option.keys) - 1)
    field, default = option.path[-1], option.default
    kind = next((kind for pattern, kind in _TYPES.items() if re.fullmatch(pattern, option.field.annotation)), "block")
    if field.endswith("_ns"):
        kind, default = "duration", (default and format_go_duration(default)) or None
    elif "_bytes" in field:
        kind = "size"
    elif isinstance(default, str):
        kind = "text"
    if isinstance(default, int):
        return f"`{name}`", kind, str(default).lower()
    return f"`{name}`", kind, f"`{default}`" if default else "none"


def _format_description(option: Option, schema: ModuleType) -> str:
    def format_constant(found: re.Match[str]) -> str:
        if not isinstance(value := getattr(schema, found[1], None), int):
            raise ValueError(f"the docstring of {option.path[-1]} names {found[1]}, which {schema.__name__} lacks")
        return f"{value >> 10} KiB" if "_BYTES_" in found[1] and value % 1024 == 0 else f"{value:,}"

    return re.sub(r"`([A-Z_]+_M(?:AX|IN))`", format_constant, option.field.description).replace("](docs/", "](")


def _probe_reload(option: Option) -> str:
    """Ask the server's own check whether a reload may change the option, or each field of a block."""
    block = getattr(fleet, option.field.annotation, None)
    if option.default is None and hasattr(block, "__struct_fields__"):
        old = block()
        changes = [
            (old, replace(old, **{name: _change(getattr(old, name))}))
            for name in old.__struct_fields__
            if isinstance(getattr(old, name), int | str)
        ]
    else:
        changes = [(option.default, _change(option.default))]
    results = set()
    for values in changes:
        before, after = (Options(fleet=_set(FleetOptions(), option.path, value)) for value in values)
        results.add(isinstance(diff_options(old=before, new=after), ReloadAccepted))
    return "partly" if len(results) > 1 else "yes" if True in results else "no"


def _change(value: object) -> object:
    if value is None or isinstance(value, bool):
        return not value
    if isinstance(value, int):
        return value + 1
    if isinstance(value, str):
        return f"{value}x"
    return type(value)("x") if isinstance(value, tuple | frozenset) else {"x": "x"}


def _set(block: Struct, path: tuple[str, ...], value: Any) -> Any:
    name, *rest = path
    if rest:
        value = _set(_create_block(_read_fields(type(block))[name]), tuple(rest), value)
    return replace(block, **{name: value})
