"""The `server` object of system messages."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import asdict

from natsfleet.shared.cluster.advertised import configured_cluster
from natsfleet.shared.config.options.node import FeatureFlags, Options
from natsfleet.shared.process.role_plan import Identity
from natsfleet.shared.telemetry.release import COMPATIBLE_RELEASE
from natsfleet.shared.wire.times import rfc3339

JETSTREAM_FLAGS: Final = 1
"""The `flags` value of a server with JetStream enabled."""


def render_feature_flags(flags: FeatureFlags) -> dict[str, bool]:
    """Return the `feature_flags` object. Flags without an effect have nats-server's defaults."""
    return asdict(flags) | {"js_raft_delete_range": True, "js_snapshot_sources": False}


class ServerBlock(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The `server` object of one system message."""

    name: str
    host: str
    id: str
    cluster: str = ""
    domain: str = ""
    ver: str
    tags: list[str] = []
    metadata: dict[str, str] = {}
    feature_flags: dict[str, bool]
    jetstream: bool
    flags: int
    seq: int
    time: str


class ServerInfo(Struct, frozen=True, kw_only=True):
    """A server's description in system messages. `cluster` and `domain` are empty if unset."""

    name: str
    host: str
    id: str
    cluster: str = ""
    domain: str = ""
    tags: tuple[str, ...] = ()
    metadata: Mapping[str, str]
    feature_flags: FeatureFlags = FeatureFlags()
    jetstream: bool = False
    flags: int = 0

    def to_block(self, *, seq: int, now_ns: int) -> ServerBlock:
        """Return the `server` object for message number `seq`."""
        return ServerBlock(
            name=self.name,
            host=self.host,
            id=self.id,
            cluster=self.cluster,
            domain=self.domain,
            ver=COMPATIBLE_RELEASE,
            tags=list(self.tags),
            metadata=dict(self.metadata),
            feature_flags=render_feature_flags(self.feature_flags),
            jetstream=self.jetstream,
            flags=self.flags,
            seq=seq,
            time=rfc3339(now_ns),
        )


def server_info(options: Options, identity: Identity) -> ServerInfo:
    return ServerInfo(
        name=identity.server_name or identity.server_id,
        host=options.host,
        id=identity.server_id,
        cluster=_cluster(options),
        tags=options.server_tags,
        metadata=options.server_metadata,
        feature_flags=options.feature_flags,
        domain=options.jetstream.domain if options.jetstream is not None else "",
        jetstream=options.jetstream is not None,
        flags=JETSTREAM_FLAGS if options.jetstream is not None else 0,
    )


def _cluster(options: Options) -> str:
    """Return the cluster name from the `cluster` or `gateway` block."""
    blocks = (block for block in (configured_cluster(options), options.gateway) if block is not None and block.port)
    return next((block.name for block in blocks if block.name), "")
