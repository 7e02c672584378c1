"""Applies the hub's template to one edge site."""

from __future__ import annotations

import json
from collections import Counter
from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from natsfleet.shared.config.copy_rules import ANY_SITE, confine_copy
from natsfleet.shared.config.declared_json import (
    DOMAIN_PLACEHOLDER,
    SITE_PLACEHOLDER,
    build_fleet_block,
    read_field,
    set_field,
)
from natsfleet.shared.config.options.declarations import (
    EdgeOptions,
    SiteCommands,
    SiteGrant,
    SiteStream,
    StreamDeclaration,
)
from natsfleet.shared.wire.edge import (
    MIRROR_API,
    format_command_consumer,
    format_command_delivery,
    format_downward_prefix,
    format_mirror_consumer,
    format_upward_prefix,
)
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.jetstream_values import CONFIRMED_KEY, COPY_KEY, UNSENT_KEY
from natsfleet.shared.wire.untrusted_json import parse_json

TEMPLATE_BYTES_MAX: Final = 32 << 10
"""The hub sends a site its template in one INFO line."""
MIRRORS_MAX: Final = 4
"""How many mirrors of one stream a site may have, unless the template has more."""
CACHED_TEMPLATES: Final = 4
"""Each login applies the template several times, so what is the same for all sites is derived once."""


