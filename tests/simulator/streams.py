"""The streams that a script can use, and the settings that it can choose for its cluster."""

from __future__ import annotations

import json
from collections.abc import Collection
from dataclasses import replace
from enum import Enum

from natsfleet.shared.wire.jetstream_values import KEEP_LOCAL_KEY, TIER_KEY
from tests.faults.history.records import Stream
from tests.faults.history.streams import STREAMS

LEDGER = Stream("LEDGER")
"""Nothing is removed from it, while it is updated, scaled and moved. It has a pull consumer."""
SIZE_LIMIT = 10_000
"""The ledger's first limit on the size of a message. Each update lowers it by one, so a publish shows which is enforced."""
MIRROR = Stream("MIRROR")
ARCHIVE = Stream("ARCHIVE")
"""Its source is the ledger."""
BACKUP = Stream("BACKUP")
"""It always has the same messages, while it is backed up, deleted and restored."""
COPIES = (MIRROR, ARCHIVE)
ALL_STREAMS = {stream.name: stream for stream in (*STREAMS, LEDGER, *COPIES, BACKUP)}

# The annotation of an action's parameter says which streams suit it.
AnyStream = Purged = Published = Replicated = Scaled = Restored = Stream
SUITABLE = {
    "AnyStream": tuple(ALL_STREAMS.values()),
    "Purged": STREAMS,
    "Published": (*STREAMS, LEDGER),
    "Replicated": tuple(stream for stream in ALL_STREAMS.values() if not stream.host),
    "Scaled": (LEDGER,),
    "Restored": (BACKUP,),
}
SYNC_INTERVAL_S = 1

SETTINGS, OFFERS = BUCKETS = ("settings", "offers")
"""The hub's buckets, which the sites mirror. The first is in the shipped template, and the keys of the second expire."""
OFFERS_TEMPLATE = f'buckets {{ {OFFERS} {{ mirror {{ name: {OFFERS} }}, hub {{ num_replicas: 3, ttl: "3s" }} }} }}'

COLD_TIER, ARCHIVE_TIER = TIERS = ("cold", "archive")
"""Each stream begins in the first."""


class Setting(Enum):
    ENCRYPTION = "encryption"
    """n2 encrypts its store."""
    COMPRESSION = "compression"
    MEMORY = "memory"
    """The replicated streams are memory streams."""
    STREAM_INTERVAL = "stream-interval"
    NODE_INTERVAL = "node-interval"
    LOCAL_READS = "local-reads"
    TWO_WORKERS = "two-workers"
    ONE_ROUTE = "one-route"
    """The route pool has one connection, besides that of the system account."""
    FREQUENT_CHECKPOINTS = "frequent-checkpoints"
    """The meta group keeps a short log, so a node that returns needs a snapshot."""
    MQTT = "mqtt"
    """Each node has an MQTT device, which publishes into the ledger."""
    TWO_ROUTERS = "two-routers"
    """Each node has two routers, and each connection of a client goes to either."""
    TIERS = "tiers"
    """The nodes have tiers with small objects. The streams upload each message at once, and keep none on their disks."""
    TIER_DELAYS = "tier-delays"
    """Uploads wait a second for further messages, and deletions three seconds for readers."""
    KEEP_LOCAL_AGE = "keep-local-age"
    """The streams keep the messages of one second on their disks."""
    KEEP_LOCAL_SIZE = "keep-local-size"
    """The streams keep 300 bytes of messages on their disks."""


TIER_SETTINGS = (Setting.TIERS, Setting.TIER_DELAYS, Setting.KEEP_LOCAL_AGE, Setting.KEEP_LOCAL_SIZE)
"""The others need the first."""

HUB_SETTINGS = (
    Setting.ENCRYPTION,
    Setting.TWO_WORKERS,
    Setting.ONE_ROUTE,
    Setting.FREQUENT_CHECKPOINTS,
    Setting.TWO_ROUTERS,
    *TIER_SETTINGS,
)
"""These suit a script with sites."""


def configure(stream: Stream, settings: Collection[Setting]) -> Stream:
    """Return the stream with the parts of its configuration that the settings decide."""
    is_local = Setting.LOCAL_READS in settings
    metadata = {"natsfleet.reads": "local"} if is_local else {"natsfleet.stale_reads": "deny"}
    if Setting.STREAM_INTERVAL in settings:
        metadata["natsfleet.sync_interval"] = f"{SYNC_INTERVAL_S}s"
    overrides = {"metadata": metadata | build_tier_metadata(settings)}
    if Setting.MEMORY in settings and not stream.host:
        overrides["storage"] = "memory"
    elif Setting.COMPRESSION in settings:
        overrides["compression"] = "s2"
    return replace(stream, overrides=overrides)


def build_tier_metadata(settings: Collection[Setting]) -> dict[str, str]:
    if Setting.TIERS not in settings:
        return {}
    keep_local = "0"
    if Setting.KEEP_LOCAL_AGE in settings:
        keep_local = "1s"
    if Setting.KEEP_LOCAL_SIZE in settings:
        keep_local = "300B"
    return {TIER_KEY: COLD_TIER, KEEP_LOCAL_KEY: keep_local}


def format_tier_config(settings: Collection[Setting], *, has_sites: bool) -> str:
    """No node opens these directories, because the simulator's object store takes their place."""
    tiers = ", ".join(f'{name} {{ url: "/simulated/{name}" }}' for name in TIERS)
    delays = 'tier_upload_delay: "0s", tier_delete_delay: "500ms"'
    if Setting.TIER_DELAYS in settings:
        delays = 'tier_upload_delay: "1s", tier_delete_delay: "3s"'
    size = "16KB" if has_sites else "1KB"  # The sites' events are larger, and come in hundreds.
    return f"fleet {{ tiers {{ {tiers} }}, tier_object_bytes: {size}, tier_stamp_interval: '4s', {delays} }}"


def format_tiered_template(settings: Collection[Setting]) -> str:
    """Give a tier to the hub's buckets, and to its copies of the sites' events."""
    hub = f"hub {{ metadata: {json.dumps(build_tier_metadata(settings))} }}"
    buckets = ", ".join(f"{name} {{ {hub} }}" for name in BUCKETS)
    return f"fleet {{ edge {{ streams {{ EVENTS {{ {hub} }} }}, buckets {{ {buckets} }} }} }}"
