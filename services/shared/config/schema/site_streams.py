"""Schema of the template in `fleet { edge }`: its streams, buckets, object stores and commands."""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Sequence
from typing import Final

from msgspec.structs import replace

from natsfleet.shared.config.declared_json import (
    DOMAIN_PLACEHOLDER,
    OBJECTS_PREFIX,
    SITE_PLACEHOLDER,
    read_field,
    set_field,
)
from natsfleet.shared.config.options.declarations import SiteCommands, SiteStream, StreamDeclaration
from natsfleet.shared.config.schema.declarations import list_declared, parse_declaration
from natsfleet.shared.config.schema.placeholders import check_placeholders
from natsfleet.shared.config.schema.rules import Entry, by_lower_case_key, expect_map, string
from natsfleet.shared.config.syntax.values import Value
from natsfleet.shared.subjects.tokens import covers, is_valid_literal_subject
from natsfleet.shared.wire.quote import quote

_AT_SITE: Final = (SITE_PLACEHOLDER, DOMAIN_PLACEHOLDER)
"""A site's domain is its name."""
_AT_HUB: Final = (SITE_PLACEHOLDER,)
_HUB_ONLY: Final = ("name", "account", "sources", "mirror")
"""The fields of the hub's stream that follow from the template."""
_ORIGINS: Final = ("subjects", "sources", "mirror")
_SHARE_FIELDS: Final = ("max_bytes", "max_msgs", "max_msg_size", "duplicate_window")
"""With `into`, these apply to each site's copy. In the merged stream, they would let one site displace another."""
_COMMON_FIELDS: Final = ("max_age", "num_replicas", "storage", "compression", "placement")
"""With `into`, these apply to the copies and to the merged stream. All others apply to the merged stream alone."""
_STORE_NAME: Final = re.compile(r"[\w-]+", re.ASCII)
_STORE_FIELDS: Final = {"discard": "new", "allow_direct": True, "allow_rollup_hdrs": True}
"""The settings that the client libraries give a new object store."""
_COMMANDS_STREAM: Final = "COMMANDS"
_COMMANDS_PREFIX: Final = "commands"


def parse_streams(entry: Entry) -> tuple[SiteStream, ...]:
    streams = _parse_each(entry, _parse_stream)
    _check_merges(entry, streams)
    return streams


def parse_buckets(entry: Entry) -> tuple[SiteStream, ...]:
    return _parse_each(entry, _parse_bucket)


def parse_objects(entry: Entry) -> tuple[SiteStream, ...]:
    return _parse_each(entry, _parse_store)


def check_stream_name(entry: Entry, name: str) -> str:
    if "." in name or not is_valid_literal_subject(name) or name.split() != [name]:
        raise entry.error(f"{quote(name)} is not the name of a stream")
    return name


def _parse_each(entry: Entry, parse: Callable[[Entry], SiteStream]) -> tuple[SiteStream, ...]:
    streams = list[SiteStream]()
    for each in list_declared(entry):
        with entry.context.diagnostics.collecting():
            expect_map(each.value, f"Expected the declaration of {quote(each.key)} to be a map")
            streams.append(parse(each))
    return tuple(streams)


def _find(block: Entry, key: str) -> Entry | None:
    value = by_lower_case_key(block).get(key)
    return None if value is None else Entry(key, value, block.context)


def _without(block: Entry, *keys: str) -> Entry:
    entries = expect_map(block.value, f"Expected {block.key} to be a map")
    rest = {key: value for key, value in entries.items() if key.lower() not in keys}
    return Entry(block.key, Value(rest, block.value.at), block.context)


def _refuse_keys(block: Entry, keys: Sequence[str], *, place: str) -> None:
    for key in keys:
        if (found := _find(block, key)) is not None:
            raise found.error(f"{place} cannot set {key}")