def combine_grants(edge: EdgeOptions, site: str, group: str) -> SiteGrant:
    """Return what the template, the site's group and its own entry allow."""
    own = SiteGrant(mirror=tuple(each.origin for each in edge.template if each.origin))
    grants = (own, edge.grant, edge.groups.get(group, SiteGrant()), edge.sites.get(site, SiteGrant()))

    def combine(*lists: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(dict.fromkeys(text.replace(SITE_PLACEHOLDER, site) for each in lists for text in each))

    return SiteGrant(
        publish=combine(*(each.publish for each in grants)),
        subscribe=combine(*(each.subscribe for each in grants)),
        mirror=combine(*(each.mirror for each in grants)),
    )


def list_mirror_consumers(edge: EdgeOptions, site: str, group: str) -> dict[str, list[str]]:
    """Return the names of the consumers that the site may have, by the hub's streams that it may mirror."""
    declared = Counter(each.origin.replace(SITE_PLACEHOLDER, site) for each in edge.template)
    consumers = dict[str, list[str]]()
    for stream in combine_grants(edge, site, group).mirror:
        count = max(declared[stream], MIRRORS_MAX)
        consumers[stream] = [format_mirror_consumer(site, place) for place in range(1, count + 1)]
    return consumers


def list_site_streams(edge: EdgeOptions, site: str) -> list[StreamDeclaration]:
    """Return the streams and buckets that the site has."""
    return [_fill_in(each, site) for each in complete_template(edge.template, edge.commands)]


@lru_cache(CACHED_TEMPLATES)
def complete_template(template: tuple[SiteStream, ...], commands: SiteCommands | None) -> tuple[StreamDeclaration, ...]:
    """Return the streams and buckets that every site has, with a placeholder for its name."""
    external = {"api": MIRROR_API, "deliver": format_downward_prefix(SITE_PLACEHOLDER)}
    streams = list[StreamDeclaration]()
    for each in template:
        declaration = each.site
        if each.origin:
            mirror = next(parse_json(field.json) for field in declaration.fields if field.name == "mirror")
            declaration = set_field(declaration, "mirror", mirror | {"external": external})
            declaration = _name_no_copy(declaration)
        elif not declaration.is_bucket:
            declaration = _name_copy(each, SITE_PLACEHOLDER)
        streams.append(declaration)
    if commands is not None:
        streams.append(_source_commands(commands, SITE_PLACEHOLDER))
    return tuple(map(_pass_on_confirmation, streams))


def _source_commands(commands: SiteCommands, site: str) -> StreamDeclaration:
    """The hub's consumer has the filters and the position, so the declaration is the same in every group."""
    consumer = {"name": format_command_consumer(site), "deliver_subject": format_command_delivery(site)}
    source = {"name": commands.hub.name, "external": {"api": MIRROR_API}, "consumer": consumer}
    return set_field(commands.site, "sources", [source])


def _pass_on_confirmation(declaration: StreamDeclaration) -> StreamDeclaration:
    metadata = read_field(declaration, "metadata") or {}
    if not declaration.confirmed or not isinstance(metadata, dict):
        return declaration
    return set_field(declaration, "metadata", metadata | {CONFIRMED_KEY: " ".join(declaration.confirmed)})


def _format_copy_name(stream: SiteStream, site: str) -> str:
    return f"{stream.site.name}_{site}"


def _name_copy(stream: SiteStream, site: str) -> StreamDeclaration:
    if stream.hub is None:
        return _name_no_copy(stream.site)
    metadata = _read_metadata(stream.site)
    if not isinstance(metadata, dict):
        return stream.site  # The check of the declaration refuses it.
    keys = {COPY_KEY: _format_copy_name(stream, site), UNSENT_KEY: stream.unsent}
    return set_field(stream.site, "metadata", metadata | keys)


def _name_no_copy(declaration: StreamDeclaration) -> StreamDeclaration:
    """A declaration only adds to a stream's metadata, so an empty name withdraws an earlier one.

    The key also shows the site that its hub is later than release 1.2.0.
    """
    metadata = _read_metadata(declaration)
    if not isinstance(metadata, dict):
        return declaration  # The check of the declaration refuses it.
    return set_field(declaration, "metadata", {COPY_KEY: ""} | metadata)


def _read_metadata(declaration: StreamDeclaration) -> object:
    return parse_json(next((field.json for field in declaration.fields if field.name == "metadata"), b"{}"))


def list_hub_streams(edge: EdgeOptions, site: str) -> list[StreamDeclaration]:
    """Return the hub's copies of the site's streams, and the origins of its mirrors and its commands."""
    external = {"api": f"$JS.{site}.API", "deliver": format_upward_prefix(site)}
    streams, site_streams = dict[str, StreamDeclaration](), list_site_streams(edge, ANY_SITE)
    for each in edge.template:
        if each.hub is not None:
            hub = replace(each.hub, name=each.origin or _format_copy_name(each, site))
            if not each.origin:
                hub = set_field(hub, "sources", [{"name": each.site.name, "external": external}])
                origin = each.site.name.replace(SITE_PLACEHOLDER, ANY_SITE)
                # A merged stream takes only subjects that name their site, which the site's other streams need not do.
                feeding = [stream for stream in site_streams if each.merged is None or stream.name == origin]
                into = each.merged.name if each.merged else ""
                hub = confine_copy(hub, origin=origin, site_streams=feeding, bytes_max=edge.max_copy_bytes, into=into)
            streams[hub.name] = _fill_in(hub, site)
    if edge.commands is not None:
        streams[edge.commands.hub.name] = edge.commands.hub
    return list(streams.values())


def list_shared_streams(edge: EdgeOptions) -> list[StreamDeclaration]:
    """Return those of the hub's streams that are the same for every site."""
    others = list_hub_streams(edge, "b")
    return [each for each in list_hub_streams(edge, "a") if each in others]


def list_merged_streams(edge: EdgeOptions) -> list[StreamDeclaration]:
    """Return the streams that the copies go into, without their sources."""
    return list({each.merged.name: each.merged for each in edge.streams if each.merged is not None}.values())


def list_copy_prefixes(edge: EdgeOptions, merged: str) -> tuple[str, ...]:
    """Return what precedes the site's name in the names of the copies that go into the stream `merged`."""
    return tuple(_format_copy_name(each, "") for each in edge.streams if each.merged and each.merged.name == merged)


def build_site_template(edge: EdgeOptions, site: str) -> JsonObject:
    """Return the template in the form that the hub sends."""
    return build_fleet_block(list_site_streams(edge, site))


def format_template_file(template: JsonObject) -> str:
    """Return the file that a site includes. Whatever else the hub has sent, it sets only declarations."""
    block = {key: template.get(key, {}) for key in ("streams", "buckets")}
    text = json.dumps(block, indent=2, sort_keys=True, ensure_ascii=False)
    return f"# The hub replaces this file. Put the site's own settings into site.conf.\nfleet: {text}\n"


def fill_in_text(text: str, site: str) -> str:
    """Replace the placeholders in a value of the template. A site's domain is its name."""
    return text.replace(SITE_PLACEHOLDER, site).replace(DOMAIN_PLACEHOLDER, site)


def _fill_in(declaration: StreamDeclaration, site: str) -> StreamDeclaration:
    fields = []
    for field in declaration.fields:
        text = fill_in_text(str(field.json, "utf-8"), site)
        fields.append(replace(field, json=text.encode()))
    return replace(declaration, name=declaration.name.replace(SITE_PLACEHOLDER, site), fields=tuple(fields))
