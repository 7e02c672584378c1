"""Schema of `fleet { edge }`: the rights and the streams of the sites that a hub enrols."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Final

from natsfleet.shared.config.declared_json import SITE_PLACEHOLDER
from natsfleet.shared.config.options.declarations import EdgeOptions, SiteGrant
from natsfleet.shared.config.schema.declarations import list_declared
from natsfleet.shared.config.schema.jetstream import parse_size
from natsfleet.shared.config.schema.placeholders import check_placeholders
from natsfleet.shared.config.schema.rules import Entry, derive_table, read_record
from natsfleet.shared.config.schema.site_streams import check_stream_name
from natsfleet.shared.config.site_template import TEMPLATE_BYTES_MAX, build_site_template
from natsfleet.shared.subjects.tokens import is_valid_literal_subject, is_valid_subject
from natsfleet.shared.wire.edge import NAME_CHARS_MAX, find_name_error
from natsfleet.shared.wire.quote import quote


def parse_edge(entry: Entry) -> EdgeOptions:
    edge = read_record(entry, EdgeOptions(), _RULES, expected="Expected edge to be a map, or false")
    check_placeholders(entry, [edge.account, edge.ca_file, *edge.groups], known=())
    for group in edge.groups if edge.commands is not None else ():
        if "." in group or not is_valid_literal_subject(group) or group.split() != [group]:
            raise entry.error(f"with commands, the name of a group must be one token of a subject, got {quote(group)}")
    if len(json.dumps(build_site_template(edge, "x" * NAME_CHARS_MAX))) > TEMPLATE_BYTES_MAX:
        raise entry.error(f"the streams and buckets of edge exceed {TEMPLATE_BYTES_MAX >> 10} KiB of JSON")
    return edge


def _texts(entry: Entry) -> tuple[str, ...]:
    data = entry.value.data
    texts = [each.data for each in data] if isinstance(data, list) else [data]
    if not all(isinstance(text, str) for text in texts):
        raise entry.error(f"{entry.key} must be a text or an array of them")
    check_placeholders(entry, texts, known=[SITE_PLACEHOLDER])
    return tuple(map(str, texts))


def parse_subjects(entry: Entry) -> tuple[str, ...]:
    for subject in (subjects := _texts(entry)):
        if not is_valid_subject(subject) or subject.split() != [subject]:
            raise entry.error(f"{quote(subject)} is not a valid subject")
    return subjects


def parse_stream_names(entry: Entry) -> tuple[str, ...]:
    return tuple(check_stream_name(entry, name) for name in _texts(entry))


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


_GRANT_RULES: Final = derive_table(SiteGrant)
_RULES: Final = derive_table(EdgeOptions)

RULES_BY_BLOCK: Final = {EdgeOptions: _RULES}
"""The reference has a row for each key, with the docstring of its field."""
