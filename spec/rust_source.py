"""Reads declarations from Rust source that rustfmt has formatted: types, constants and function signatures."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

OPTIONAL_MARKER = "// The remaining fields are optional in Python."
_PREAMBLE = r"((?:[ ]*(?:///|#\[)[^\n]*\n)*)"
"""The doc comments and attributes before an item."""


@dataclass(frozen=True)
class Type:
    """A type without its path and lifetimes. A slice is named `[]`, an array `[N]` and a tuple `()`."""

    name: str
    arguments: tuple[Type, ...] = ()


@dataclass(frozen=True)
class Field:
    """A field or a parameter. `is_omitted` says that its JSON form is left out while it has its default."""

    name: str
    type: Type
    doc: str = ""
    is_optional: bool = False
    is_omitted: bool = False


@dataclass(frozen=True)
class Variant:
    """A variant with named `fields`, with one unnamed `value`, or with neither."""

    name: str
    doc: str
    fields: tuple[Field, ...] | None
    value: Type | None


@dataclass(frozen=True)
class Item:
    """A struct, an enum, or a constant with its `value`."""

    name: str
    doc: str
    fields: tuple[Field, ...] | None = None
    variants: tuple[Variant, ...] = ()
    value: str = ""


@dataclass(frozen=True)
class Function:
    """A function or a method, with the text of its attributes."""

    name: str
    doc: str
    attributes: str
    parameters: tuple[Field, ...]
    result: Type


def split_list(text: str) -> list[str]:
    """Split text at the commas that are outside brackets."""
    parts, depth = [""], 0
    for character in text:
        depth += (character in "<([{") - (character in ">)]}")
        if character == "," and depth == 0:
            parts.append("")
        else:
            parts[-1] += character
    return [part.strip() for part in parts if part.strip()]


def parse_type(text: str) -> Type:
    """Parse a type. A reference counts as the type that it refers to."""
    text = re.sub(r"^&('\w+ )?(mut )?", "", text.strip())
    if text.startswith("["):
        element, length = re.fullmatch(r"\[(.*?)(?:; (\d+))?\]", text).groups("")
        return Type(f"[{length}]", (parse_type(element),))
    name, arguments = (
        ("()", text[1:-1]) if text.startswith("(") else re.fullmatch(r"([\w:]+)(?:<(.*)>)?", text).groups("")
    )
    types = tuple(parse_type(part) for part in split_list(arguments) if not part.startswith("'"))
    return Type(name.rpartition("::")[2], types)


def read_doc(preamble: str) -> str:
    """Return the text of the doc comments, without the brackets of links."""
    text = "\n".join(re.findall(r"(?m)^ */// ?(.*)$", preamble))
    return re.sub(r"\[(`[^`]*`)\]", r"\1", text)


def _read_members(body: str) -> Iterator[tuple[str, str]]:
    """Yield the comments and attributes of each field or variant, and its text."""
    preamble, text = "", ""
    for line in map(str.strip, body.splitlines()):
        if not text and (not line or line.startswith(("//", "#["))):
            preamble += line + "\n"
            continue
        text += line + "\n"
        code = re.sub(r"//.*", "", text)
        if code.count("{") == code.count("}"):
            yield from ((preamble, part) for part in ([text.rstrip(",\n")] if "{" in code else split_list(text)))
            preamble, text = "", ""


def _read_fields(body: str) -> tuple[Field, ...]:
    fields, is_optional = [], False
    for preamble, text in _read_members(body):
        is_optional |= OPTIONAL_MARKER in preamble
        name, _, kind = text.removeprefix("pub ").partition(": ")
        is_omitted = "skip_serializing_if" in preamble
        has_default = is_optional or is_omitted or "#[serde(default)]" in preamble
        fields.append(Field(name, parse_type(kind), read_doc(preamble), has_default, is_omitted))
    return tuple(fields)


def _read_variants(body: str) -> Iterator[Variant]:
    for preamble, text in _read_members(body):
        name, fields, value = re.fullmatch(r"(\w+)(?: \{(.*)\}|\((.*)\))?", text, re.DOTALL).groups()
        yield Variant(
            name, read_doc(preamble), None if fields is None else _read_fields(fields), value and parse_type(value)
        )


def find_item(source: str, name: str) -> Item | None:
    """Return the public struct, enum or constant with this name."""
    if f" {name}" not in source:
        return None
    if found := re.search(rf"(?m)^{_PREAMBLE}pub const {name}: \w+ = ([^;]*);", source):
        return Item(name, read_doc(found[1]), value=found[2])
    if found := re.search(rf"(?m)^{_PREAMBLE}pub (struct|enum) {name} \{{\n((?s:.*?))\n\}}", source):
        if found[2] == "struct":
            return Item(name, read_doc(found[1]), fields=_read_fields(found[3]))
        return Item(name, read_doc(found[1]), variants=tuple(_read_variants(found[3])))
    return None


def read_functions(source: str, *, indent: int, attribute: str = "") -> Iterator[Function]:
    """Yield the functions at this indentation that have `attribute`. Their parameters include no `self`."""
    pattern = rf"(?m)^{_PREAMBLE}[ ]{{{indent}}}fn (\w+)(?:<[^>]*>)?\(((?s:.*?))\)(?: -> ([^{{]*))? \{{"
    for preamble, name, parameters, result in re.findall(pattern, source):
        if attribute not in preamble:
            continue
        named = [part.partition(": ") for part in split_list(parameters) if ": " in part]
        fields = tuple(Field(name, parse_type(kind)) for name, _, kind in named)
        attributes = "".join(re.findall(r"(?m)^ *(#\[.*)$", preamble))
        yield Function(name, read_doc(preamble), attributes, fields, parse_type(result or "()"))


def find_doc(source: str, declaration: str) -> str:
    """Return the doc comment of the item whose declaration matches a pattern."""
    return read_doc(re.search(rf"(?m)^{_PREAMBLE}{declaration}", source)[1])
