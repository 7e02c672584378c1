"""Renders the options of docs/reference/options.md from the schema's tables and the declarations of their fields.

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
from typing import NamedTuple

from msgspec import Struct
from reference_tables import render_table

from natsfleet.shared.config.options.declarations import EdgeOptions
from natsfleet.shared.config.options.fields import Logged, Reload, ReloadRule, Restart, read_declarations
from natsfleet.shared.config.options.node import FleetOptions
from natsfleet.shared.config.schema import edge, fleet
from natsfleet.shared.wire.times import format_go_duration

_GB = 1 << 30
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
    reload: ReloadRule


class Option(NamedTuple):
    """`path` has the names of the fields that lead to it from its outermost block."""

    keys: tuple[str, ...]
    path: tuple[str, ...]
    field: Field
    default: object
    reload: ReloadRule


def render_options() -> dict[str, str]:
    """Return the Markdown of each part, by its name."""
    fleet_rows = [
        (*_format_cells(each), _format_reload(each.reload), _format_description(each, fleet))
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
            name = statement.target.id
            annotation = ast.unparse(statement.annotation.slice.elts[0]).strip("'").removesuffix(" | None")
            description = " ".join(text.partition("\n\n")[0].split())
            fields[name] = Field(annotation, description, read_declarations(block)[name].reload)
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
                reload = each.reload if field.reload is Reload.BY_FIELD else field.reload
                yield each._replace(keys=(key, *each.keys), path=path + each.path, reload=reload)
        elif field.description:
            yield Option((key,), path, field, getattr(owner, name), field.reload)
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
        if isinstance(default, int) and default > 0 and default % _GB == 0:
            default = f"{default // _GB}GB"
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

    text = re.sub(r"`([A-Z_]+_M(?:AX|IN))`", format_constant, option.field.description)
    return text.replace("](docs/reference/", "](").replace("](docs/", "](../")


def _format_reload(rule: ReloadRule) -> str:
    if isinstance(rule, Restart):
        return "no"
    if isinstance(rule, Logged) or rule is Reload.SILENT:
        return "yes"
    return "partly"
