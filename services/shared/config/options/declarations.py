"""Declared streams, and the hub's template for its edge sites."""

from collections.abc import Mapping
from typing import Annotated

from msgspec import Struct

from natsfleet.shared.config.options.fields import Group, Option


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
    confirmed: tuple[str, ...] = ()
    """The fields that are applied even if that removes messages."""


class SiteGrant(Struct, frozen=True, kw_only=True):
    """What a site may do at the hub."""

    publish: Annotated[tuple[str, ...], Option("publish", "edge.parse_subjects")] = ()
    """The subjects on which a site may send to the hub."""
    subscribe: Annotated[tuple[str, ...], Option("subscribe", "edge.parse_subjects")] = ()
    """The subjects on which it may receive from the hub."""
    mirror: Annotated[tuple[str, ...], Option("mirror", "edge.parse_stream_names")] = ()
    """The hub's streams that a site may mirror, besides those of the template. They must have limits retention. A
    bucket's stream is `KV_NAME`."""


class SiteStream(Struct, frozen=True):
    """A stream or bucket of every site. `hub` has the fields of the hub's copy or, for a mirror, of its origin."""

    site: StreamDeclaration
    hub: StreamDeclaration | None
    origin: str
    """The name of the hub's stream that it mirrors, or empty."""
    unsent: str = "keep"
    """Whether the site's limits `keep` or `drop` the messages that the hub's copy has not stored."""
    merged: StreamDeclaration | None = None
    """The hub's stream that sources the copies of all sites."""


class SiteCommands(Struct, frozen=True):
    """The stream of commands at every site and at the hub. Their subjects start with `prefix`."""

    site: StreamDeclaration
    hub: StreamDeclaration
    prefix: str


class EdgeOptions(Struct, frozen=True, kw_only=True):
    """`fleet { edge }`. Its texts may contain a placeholder for the site's name."""

    account: Annotated[str, Option("account", "string")] = "$G"
    """The account of all sites, which needs JetStream. In operator mode, give its public key or the name in a
    preloaded JWT."""
    ca_file: Annotated[str, Option("ca_file", "string")] = ""
    """The CA of the leafnode port's certificate, which a token carries to the site. With none or `""`, the site uses
    its system's roots."""
    max_copy_bytes: Annotated[int, Option("max_copy_bytes", "edge.parse_copy_size")] = 10 << 30
    """How much a site may store in each of its copies at the hub, or -1 for no limit. It reserves no storage. A copy
    that has a `max_bytes` follows that instead."""
    max_mqtt_bytes: Annotated[int, Option("max_mqtt_bytes", "edge.parse_copy_size")] = 256 << 20
    """How much a site may [queue at the hub](docs/howto/mqtt-at-sites.md) for MQTT subscribers, and how much it
    may retain there, or -1 for no limit."""
    grant: Annotated[SiteGrant, Group()] = SiteGrant()
    groups: Annotated[Mapping[str, SiteGrant], Option("groups", "edge.parse_groups")] = {}
    """Further `publish`, `subscribe` and `mirror` for the sites of a group, as in `groups { NAME { ... } }`."""
    sites: Annotated[Mapping[str, SiteGrant], Option("sites", "edge.parse_sites")] = {}
    """The same for single sites."""
    streams: Annotated[tuple[SiteStream, ...], Option("streams", "site_streams.parse_streams")] = ()
    """The template: [declarations](docs/reference/declared-streams.md) for every site, without `account`. A `mirror`
    names a stream of the hub."""
    buckets: Annotated[tuple[SiteStream, ...], Option("buckets", "site_streams.parse_buckets")] = ()
    """The same for buckets. The whole template may have `TEMPLATE_BYTES_MAX` as JSON."""
    objects: Annotated[tuple[SiteStream, ...], Option("objects", "site_streams.parse_objects")] = ()
    """The same for object stores. Each is a mirror of the hub's store of that name."""
    commands: Annotated[SiteCommands | None, Option("commands", "site_streams.parse_commands")] = None
    """One such declaration for the stream of [commands](docs/howto/site-template.md#send-commands), which wait for a
    site that is away. `name` is `COMMANDS` and `prefix` is `commands`, unless it sets them."""

    @property
    def template(self) -> tuple[SiteStream, ...]:
        return self.streams + self.buckets + self.objects
