"""Marks a consumer whose creator could not publish to its deliver subject, so that no later stream stores its deliveries.

See `docs/design/identity.md#subjects-that-a-client-names`.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from natsfleet.jetstream_node.schema.config import ConsumerConfig

CONFINED_KEY: Final = "_nats.fleet.confined"
"""Client libraries ignore the keys below `_nats.` when they compare configurations."""


def is_confined(config: ConsumerConfig) -> bool:
    return CONFINED_KEY in config.metadata


def set_confined(config: ConsumerConfig, *, confined: bool) -> ConsumerConfig:
    """Return the configuration with or without the mark."""
    if confined == is_confined(config):
        return config
    metadata = {key: text for key, text in config.metadata.items() if key != CONFINED_KEY}
    if confined:
        metadata[CONFINED_KEY] = "true"
    return replace(config, metadata=dict(sorted(metadata.items())))
