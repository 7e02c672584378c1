"""Schema of `fleet { edge }`: the rights and the streams of the sites that a hub enrols."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Final

from services.shared.config.options.declarations import EdgeOptions, SiteGrant, SiteStream, StreamDeclaration
from services.shared.config.schema.declarations import list_declared, parse_declaration
from services.shared.config.schema.jetstream import parse_size
from services.shared.config.schema.rules import Entry, derive_table, expect_map, read_record
from services.shared.config.site_template import SITE_PLACEHOLDER, TEMPLATE_BYTES_MAX, build_site_template
from services.shared.config.syntax.values import Value
from services.shared.subjects.tokens import is_valid_literal_subject, is_valid_subject
from services.shared.wire.edge import NAME_CHARS_MAX, find_name_error
from services.shared.wire.quote import quote
from services.shared.wire.untrusted_json import parse_json

_HUB_ONLY: Final = ("name", "account", "sources", "mirror")
"""The fields of the hub's stream that follow from the template."""
_MISSPELLED: Final = re.compile(r"\{\{\s*site\b[^}\"]*\}*|\{site(\(\))?\}", re.IGNORECASE)


def parse_edge(entry: Entry) -> EdgeOptions:
    edge = read_record(entry, EdgeOptions(), _RULES, expected="Expected edge to be a map, or false")
    if len(json.dumps(build_site_template(edge, "x" * NAME_CHARS_MAX))) > TEMPLATE_BYTES_MAX:
        raise entry.error(f"the streams and buckets of edge exceed {TEMPLATE_BYTES_MAX >> 10} KiB of JSON")
    return edge


def _texts(entry: Entry) -> tuple[str, ...]:
    data = entry.value.data
    texts = [each.data for each in data] if isinstance(data, list) else [data]
    if not all(isinstance(text, str) for text in texts):
        raise entry.error(f"{entry.key} must be a text or an array of them")
    for text in map(str, texts):
        if "{{" in text.replace(SITE_PLACEHOLDER, ""):
            raise entry.error(f"the only placeholder is {SITE_PLACEHOLDER}, got {quote(text)}")
    return tuple(map(str, texts))


def parse_subjects(entry: Entry) -> tuple[str, ...]:
    for subject in (subjects := _texts(entry)):
        if not is_valid_subject(subject) or subject.split() != [subject]:
            raise entry.error(f"{quote(subject)} is not a valid subject")
    return subjects


def _check_stream_name(entry: Entry, name: str) -> str:
    if "." in name or not is_valid_literal_subject(name) or name.split() != [name]:
        raise entry.error(f"{quote(name)} is not the name of a stream")
    return name


def parse_stream_names(entry: Entry) -> tuple[str, ...]:
    return tuple(_check_stream_name(entry, name) for name in _texts(entry))


def parse_copy_size(entry: Entry) -> int:
    size = parse_size(entry, entry.key)
    if size <= 0 and size != -1:
        raise entry.error(f"{entry.key} must be a size such as 10GB, or -1 for no limit, got {size}")
    return size


def parse_groups(entry: Entry) -> Mapping[str, SiteGrant]:
    return _grants(entry, are_sites=False)


def parse_sites(entry: Entry) -> Mapping[str, SiteGrant]:
    return _grants(entry, are_sites=True)


def _grants(entry: Entry, *, are_sites: bool) -> Mapping[str, SiteGrant]:
    grants = dict[str, SiteGrant]()
    for each in list_declared(entry):
        if are_sites and (error := find_name_error(each.key)):
            raise each.error(error)
        grants[each.key] = read_record(each, SiteGrant(), _GRANT_RULES, expected=f"Expected {each.key} to be a map")
    return grants


def parse_streams(entry: Entry) -> tuple[SiteStream, ...]:
    return _template(entry, are_buckets=False)


def parse_buckets(entry: Entry) -> tuple[SiteStream, ...]:
    return _template(entry, are_buckets=True)


def _template(entry: Entry, *, are_buckets: bool) -> tuple[SiteStream, ...]:
    streams = list[SiteStream]()
    for each in list_declared(entry):
        with entry.context.diagnostics.collecting():
            streams.append(_site_stream(each, is_bucket=are_buckets))
    return tuple(streams)


def _parse_with_placeholders(entry: Entry, *, is_bucket: bool) -> StreamDeclaration:
    """Other text in double braces is left alone, because subject transforms have functions of their own."""
    declaration = parse_declaration(entry, is_bucket=is_bucket)
    for text in (declaration.name, *(str(each.json, "utf-8") for each in declaration.fields)):
        if found := _MISSPELLED.search(text.replace(SITE_PLACEHOLDER, "")):
            raise entry.error(f"{quote(found[0])} misspells {SITE_PLACEHOLDER}")
    return declaration


def _site_stream(entry: Entry, *, is_bucket: bool) -> SiteStream:
    block = expect_map(entry.value, f"Expected the declaration of {quote(entry.key)} to be a map")
    own = Value({key: value for key, value in block.items() if key.lower() not in ("hub", "unsent")}, entry.value.at)
    site = _parse_with_placeholders(Entry(entry.key, own, entry.context), is_bucket=is_bucket)
    if site.account:
        raise entry.error("a stream of the template has no account; edge has one for all")
    origin = ""
    for field in site.fields:
        if field.name == "mirror":
            mirror = parse_json(field.json)
            if not isinstance(mirror, dict) or not isinstance(mirror.get("name"), str) or "external" in mirror:
                raise entry.error("a mirror in the template has the name of the hub's stream, and no domain")
            origin = _check_stream_name(entry, mirror["name"])
    fields = next((value for key, value in block.items() if key.lower() == "hub"), None)
    unsent = next((value.data for key, value in block.items() if key.lower() == "unsent"), "keep")
    if unsent not in ("keep", "drop"):
        raise entry.error("unsent must be keep or drop")
    if fields is None or fields.data is False:
        return SiteStream(site, None, origin)
    if is_bucket and not origin:
        raise entry.error("a bucket can have a hub block only if it is a mirror")
    for key in expect_map(fields, "Expected hub to be a map, or false"):
        if key.lower() in _HUB_ONLY:
            raise entry.error(f"a hub block cannot set {key}")
    hub = _parse_with_placeholders(Entry(entry.key, fields, entry.context), is_bucket=is_bucket)
    return SiteStream(site, hub, origin, str(unsent))


_GRANT_RULES: Final = derive_table(SiteGrant)
_RULES: Final = derive_table(EdgeOptions)

RULES_BY_BLOCK: Final = {EdgeOptions: _RULES}
"""The reference has a row for each key, with the docstring of its field."""
