"""Handles stream and consumer notifications from the stream worker."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from services.jetstream_node.replicas.lifecycle import StreamLifecycle
from services.jetstream_node.sourcing.mirrors_and_sources import SourceLinks
from services.jetstream_node.streams.advisories import Advisory, from_stream_event
from services.jetstream_node.streams.registry import Account, Consumer, Registry, Stream
from services.shared.telemetry.log import Logger


class NotificationHandler:
    """Turns notifications into actions and advisories. `on_inactive` deletes an inactive consumer."""

    __slots__ = ("_advise", "_lifecycle", "_log", "_registry", "_source_links", "on_inactive")

    def __init__(
        self,
        registry: Registry,
        lifecycle: StreamLifecycle,
        source_links: SourceLinks,
        *,
        advise: Callable[[int, Advisory], None],
        log: Logger,
    ) -> None:
        self._registry = registry
        self._lifecycle = lifecycle
        self._source_links = source_links
        self._advise = advise
        self._log = log
        self.on_inactive: Callable[[Account, Stream, Consumer], None] = lambda account, stream, consumer: None

    def handle(self, group: int, notification: Mapping[str, Any]) -> None:
        """Handle one notification from a stream."""
        registered = self._registry.by_group.get(group)
        if registered is None:
            return  # the stream was just deleted
        account, stream = registered
        if notification["what"] == "gap":
            self._source_links.on_gap(group, notification["source"])
            return
        consumer = stream.consumers.get(notification.get("consumer", ""))
        if notification["what"] == "inactive" and consumer is not None:
            self.on_inactive(account, stream, consumer)
        elif notification["what"] == "stuck":
            self._log.warn(
                f"JetStream: consumer '{account.name} > {stream.name} > {notification['consumer']}' is "
                f"stalled and is not delivering messages"
            )
        advisory = from_stream_event(account.name, stream.name, notification)
        if advisory is not None:
            self._advise(account.number, advisory)
