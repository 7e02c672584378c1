"""Handles stream and consumer notifications from the stream worker."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress

import trio

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.replicas.lifecycle import StreamLifecycle
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.sourcing.identity import HistoryChange
from natsfleet.jetstream_node.sourcing.mirrors_and_sources import SourceLinks
from natsfleet.jetstream_node.streams.advisories import from_notification
from natsfleet.jetstream_node.streams.registry import Account, Consumer, Registry, Stream
from natsfleet.shared.engine.stream_events import Notification
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import About, Logger
from natsfleet.shared.wire.quote import quote


class NotificationHandler:
    """Turns notifications into actions and advisories."""

    def __init__(
        self,
        registry: Registry,
        lifecycle: StreamLifecycle,
        source_links: SourceLinks,
        leaders: LeaderTracker,
        nursery: trio.Nursery,
        log: Logger,
        *,
        count_harm: Callable[[Account, Stream, Notification], None],
        lock_consumer: Callable[[Account, Stream, Consumer], AbstractAsyncContextManager[None]],
    ) -> None:
        self._lock_consumer = lock_consumer
        self._count_harm = count_harm
        self._registry = registry
        self._lifecycle = lifecycle
        self._source_links = source_links
        self._leaders = leaders
        self._nursery = nursery
        self._log = log

    def handle(self, group: int, notification: Notification) -> None:
        """Handle a notification. Every replica emits the same ones, so only the leader acts."""
        registered = self._registry.by_group.get(group)
        if registered is None or not self._leaders.is_leader(group):
            return
        account, stream = registered
        self._count_harm(account, stream, notification)
        if notification.kind == "gap":
            self._source_links.on_gap(group, notification.source)
            return
        if notification.kind in ("origin_lost_tail", "origin_restored"):
            change = HistoryChange(seq=notification.stream_seq, is_loss=notification.kind == "origin_lost_tail")
            self._source_links.on_gap(group, notification.source, change)
            return
        if notification.kind == "source_looped":
            self._source_links.on_loop(group, notification.source)
            return
        if notification.kind == "source_skipped":
            text = f"JetStream: stream '{account.name} > {stream.name}' has not copied {quote(notification.reason)}"
            self._log.warn(text, About(account.name, stream.name))
            return
        if notification.kind.startswith("dead_letter"):
            self._log_dead_letters(f"{account.name} > {stream.name}", notification)
            return
        consumer = stream.consumers.get(notification.consumer)
        if notification.kind == "inactive" and consumer is not None:
            self._nursery.start_soon(self._delete_inactive, account, stream, consumer)
        elif notification.kind == "stuck":
            self._log.warn(
                f"JetStream: consumer '{account.name} > {stream.name} > {notification.consumer}' is "
                f"stalled and is not delivering messages",
                About(account.name, stream.name),
            )
        advisory = from_notification(account.name, stream.name, notification)
        if advisory is not None:
            self._lifecycle.advise(account, advisory)

    def _log_dead_letters(self, origin: str, notification: Notification) -> None:
        letters = f"JetStream: dead letters from '{origin}' to '{notification.target}'"
        message = f"message {notification.stream_seq} of consumer '{notification.consumer}'"
        match notification.kind:
            case "dead_letters_stuck":
                self._log.warn(f"{letters} are stuck: {notification.reason}")
            case "dead_letters_resumed":
                self._log.info(f"{letters} are being stored again")
            case "dead_letter_removed":
                self._log.warn(f"{letters}: {message} was removed while it waited; its content may be missing")
            case "dead_letter_looped":
                self._log.warn(f"{letters}: {message} has reached the hop limit and stays in its stream")

    async def _delete_inactive(self, account: Account, stream: Stream, consumer: Consumer) -> None:
        # An ApiError means that it was deleted concurrently, or that leadership was lost.
        with Boundary(self._log, "the deletion of an inactive consumer"), suppress(ApiError):
            async with self._lock_consumer(account, stream, consumer):
                # An update replaces the object. If the consumer is still inactive then, the worker reports it again.
                if stream.consumers.get(consumer.name) is consumer:
                    await self._lifecycle.delete_consumer(account, stream, consumer)