def _parse_site_side(entry: Entry, *, is_bucket: bool = False) -> StreamDeclaration:
    site = parse_declaration(_without(entry, "hub"), is_bucket=is_bucket, placeholders=_AT_SITE)
    if site.account:
        raise entry.error("a stream of the template has no account; edge has one for all")
    return site


def _find_hub_block(entry: Entry) -> Entry | None:
    """Return the `hub` block under the key of its declaration, unless it is missing or withdrawn."""
    hub = _find(entry, "hub")
    if hub is None or hub.value.data is False:
        return None
    expect_map(hub.value, "Expected hub to be a map, or false")
    _refuse_keys(hub, _HUB_ONLY, place="a hub block")
    return Entry(entry.key, hub.value, entry.context)


def _find_origin(entry: Entry, site: StreamDeclaration) -> str:
    if (mirror := read_field(site, "mirror")) is None:
        return ""
    if not isinstance(mirror, dict) or not isinstance(mirror.get("name"), str) or "external" in mirror:
        raise entry.error("a mirror in the template has the name of the hub's stream, and no domain")
    check_placeholders(entry, mirror["name"], known=_AT_HUB)
    return check_stream_name(entry, mirror["name"])


def _parse_unsent(entry: Entry) -> str:
    unsent = _find(entry, "unsent")
    if unsent is not None and unsent.value.data not in ("keep", "drop"):
        raise entry.error("unsent must be keep or drop")
    return "keep" if unsent is None else string(unsent)


def _parse_stream(entry: Entry, *, is_bucket: bool = False) -> SiteStream:
    site = _parse_site_side(_without(entry, "unsent"), is_bucket=is_bucket)
    origin, unsent = _find_origin(entry, site), _parse_unsent(entry)
    if (block := _find_hub_block(entry)) is None:
        return SiteStream(site, None, origin)
    if is_bucket and not origin:
        raise entry.error("a bucket can have a hub block only if it is a mirror")
    hub = parse_declaration(_without(block, "into"), is_bucket=is_bucket, placeholders=_AT_HUB)
    into = _find(block, "into")
    if into is None or into.value.data is False:
        return SiteStream(site, hub, origin, unsent)
    if origin:
        raise into.error("into merges what the sites store, so a mirror cannot have it")
    _refuse_keys(block, ("discard", "discard_new_per_subject"), place="a hub block with into")
    return SiteStream(site, _build_copy(hub), origin, unsent, _build_merged(into, hub))


def _parse_bucket(entry: Entry) -> SiteStream:
    return _parse_stream(entry, is_bucket=True)


# Merged streams.


def _select_fields(declaration: StreamDeclaration, names: Container[str]) -> StreamDeclaration:
    fields = tuple(each for each in declaration.fields if each.name in names)
    return replace(declaration, fields=fields, confirmed=tuple(name for name in declaration.confirmed if name in names))


def _build_copy(hub: StreamDeclaration) -> StreamDeclaration:
    """A full copy takes no more, so a site never has more in the merged stream than its copy holds."""
    return set_field(_select_fields(hub, _SHARE_FIELDS + _COMMON_FIELDS), "discard", "new")


def _build_merged(into: Entry, hub: StreamDeclaration) -> StreamDeclaration:
    name = string(into)
    check_placeholders(into, name, known=())
    merged = _select_fields(hub, [each.name for each in hub.fields if each.name not in _SHARE_FIELDS])
    for field in merged.fields:
        check_placeholders(into, read_field(merged, field.name), field=field.name, known=())
    # With a window, a site could use up the message IDs of another.
    return replace(set_field(merged, "duplicate_window", 0), name=check_stream_name(into, name))


def _list_stored_subjects(site: StreamDeclaration) -> list[str]:
    subjects, transform = read_field(site, "subjects"), read_field(site, "subject_transform")
    stored = [str(each) for each in subjects] if isinstance(subjects, list) and subjects else [site.name]
    if read_field(site, "sources"):
        stored.append(">")
    if isinstance(transform, dict):
        source = str(transform.get("src") or ">")
        stored = [each for each in stored if not covers(source, each)]
        stored.append(str(transform.get("dest", "")))
    return [each.replace(DOMAIN_PLACEHOLDER, SITE_PLACEHOLDER) for each in stored]


