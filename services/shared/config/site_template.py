"""Applies the hub's template to one edge site."""

from __future__ import annotations

import json
from collections import Counter
from typing import Final

from msgspec.structs import replace

from services.shared.config.copy_rules import ANY_SITE, confine_copy
from services.shared.config.declared_json import build_fleet_block
from services.shared.config.options.declarations import (
    DeclaredField,
    EdgeOptions,
    SiteGrant,
    SiteStream,
    StreamDeclaration,
)
from services.shared.wire.edge import MIRROR_API, format_downward_prefix, format_mirror_consumer, format_upward_prefix
from services.shared.wire.go_json.fields import JsonObject
from services.shared.wire.jetstream_values import COPY_KEY, UNSENT_KEY
from services.shared.wire.untrusted_json import parse_json

SITE_PLACEHOLDER: Final = "{{site()}}"
TEMPLATE_BYTES_MAX: Final = 32 << 10
"""The hub sends a site its template in one INFO line."""
MIRRORS_MAX: Final = 4
"""How many mirrors of one stream a site may have, unless the template has more."""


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
    external = {"api": MIRROR_API, "deliver": format_downward_prefix(site)}
    streams = list[StreamDeclaration]()
    for each in edge.template:
        declaration = each.site
        if each.origin:
            mirror = next(parse_json(field.json) for field in declaration.fields if field.name == "mirror")
            declaration = _set_field(declaration, "mirror", mirror | {"external": external})
        elif not declaration.is_bucket:
            declaration = _name_copy(each, site)
        streams.append(_fill_in(declaration, site))
    return streams


def _format_copy_name(stream: SiteStream, site: str) -> str:
    return f"{stream.site.name}_{site}"


def _name_copy(stream: SiteStream, site: str) -> StreamDeclaration:
    """A declaration only adds to a stream's metadata, so an empty name withdraws an earlier one."""
    metadata = parse_json(next((field.json for field in stream.site.fields if field.name == "metadata"), b"{}"))
    if not isinstance(metadata, dict):
        return stream.site  # The check of the declaration refuses it.
    if stream.hub is None:
        return _set_field(stream.site, "metadata", {COPY_KEY: ""} | metadata)
    keys = {COPY_KEY: _format_copy_name(stream, site), UNSENT_KEY: stream.unsent}
    return _set_field(stream.site, "metadata", metadata | keys)


def list_hub_streams(edge: EdgeOptions, site: str) -> list[StreamDeclaration]:
    """Return the hub's copies of the site's streams, and the origins of its mirrors."""
    external = {"api": f"$JS.{site}.API", "deliver": format_upward_prefix(site)}
    streams, site_streams = dict[str, StreamDeclaration](), list_site_streams(edge, ANY_SITE)
    for each in edge.template:
        if each.hub is not None:
            hub = replace(each.hub, name=each.origin or _format_copy_name(each, site))
            if not each.origin:
                hub = _set_field(hub, "sources", [{"name": each.site.name, "external": external}])
                origin = each.site.name.replace(SITE_PLACEHOLDER, ANY_SITE)
                hub = confine_copy(hub, origin=origin, site_streams=site_streams, bytes_max=edge.max_copy_bytes)
            streams[hub.name] = _fill_in(hub, site)
    return list(streams.values())


def build_site_template(edge: EdgeOptions, site: str) -> JsonObject:
    """Return the template in the form that the hub sends."""
    return build_fleet_block(list_site_streams(edge, site))


def format_template_file(template: JsonObject) -> str:
    """Return the file that a site includes. Whatever else the hub has sent, it sets only declarations."""
    block = {key: template.get(key, {}) for key in ("streams", "buckets")}
    text = json.dumps(block, indent=2, sort_keys=True, ensure_ascii=False)
    return f"# The hub replaces this file. Put the site's own settings into site.conf.\nfleet: {text}\n"


def _set_field(declaration: StreamDeclaration, name: str, value: object) -> StreamDeclaration:
    others = (each for each in declaration.fields if each.name != name)
    return replace(declaration, fields=(*others, DeclaredField(name, json.dumps(value).encode(), declaration.origin)))


def _fill_in(declaration: StreamDeclaration, site: str) -> StreamDeclaration:
    placeholder, name = SITE_PLACEHOLDER.encode(), site.encode()
    fields = tuple(replace(each, json=each.json.replace(placeholder, name)) for each in declaration.fields)
    return replace(declaration, name=declaration.name.replace(SITE_PLACEHOLDER, site), fields=fields)
