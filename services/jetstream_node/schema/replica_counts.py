"""The replica count that the API reports for a consumer, which also selects its tier of the account's limits."""

from __future__ import annotations

from typing import NamedTuple

from services.jetstream_node.schema.consumer_config import ConsumerConfig
from services.jetstream_node.schema.stream_config import StreamConfig


class ReplicaRule(NamedTuple):
    """The part of a consumer's configuration that decides the count. The stream's part can change later."""

    configured: int
    is_durable: bool

    @classmethod
    def of(cls, config: ConsumerConfig) -> ReplicaRule:
        return cls(config.num_replicas, bool(config.durable_name))

    def resolve(self, stream: StreamConfig) -> int:
        return self.configured or (stream.num_replicas if self.is_durable or stream.retention != "limits" else 1)


def count_consumer_replicas(config: ConsumerConfig, stream: StreamConfig) -> int:
    return ReplicaRule.of(config).resolve(stream)
