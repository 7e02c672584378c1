"""Declared streams, and the hub's template for its edge sites."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct


class DeclaredField(Struct, frozen=True):
    """A field of the JetStream API's stream configuration, with its value in JSON."""

    name: str
    json: bytes
    origin: str


class StreamDeclaration(Struct, frozen=True, kw_only=True):
    """A stream that the server creates and updates. Errors start with an `origin`, such as a file and a line."""

    account: str
    """Empty for the only account that has JetStream."""
    name: str
    """The name of the stream, which for a bucket starts with `KV_`."""
    is_bucket: bool
    fields: tuple[DeclaredField, ...]
    origin: str


class SiteGrant(Struct, frozen=True, kw_only=True):
    """What a site may do at the hub. `mirror` has the names of streams."""

    publish: tuple[str, ...] = ()
    subscribe: tuple[str, ...] = ()
    mirror: tuple[str, ...] = ()


class SiteStream(Struct, frozen=True):
    """A stream or bucket of every site. `hub` has the fields of the hub's copy or, for a mirror, of its origin."""

    site: StreamDeclaration
    hub: StreamDeclaration | None
    origin: str
    """The name of the hub's stream that it mirrors, or empty."""


class EdgeOptions(Struct, frozen=True, kw_only=True):
    """`fleet { edge }`. Its texts may contain a placeholder for the site's name."""

    account: str = "$G"
    ca_file: str = ""
    """The CA with which a site verifies the leafnode listener. Without one, the site uses its system's roots."""
    grant: SiteGrant = SiteGrant()
    groups: Mapping[str, SiteGrant] = {}
    sites: Mapping[str, SiteGrant] = {}
    streams: tuple[SiteStream, ...] = ()
    buckets: tuple[SiteStream, ...] = ()

    @property
    def template(self) -> tuple[SiteStream, ...]:
        return self.streams + self.buckets
