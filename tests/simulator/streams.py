"""The streams that a script can use, and the settings that it can choose for its cluster."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from enum import Enum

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


HUB_SETTINGS = (
    Setting.ENCRYPTION,
    Setting.TWO_WORKERS,
    Setting.ONE_ROUTE,
    Setting.FREQUENT_CHECKPOINTS,
    Setting.TWO_ROUTERS,
)
"""These suit a script with sites."""


def configure(stream: Stream, settings: Collection[Setting]) -> Stream:
    """Return the stream with the parts of its configuration that the settings decide."""
    is_local = Setting.LOCAL_READS in settings
    metadata = {"natsfleet.reads": "local"} if is_local else {"natsfleet.stale_reads": "deny"}
    if Setting.STREAM_INTERVAL in settings:
        metadata["natsfleet.sync_interval"] = f"{SYNC_INTERVAL_S}s"
    overrides = {"metadata": metadata}
    if Setting.MEMORY in settings and not stream.host:
        overrides["storage"] = "memory"
    elif Setting.COMPRESSION in settings:
        overrides["compression"] = "s2"
    return replace(stream, overrides=overrides)
