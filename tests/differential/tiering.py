"""`TIERED=1` gives a tier to each stream of a differential test that can have one, and keeps nothing of it local.

Both servers get the same requests. To nats-server the tier's keys are metadata like any other.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from tests.kit.servers import Server
from tests.operations.tiers.tiered import TIERED, format_tier, read_metric


def is_on() -> bool:
    return os.environ.get("TIERED", "") not in ("", "0")


def create_directory(folder: Path) -> Path:
    """Return the directory of the tier that the nodes with their stores in `folder` share."""
    directory = folder / "cold"
    directory.mkdir(exist_ok=True)
    return directory


def add_tier_to_node(config: str, folder: Path) -> str:
    """Return a node's configuration with the tier, which its accounts may use."""
    granted = config.replace("jetstream: enabled", "jetstream { tiers: cold }")
    return f"{granted}\n{format_tier(create_directory(folder))}"


def add_tier_to_stream(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a stream's configuration with the tier, unless natsfleet would refuse that."""
    if config.get("storage") == "memory" or config.get("allow_msg_counter"):
        return dict(config)
    return {**config, "metadata": config.get("metadata", {}) | TIERED}


def is_tiered_stream(config: Mapping[str, Any]) -> bool:
    return TIERED.items() <= config.get("metadata", {}).items()


async def count_reads(servers: Iterable[Server]) -> int:
    """Return how many chunks the running processes of these nodes have read from the tier, and not from their caches."""
    total = 0
    for server in servers:
        total += int(await read_metric(server, "tier_cache_misses_total") or 0)
    return total
