"""Finds the tiers that this node's replicas need, whether or not its configuration has them."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.shared.engine.operations import ListObjects
from natsfleet.shared.engine.queries import TierView


async def list_needed_tiers(store: WorkerClient, views: Mapping[int, TierView]) -> set[str]:
    """Return the tiers that the streams name, and those from which they still read objects."""
    names = set[str]()
    for group, view in views.items():
        if view.tier:
            names.add(view.tier)
        if view.foreign_objects or not view.tier:
            with suppress(ApiError):  # The stream has been deleted meanwhile.
                names.update(each.tier for each in await store.operate(ListObjects(group)))
    return names
