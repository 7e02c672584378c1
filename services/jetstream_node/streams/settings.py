"""The node's JetStream settings, which a reload can change."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from natsfleet.shared.cluster.advertised import configured_cluster
from natsfleet.shared.config.options.node import Options


class NodeSettings:
    """The current settings. `memory_bytes` and `file_bytes` are the limits that apply if none is configured.

    `find_store_format` returns the stored format that a new stream would have.
    """

    def __init__(
        self,
        options: Options,
        *,
        name: str,
        directory: str,
        memory_bytes: int,
        file_bytes: int,
        find_store_format: Callable[[], int],
    ) -> None:
        assert options.jetstream is not None, "this role requires JetStream to be enabled"
        cluster = configured_cluster(options)
        self.options = options.jetstream
        """The `jetstream` block as of the last reload. The final attributes keep their values until a restart."""
        self._default_memory_bytes = memory_bytes
        self.default_file_bytes = file_bytes
        self.auto_finalize: Final = options.fleet.auto_finalize
        self.is_enrolled_site: Final = bool(options.fleet.template_file)
        self.allows_sync_intervals: Final = options.fleet.stream_sync_intervals
        self.reads_locally: Final = options.fleet.local_reads
        self.backup_interval_ns = options.fleet.backup_interval_ns
        self.metrics_objects_max = options.fleet.metrics_objects_max
        self.storage_tiers = {tier.name for tier in options.fleet.tiers}
        self.tier_object_bytes = options.fleet.tier_object_bytes
        self.returning_bytes = 0
        """What the node's replicas have yet to fetch from tiers that are off. Publishes must leave room for it."""
        self.find_store_format: Final = find_store_format
        self.name: Final = name
        self.directory: Final = directory
        self.domain: Final = options.jetstream.domain
        self.cluster: Final = cluster.name if cluster is not None else ""
        self.standalone: Final = cluster is None
        self.max_payload = options.max_payload_bytes
        self.is_low_on_memory = False
        self.low_memory_groups: set[int] = set()
        """The streams that have a replica on a node which is low on memory."""

    @property
    def memory_bytes(self) -> int:
        """The limit for all memory streams on this node."""
        return self.options.max_memory_bytes if self.options.max_memory_bytes >= 0 else self._default_memory_bytes

    @property
    def file_bytes(self) -> int:
        """The limit for all file streams on this node."""
        return self.options.max_file_bytes if self.options.max_file_bytes >= 0 else self.default_file_bytes
