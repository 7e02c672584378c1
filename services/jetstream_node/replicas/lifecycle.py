"""Subscriptions and consumers of the streams that this node leads.

Clients depend on the order: a stream accepts messages before its creation is reported, and stops accepting them before
it is removed. Callers validate requests first.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from natsfleet.jetstream_node.consumers.confinement import is_confined
from natsfleet.jetstream_node.consumers.index import ConsumerIndex
from natsfleet.jetstream_node.schema.config import ConsumerConfig
from natsfleet.jetstream_node.schema.decoding import decode_consumer_config
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.sourcing.mirrors_and_sources import SourceLinks
from natsfleet.jetstream_node.storage.proposal import Proposal
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams import advisories
from natsfleet.jetstream_node.streams.advisories import Advisory
from natsfleet.jetstream_node.streams.registry import Account, Consumer, Stream
from natsfleet.jetstream_node.streams.staging import is_staged
from natsfleet.jetstream_node.streams.subjects import (
    DeadLetterSubjects,
    iter_consumer_subscriptions,
    iter_stream_subscriptions,
)
from natsfleet.shared.engine import commands, queries
from natsfleet.shared.engine.documents import ConsumerConfigJson
from natsfleet.shared.engine.messages import KIND_BITS, PUBLISH, Subscription
from natsfleet.shared.engine.queries import ConsumerView
from natsfleet.shared.process.batches import PAGE_SIZE, for_each_batch
from natsfleet.shared.wire.go_json.encoding import encode_struct
from natsfleet.shared.wire.jetstream_errors import ErrorCode


class StreamLifecycle:
    """Keeps the registry's consumers and the stream worker's subscriptions up to date.

    `hold_output` delays subscriptions and publishes until the end of the event loop's turn, to send them together.
    `wait_for_router` runs between two batches of an account's consumers. Other accounts' messages share the link to the
    router, and would otherwise wait behind all the batches.
    """

    def __init__(
        self,
        store: WorkerClient,
        *,
        domain: str,
        source_links: SourceLinks,
        dead_letters: DeadLetterSubjects,
        advise: Callable[[int, Advisory], None],
        hold_output: Callable[[], None],
        wait_for_router: Callable[[int], Awaitable[None]],
    ) -> None:
        self._wait_for_router = wait_for_router
        self._hold_output = hold_output
        self._store = store
        self._domain = domain
        self._advise = advise
        self._dead_letters = dead_letters
        self._served: dict[int, tuple[Account, Stream, set[Subscription]]] = {}
        self._indexes: dict[int, ConsumerIndex] = {}
        self._staged: set[int] = set()
        self._loaded: set[int] = set()
        self._changed: set[int] = set()
        self._source_links = source_links
        self.restricted_accounts: frozenset[str] = frozenset()
        """The accounts that restrict stream reads. Change them with `set_restricted_accounts`."""

    def set_restricted_accounts(self, names: frozenset[str]) -> None:
        """Update the consumers' subscriptions in the accounts that start or stop restricting reads."""
        if changed := names ^ self.restricted_accounts:
            before = self._collect_consumer_subscriptions(changed)
            self.restricted_accounts = names
            after = self._collect_consumer_subscriptions(changed)
            self._store.unsubscribe(list(before - after))
            self._store.subscribe(list(after - before))

    def _collect_consumer_subscriptions(self, accounts: frozenset[str]) -> set[Subscription]:
        return {
            subscription
            for account, stream, _ in self._served.values()
            if account.name in accounts and stream.group not in self._staged
            for consumer in stream.consumers.values()
            for subscription in self._consumer_subscriptions(account, stream, consumer)
        }

    def advise(self, account: Account, advisory: Advisory) -> None:
        """Publish an advisory in an account."""
        self._advise(account.number, advisory)

    # Streams.

    async def serve(self, account: Account, stream: Stream, *, may_have_consumers: bool = True) -> None:
        """Subscribe to a stream's subjects and load its consumers after becoming its leader.

        The stream accepts messages while thousands of consumers are still being loaded.
        """
        page = await self._query_consumers(stream, after="") if may_have_consumers else []
        stream_subscriptions = set(iter_stream_subscriptions(account, stream))
        stream_subscriptions.update(self._dead_letters.subscriptions(account, stream))
        self._served[stream.group] = account, stream, stream_subscriptions
        stream.consumers, self._indexes[stream.group] = {}, ConsumerIndex()
        if is_staged(stream.config):
            self._staged.add(stream.group)
        else:
            self._subscribe(account, stream, stream_subscriptions)
        try:
            while page:
                self._register_consumers(account, stream, await self._drop_deleted(account, stream, page))
                if len(page) < PAGE_SIZE:
                    break
                await self._wait_for_router(account.number)
                page = await self._query_consumers(stream, after=page[-1].name)
        except ApiError:
            await self.stop_serving(stream.group, deleted=False)
            raise
        self._loaded.add(stream.group)
        self.mark_changed(stream.group)

    async def _drop_deleted(self, account: Account, stream: Stream, consumers: Sequence[Consumer]) -> list[Consumer]:
        """Delete those of the consumers that were deleted while the stream was offline, and return the others."""
        kept = []
        for consumer in consumers:
            if stream.assignment.has_deleted(consumer.name, consumer.created):
                await self._store.execute(stream.group, commands.DeleteConsumer(consumer.name))
                self._advise(account.number, advisories.consumer_action(stream.name, consumer.name, "delete"))
            else:
                kept.append(consumer)
        return kept

    async def _query_consumers(self, stream: Stream, *, after: str) -> list[Consumer]:
        page = await self._store.query(stream.group, queries.ConsumerDefinitions(after=after, limit=PAGE_SIZE))
        return [Consumer(each.name, decode_consumer_config(each.config), each.created, each.watch) for each in page]

    def _register_consumers(self, account: Account, stream: Stream, consumers: Sequence[Consumer]) -> None:
        index = self.consumer_index(stream)
        for consumer in consumers:
            stream.consumers[consumer.name] = consumer
            index.add(consumer.name, consumer.config)
        if stream.group not in self._staged:
            self._subscribe_consumers(account, stream, consumers)

    def _subscribe(self, account: Account, stream: Stream, stream_subscriptions: set[Subscription]) -> None:
        self._hold_output()
        self._store.subscribe(list(stream_subscriptions))
        if stream.config.no_ack:
            self._store.set_stream_acks(stream.group, sends_acks=False)
        self._source_links.start(account, stream)

    def _subscribe_consumers(self, account: Account, stream: Stream, consumers: Sequence[Consumer]) -> None:
        self._hold_output()
        subscriptions: list[Subscription] = []
        for consumer in consumers:
            if stream.consumers.get(consumer.name) is consumer:  # not deleted since an earlier batch
                subscriptions += self._consumer_subscriptions(account, stream, consumer)
                self._watch(account, consumer)
        self._store.subscribe(subscriptions)

    def _unsubscribe_consumers(
        self, account: Account, stream: Stream, consumers: Sequence[Consumer], *, deleted: bool
    ) -> None:
        self._hold_output()
        subscriptions: list[Subscription] = []
        for consumer in consumers:
            self._unwatch(consumer)
            # Remove the ack subscriptions in any case: a reload may have lifted the restriction between two batches.
            subscriptions += iter_consumer_subscriptions(
                account, stream, consumer, domain=self._domain, restricts_reads=True
            )
            if deleted:
                self._advise(account.number, advisories.consumer_action(stream.name, consumer.name, "delete"))
        self._store.unsubscribe(subscriptions)

    def drain(self, group: int) -> None:
        """Withdraw interest in a stream's subjects before a leadership transfer.

        In-flight messages are still accepted.
        """
        self._store.withdraw_interest(self._publish_subscriptions(group))

    def cut_off(self, group: int) -> None:
        """Like `drain`, but have the router refuse the messages in flight too."""
        self._store.unsubscribe(self._publish_subscriptions(group))

    async def withdraw_interest(self, group: int) -> None:
        """Like `drain`, and also for the pull requests and acks of the stream's consumers."""
        if group not in self._served or group in self._staged:
            return
        account, stream, _ = self._served[group]

        def withdraw(consumers: Sequence[Consumer]) -> None:
            for consumer in consumers:
                self._store.withdraw_interest(self._consumer_subscriptions(account, stream, consumer))

        self._hold_output()
        self.drain(group)
        await for_each_batch(list(stream.consumers.values()), withdraw)

    def resume(self, group: int) -> None:
        """Undo `drain` or `cut_off` after a failed leadership transfer or swap."""
        self._store.subscribe(self._publish_subscriptions(group))

    def _publish_subscriptions(self, group: int) -> list[Subscription]:
        """Return the subscriptions through which a served stream receives publishes."""
        _, _, stream_subscriptions = self._served.get(group, (None, None, set[Subscription]()))
        return [each for each in stream_subscriptions if each.tag == group << KIND_BITS | PUBLISH]

    async def stop_serving(self, group: int, *, deleted: bool) -> None:
        """Stop serving a stream because leadership was lost or the stream was `deleted`."""
        account, stream, stream_subscriptions = self._served.pop(group)
        self._source_links.stop(group, deleted=deleted)
        for groups in (self._staged, self._loaded, self._changed):
            groups.discard(group)
        consumers = list(stream.consumers.values())
        stream.consumers = {}
        del self._indexes[group]
        self._store.unsubscribe(list(stream_subscriptions))
        await for_each_batch(
            consumers,
            partial(self._unsubscribe_consumers, account, stream, deleted=deleted),
            pause=partial(self._wait_for_router, account.number),
        )
        if deleted:
            self._advise(account.number, advisories.stream_action(stream.name, "delete"))

    async def reconfigure(self, group: int) -> None:
        """Update a stream's subscriptions and sources after a configuration change."""
        if group not in self._served:
            return
        account, stream, before = self._served[group]
        after = set(iter_stream_subscriptions(account, stream))
        after.update(self._dead_letters.subscriptions(account, stream))
        self._served[group] = account, stream, after
        if group in self._staged and not is_staged(stream.config):
            self._staged.discard(group)
            self._subscribe(account, stream, after)
            await for_each_batch(
                list(stream.consumers.values()),
                partial(self._subscribe_consumers, account, stream),
                pause=partial(self._wait_for_router, account.number),
            )
            return
        self._store.unsubscribe(list(before - after))
        self._store.subscribe(list(after - before))
        self._store.set_stream_acks(group, sends_acks=not stream.config.no_ack)
        self._source_links.start(account, stream)

    # Consumers.

    def has_loaded(self, group: int) -> bool:
        """Return whether this node serves a stream and knows all its consumers."""
        return group in self._loaded

    def mark_changed(self, group: int) -> None:
        """Note that a stream's consumers may differ from their record in the meta state."""
        if group in self._loaded:
            self._changed.add(group)

    def take_changed(self) -> set[int]:
        """Return the groups marked since the last call."""
        changed, self._changed = self._changed, set()
        return changed

    def consumer_index(self, stream: Stream) -> ConsumerIndex:
        """Return the index of `stream.consumers`. Both are empty unless the stream is served."""
        return self._indexes.get(stream.group) or ConsumerIndex()

    def propose_consumer(
        self, account: Account, stream: Stream, config: ConsumerConfig, *, name: str, created: str
    ) -> Proposal[ConsumerView]:
        """Return the proposal that creates or updates a consumer. Its result is the consumer's state."""
        before = stream.consumers.get(name)
        created = before.created if before else created
        index = self.consumer_index(stream)
        command = commands.CreateConsumer(name, ConsumerConfigJson(encode_struct(config)), created)
        index.add_pending(name, config)

        def on_commit(view: ConsumerView) -> ConsumerView:
            index.remove_pending(name)
            self._register_consumer(account, stream, Consumer(name, config, created, view.watch), before=before)
            return view

        return Proposal(stream.group, command, on_commit, lambda: index.remove_pending(name))

    def _register_consumer(
        self, account: Account, stream: Stream, consumer: Consumer, *, before: Consumer | None
    ) -> None:
        group, name = stream.group, consumer.name
        self._hold_output()
        if group not in self._served:
            raise ApiError(ErrorCode.UNAVAILABLE)  # leadership lost; the new leader serves the consumer
        if before is not None:
            self._store.unsubscribe(self._consumer_subscriptions(account, stream, before))
            self._unwatch(before)
        stream.consumers[name] = consumer
        self._indexes[group].add(name, consumer.config)
        if group not in self._staged:
            self._store.subscribe(self._consumer_subscriptions(account, stream, consumer))
            self._watch(account, consumer)
        self.mark_changed(group)
        if before is None:
            self._advise(account.number, advisories.consumer_action(stream.name, name, "create"))

    def propose_deletion(self, account: Account, stream: Stream, consumer: Consumer) -> Proposal[None]:
        """Return the proposal that deletes a consumer."""
        command = commands.DeleteConsumer(consumer.name)
        return Proposal(stream.group, command, lambda _: self._unregister_consumer(account, stream, consumer.name))

    async def delete_consumer(self, account: Account, stream: Stream, consumer: Consumer) -> None:
        """Delete a consumer."""
        await self._store.commit(self.propose_deletion(account, stream, consumer))

    def _unregister_consumer(self, account: Account, stream: Stream, name: str) -> None:
        consumer = stream.consumers.pop(name, None)
        if consumer is not None:
            self._hold_output()
            self.consumer_index(stream).remove(name)
            self.mark_changed(stream.group)
            self._unwatch(consumer)
            self._advise(account.number, advisories.consumer_action(stream.name, name, "delete"))
            self._store.unsubscribe(self._consumer_subscriptions(account, stream, consumer))

    def _consumer_subscriptions(self, account: Account, stream: Stream, consumer: Consumer) -> list[Subscription]:
        restricted = account.name in self.restricted_accounts
        return list(
            iter_consumer_subscriptions(account, stream, consumer, domain=self._domain, restricts_reads=restricted)
        )

    def _watch(self, account: Account, consumer: Consumer) -> None:
        config = consumer.config
        if consumer.watch and config.deliver_subject:
            watch = self._store.watch_confined if is_confined(config) else self._store.watch
            watch(account.number, config.deliver_subject, config.deliver_group, consumer.watch)

    def _unwatch(self, consumer: Consumer) -> None:
        if consumer.watch:
            self._store.unwatch(consumer.watch)