def _check_merges(entry: Entry, streams: Sequence[SiteStream]) -> None:
    """No two sites share a subject if all subjects have the site's name as the same token."""
    positions, fields = dict[str, int](), dict[str, dict[str, bytes]]()
    for each in streams:
        if each.merged is None:
            continue
        name, place = each.merged.name, f"{each.site.name} goes into {each.merged.name}"
        check_placeholders(entry, each.site.name, known=())
        own_fields = {field.name: field.json for field in each.merged.fields}
        if fields.setdefault(name, own_fields) != own_fields:
            raise entry.error(f"{place}, so its hub block must give {name} the same fields as the earlier one")
        for subject in _list_stored_subjects(each.site):
            tokens = subject.split(".")
            position = tokens.index(SITE_PLACEHOLDER) if SITE_PLACEHOLDER in tokens else -1
            if position < 0 or positions.setdefault(name, position) != position:
                raise entry.error(
                    f"{place}, so each subject that it stores needs the token {SITE_PLACEHOLDER} at the same "
                    f"position, got {quote(subject)}; a subject_transform can add it"
                )


# Object stores.


def _parse_store(entry: Entry) -> SiteStream:
    """The subjects of an object have the name of its store, so the mirror has the name of its origin."""
    _refuse_keys(entry, ("subjects", "sources"), place="an object store of the template")
    site = _parse_site_side(entry)
    if not _STORE_NAME.fullmatch(name := site.name):
        raise entry.error(f"an object store's name may have only letters, digits, - and _, got {quote(name)}")
    stream = OBJECTS_PREFIX + name
    if read_field(site, "mirror") not in (None, {"name": name}, {"name": stream}):
        raise entry.error("an object store of the template mirrors the whole store of the same name at the hub")
    site = _build_store(set_field(site, "mirror", {"name": stream}), stream)
    if (block := _find_hub_block(entry)) is None:
        return SiteStream(site, None, stream)
    _refuse_keys(block, ("subjects", "into"), place="an object store's hub block")
    hub = parse_declaration(block, is_bucket=False, placeholders=_AT_HUB)
    hub = set_field(hub, "subjects", [f"$O.{name}.C.>", f"$O.{name}.M.>"])
    return SiteStream(site, _build_store(hub, stream), stream)


def _build_store(declaration: StreamDeclaration, stream: str) -> StreamDeclaration:
    for name, value in _STORE_FIELDS.items():
        if read_field(declaration, name) is None:
            declaration = set_field(declaration, name, value)
    return replace(declaration, name=stream)


# Commands.


def parse_commands(entry: Entry) -> SiteCommands | None:
    if entry.value.data is False:
        return None
    expect_map(entry.value, "Expected commands to be a map, or false")
    _refuse_keys(entry, _ORIGINS, place="commands")
    entry = Entry(_COMMANDS_STREAM, entry.value, entry.context)
    site = _parse_site_side(_without(entry, "prefix"))
    given = _find(entry, "prefix")
    prefix = _COMMANDS_PREFIX if given is None else string(given)
    check_placeholders(entry, [site.name, prefix], known=())
    if not is_valid_literal_subject(prefix) or prefix.split() != [prefix]:
        raise entry.error(f"the prefix of commands must be a subject without wildcards, got {quote(prefix)}")
    block = _find_hub_block(entry) or Entry(entry.key, Value({}, entry.value.at), entry.context)
    _refuse_keys(block, ("subjects", "retention", "into"), place="the hub block of commands")
    hub = parse_declaration(block, is_bucket=False, placeholders=())
    hub = set_field(hub, "subjects", [f"{prefix}.all.>", f"{prefix}.group.*.>", f"{prefix}.site.*.>"])
    return SiteCommands(site, replace(hub, name=check_stream_name(entry, site.name)), prefix)
