"""Clients change the tier of a stream, and securely delete a message that is on its way there."""

from __future__ import annotations

from collections.abc import Mapping

from natsfleet.shared.wire.jetstream_values import TIER_KEY
from tests.faults.history.clients import Client, Recorder
from tests.faults.history.records import Publish, Stream, Update
from tests.faults.history.streams import STREAMS
from tests.simulator.changes import Changes
from tests.simulator.cluster import Cluster
from tests.simulator.ledger import Ledger
from tests.simulator.marks import LeftOutError, action
from tests.simulator.nodes import Node
from tests.simulator.streams import ARCHIVE_TIER, COLD_TIER, LEDGER, AnyStream, Purged


class TierChanges:
    def __init__(
        self, cluster: Cluster, clients: Mapping[str, Client], recorder: Recorder, changes: Changes, ledger: Ledger
    ) -> None:
        self._cluster = cluster
        self._clients = clients
        self._history = recorder.history
        self._changes = changes
        self._ledger = ledger

    @action
    async def turn_tier_off(self, stream: AnyStream, via: Node) -> None:
        stream.overrides["metadata"].pop(TIER_KEY, None)
        await self._update(stream, via)

    @action
    async def switch_tier(self, stream: AnyStream, via: Node) -> None:
        """Move the stream to the other tier, or turn its tier on again."""
        metadata = stream.overrides["metadata"]
        metadata[TIER_KEY] = ARCHIVE_TIER if metadata.get(TIER_KEY) == COLD_TIER else COLD_TIER
        await self._update(stream, via)

    async def _update(self, stream: Stream, via: Node) -> None:
        """The checks of some streams need to know all their updates."""
        metadata = dict(stream.overrides["metadata"])
        if stream in STREAMS:
            await self._clients[via.name].call(stream, Update())
        elif stream == LEDGER:
            await self._ledger.send_update(via.name, metadata=metadata)
        else:
            info = await self._cluster.request(via.name, f"$JS.API.STREAM.INFO.{stream.name}")
            if "config" in info:
                config = info["config"] | {"metadata": metadata}
                await self._cluster.change(via.name, f"STREAM.UPDATE.{stream.name}", config)

    @action
    async def erase_newest(self, stream: Purged, via: Node) -> None:
        """The history's clients delete the odd sequences securely."""
        for request in reversed(self._history.requests):
            if request.stream == stream and isinstance(request.operation, Publish) and request.seq % 2 == 1:
                await self._changes.delete_message(stream, via, request.seq)
                return
        raise LeftOutError("the stream has acknowledged no message")
