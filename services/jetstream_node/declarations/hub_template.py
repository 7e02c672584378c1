"""Derives declarations for the hub's side of the edge template from the streams that the sites' account has.

A router creates a site's streams when the site is added. Every later change is the meta leader's, because one writer
loses no update. See docs/design/identity.md#the-hubs-streams.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from natsfleet.jetstream_node.declarations.checks import DeclaredStream, check_hub_declarations, digest_template
from natsfleet.jetstream_node.schema.config import StreamConfig, StreamSource
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.jetstream_node.streams.sources import canonicalize
from natsfleet.jetstream_node.streams.staging import is_staged
from natsfleet.shared.config.options.declarations import EdgeOptions, StreamDeclaration
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.site_template import (
    list_copy_prefixes,
    list_hub_streams,
    list_merged_streams,
    list_shared_streams,
)
from natsfleet.shared.system.reports import StreamName
from natsfleet.shared.wire.edge import parse_upward_prefix

MISSING_COPY_S: Final = 600.0
"""A merged stream keeps its position in a copy for this long after its deletion, which may be a step of a restore."""


class HubTemplate:
    """`streams` are always those of `account`, by name."""

    def __init__(self, edge: EdgeOptions, options: Options) -> None:
        self.account: Final = _find_account_name(edge, options)
        self.digest: Final = digest_template(edge)
        self._edge = edge
        self._merged = {each.name: each for each in list_merged_streams(edge)}
        self._shared = {each.name: each for each in list_shared_streams(edge)}
        self._compared: dict[str, int] = {}
        """The group that each stream had when `take_due` last saw it. A restored stream has another."""
        self._of_sites: dict[str, StreamDeclaration] = {}
        self._missing_since_s: dict[str, float] = {}
        self._abandoned: set[str] = set()
        """The copies that have been missing for `MISSING_COPY_S`."""

    @property
    def awaits_copies(self) -> bool:
        """Whether `take_due` must be called even if no stream has changed."""
        return bool(self._missing_since_s)

    def restart(self) -> list[str]:
        """Let `take_due` return all streams again. Return those that exist even without a site."""
        self._compared, self._of_sites, self._missing_since_s = {}, {}, {}
        commands = self._edge.commands
        return [*self._merged, *([] if commands is None else [commands.hub.name])]

    def take_due(self, streams: Mapping[str, Stream], now_s: float) -> list[str]:
        """Return the streams that must be compared with their declarations."""
        due = list[str]()
        for name, stream in streams.items():
            if self._compared.get(name) != stream.group:
                self._compared[name] = stream.group
                due += self._note_new(stream.config)
        self._note_missing(streams, now_s)
        for name in self._merged:
            if name not in streams or self._list_sources(name, streams) != list(streams[name].config.sources):
                due.append(name)
        return due

    def declare(self, name: str, streams: Mapping[str, Stream]) -> DeclaredStream | None:
        """Return None for a stream that is left to the routers, which create it or report that it is something else."""
        if name in self._merged:
            declared = self._check(self._merged[name])
            config = replace(declared.config, sources=self._list_sources(name, streams))
            confirmed = (*declared.confirmed, "sources")
            return replace(declared, config=config, fields=declared.fields | {"sources"}, confirmed=confirmed)
        if self._edge.commands is not None and name == self._edge.commands.hub.name:
            return self._check(self._edge.commands.hub)
        declaration = self._shared.get(name) or self._of_sites.get(name)
        if declaration is None or name not in streams:
            return None
        declared = self._check(declaration)
        if not set(_list_sites(declared.config)) <= set(_list_sites(streams[name].config)):
            return None
        return replace(declared, fields=declared.fields - {"sources"})

    def _check(self, declaration: StreamDeclaration) -> DeclaredStream:
        (declared,) = check_hub_declarations([declaration])
        return replace(declared, name=StreamName(self.account, declaration.name))

    def _note_new(self, config: StreamConfig) -> Iterator[str]:
        if config.name in self._shared or config.name in self._merged or config.name in self._of_sites:
            yield config.name
        for site in _list_sites(config):
            for each in list_hub_streams(self._edge, site):
                if site in each.name and each.name not in self._shared and each.name not in self._of_sites:
                    self._of_sites[each.name] = each
                    yield each.name

    def _note_missing(self, streams: Mapping[str, Stream], now_s: float) -> None:
        missing = list[str]()
        for name in self._merged.keys() & streams.keys():
            prefixes = list_copy_prefixes(self._edge, name)
            local = (source.name for source in streams[name].config.sources if not source.is_external)
            missing += [origin for origin in local if origin.startswith(prefixes) and origin not in streams]
        is_restoring = bool(missing) and any(is_staged(each.config) for each in streams.values())
        earlier = {} if is_restoring else self._missing_since_s
        self._missing_since_s = {name: earlier.get(name, now_s) for name in missing}
        self._abandoned = {name for name, since_s in self._missing_since_s.items() if now_s >= since_s + MISSING_COPY_S}

    def _list_sources(self, merged: str, streams: Mapping[str, Stream]) -> list[StreamSource]:
        """A source that the stream has stays as it is, since a changed one would copy everything again."""
        present = streams[merged].config.sources if merged in streams else ()
        sources = [
            each for each in present if each.is_external or each.name in streams or each.name not in self._abandoned
        ]
        known = {each.name for each in sources if not each.is_external}
        prefixes = list_copy_prefixes(self._edge, merged)
        for name, stream in streams.items():
            if name.startswith(prefixes) and name not in known and not is_staged(stream.config):
                sites = _list_sites(stream.config)
                if any(name == prefix + site for site in sites for prefix in prefixes):
                    sources.append(canonicalize(StreamSource(name=name)))
        return sources


def _list_sites(config: StreamConfig) -> list[str]:
    """Return the sites that a stream copies."""
    return [site for source in config.sources if (site := parse_upward_prefix(source.external.deliver))]


def _find_account_name(edge: EdgeOptions, options: Options) -> str:
    """In operator mode, the block may give the name in a preloaded JWT."""
    named = [each.name for each in options.operators.preloads if each.claims and each.claims.name == edge.account]
    return named[0] if len(named) == 1 else edge.account
