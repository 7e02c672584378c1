"""Keeps the stored subscriptions and the consumers of a connected session in step.

The record names a consumer before it is created and until it is deleted, so a crash cannot leave one behind.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import msgspec
from msgspec.structs import replace

from natsfleet.router.jetstream.client import RejectedError
from natsfleet.router.mqtt.consumers import Consumers, has_consumer
from natsfleet.router.mqtt.ownership import Lease
from natsfleet.router.mqtt.records import FORMAT, Subscription, SubscriptionList
from natsfleet.router.mqtt.store import SUBSCRIPTIONS, SessionStore
from natsfleet.shared.engine.mqtt import RequestedSubscription


class SessionSubscriptions:
    """All methods may raise StoreError, after which the connection must close."""

    __slots__ = ("_by_filter", "_consumers", "_draining", "_is_stored", "_last_number", "_lease", "_store")

    def __init__(self, store: SessionStore, consumers: Consumers, lease: Lease, stored: SubscriptionList) -> None:
        self._store = store
        self._consumers = consumers
        self._lease = lease
        self._last_number = stored.last_number
        self._by_filter = {each.filter: each for each in stored.entries if not each.is_draining}
        self._draining = {each.number: each for each in stored.entries if each.is_draining}
        self._is_stored = bool(stored.entries)

    def entries(self) -> list[Subscription]:
        return [*self._by_filter.values(), *self._draining.values()]

    async def restore_consumers(self, name: str | None = None) -> None:
        """Create the consumers that are missing, or the one with this name, and apply the current options."""
        for subscription in self.entries():
            if subscription.consumer and name in (None, subscription.consumer):
                await self._consumers.create(subscription, client_id=self._lease.state.client_id)

    async def subscribe(
        self, requests: Sequence[RequestedSubscription], *, on_rejected: Callable[[str, RejectedError], None]
    ) -> list[Subscription | None]:
        """Return the subscription for each request, or None if JetStream rejected it."""
        before = {request.filter: self._by_filter.get(request.filter) for request in requests}
        granted = [self._add(request) for request in requests]
        changed = [text for text, old in before.items() if old != self._by_filter[text]]
        rejected: set[str] = set()

        def reject(texts: Iterable[str], error: RejectedError) -> None:
            for text in texts:
                on_rejected(text, error)
                rejected.add(text)
                self._restore(text, before[text])

        self._drain(old for text in changed if (old := before[text]) and old.number != self._by_filter[text].number)
        try:
            if changed:
                await self._save(needs_record=any(self._by_filter[text].consumer for text in changed))
        except RejectedError as error:
            reject(changed, error)
            changed = []
        for text in changed:
            old, new = before[text], self._by_filter[text]
            try:
                if new.consumer and not (old and old.grant == new.grant):
                    await self._consumers.join(new, client_id=self._lease.state.client_id, fence=self._lease.fence)
            except RejectedError as error:
                reject([text], error)
                await self._leave([new])
                await self._save()
        return [None if subscription.filter in rejected else subscription for subscription in granted]

    async def unsubscribe(self, filters: Sequence[str]) -> None:
        removed = [self._by_filter.pop(text) for text in dict.fromkeys(filters) if text in self._by_filter]
        if removed:
            self._drain(removed)
            try:
                await self._save()
            except RejectedError:
                # If JetStream is full, it may be the messages of these subscriptions that fill it.
                await self.on_drained([subscription.number for subscription in removed])
                await self._save()

    async def on_drained(self, numbers: Sequence[int]) -> None:
        """Delete the consumers of ended subscriptions."""
        if drained := [self._draining.pop(number) for number in numbers if number in self._draining]:
            await self._leave(drained)
            await self._save()

    def _drain(self, subscriptions: Iterable[Subscription]) -> None:
        # Release 0.2.0 takes these for ordinary subscriptions, so they get a filter that matches nothing in use.
        for each in subscriptions:
            if each.consumer:
                text = f"{'$share/ended/' if each.is_shared else ''}$ended/{each.number}"
                self._draining[each.number] = replace(each, filter=text, is_draining=True)

    def _add(self, request: RequestedSubscription) -> Subscription:
        known = self._by_filter.get(request.filter)
        if known is not None and known.consumer and not has_consumer(request):
            known = None  # it drains under its number
        if known is None:
            self._last_number += 1
        number = self._last_number if known is None else known.number
        subscription = self._by_filter[request.filter] = Subscription(
            filter=request.filter,
            options=request.options,
            identifier=request.identifier,
            subjects=tuple(request.subjects),
            is_shared=request.is_shared,
            number=number,
            consumer=self._consumers.name(request, session_id=self._lease.state.id, number=number),
        )
        return subscription

    def _restore(self, text: str, subscription: Subscription | None) -> None:
        if subscription is None:
            del self._by_filter[text]
        else:
            self._by_filter[text] = subscription
            self._draining.pop(subscription.number, None)

    async def _leave(self, subscriptions: Iterable[Subscription]) -> None:
        """The client may have subscribed again to a shared subscription that was draining."""
        used = {each.consumer for each in self.entries()}
        for subscription in subscriptions:
            if subscription.consumer and subscription.consumer not in used:
                await self._consumers.leave(subscription, fence=self._lease.fence)

    async def _save(self, *, needs_record: bool = False) -> None:
        """Write the record. A session that ends with its connection needs one only to find its consumers."""
        lease = self._lease
        if not (needs_record or self._is_stored or lease.state.expiry_s):
            return
        lease.has_details = self._is_stored = True
        entries = tuple(self.entries())
        record = SubscriptionList(format=FORMAT, id=lease.state.id, last_number=self._last_number, entries=entries)
        await self._store.write(SUBSCRIPTIONS + lease.key, msgspec.json.encode(record), fence=lease.fence)
