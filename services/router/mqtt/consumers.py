"""The consumers behind QoS 1 and 2 subscriptions.

The sessions of a shared subscription have one consumer. Each has a member record, and the last to leave deletes it.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing, suppress
from typing import Final

import msgspec

from natsfleet.router.jetstream.client import RejectedError
from natsfleet.router.mqtt.client import Client
from natsfleet.router.mqtt.records import Member, Subscription, decode_member, digest
from natsfleet.router.mqtt.store import MEMBERS, Fence, SessionStore
from natsfleet.router.mqtt.streams import MESSAGES
from natsfleet.shared.engine.mqtt import RequestedSubscription
from natsfleet.shared.net.jetstream import ConsumerInfo
from natsfleet.shared.wire.mqtt import MQTT_MESSAGES_PREFIX

SHARED_PREFIX: Final = "shared_"
_QOS_BITS: Final = 0x03
_DESCRIPTION_CHARS: Final = 256


def session_of(consumer: str) -> str:
    """Return the part of a consumer's name that `session_token` gave it."""
    return consumer.partition("_")[0]


def session_token(session_id: int) -> str:
    return f"{session_id:016x}"


def has_consumer(requested: RequestedSubscription) -> bool:
    return bool(requested.options & _QOS_BITS)


class Consumers:
    def __init__(self, client: Client, store: SessionStore) -> None:
        self._client = client
        self._store = store

    def name(self, requested: RequestedSubscription, *, session_id: int, number: int) -> str:
        """Return the name of a subscription's consumer, or nothing for QoS 0."""
        if not has_consumer(requested):
            return ""
        if requested.is_shared:
            # Acks and deliveries cross leafnodes, so the consumer of another domain must have another name.
            return SHARED_PREFIX + digest(self._store.prefix + requested.filter)
        return f"{session_token(session_id)}_{number}"

    async def join(self, subscription: Subscription, *, client_id: str, fence: Fence) -> None:
        """Make the session a user of the subscription's consumer."""
        if subscription.is_shared:
            await self._store.write(_member(subscription.consumer, fence), msgspec.json.encode(Member()), fence=fence)
        await self.create(subscription, client_id=client_id)

    async def record_rights(self, consumer: str, denied: Sequence[str], *, fence: Fence) -> None:
        """Store what the session may not read of a shared subscription, unless it has left that."""
        name, member = _member(consumer, fence), Member(tuple(denied))
        stored = (await self._store.read(name)).payload
        if stored and decode_member(stored) != member:
            with suppress(RejectedError):  # a session must be able to drain a full JetStream
                await self._store.write(name, msgspec.json.encode(member), fence=fence)

    async def list_rights(self, consumer: str) -> list[tuple[str, ...]]:
        """Return the different lists of filters that the members of a shared subscription may not read."""
        rights = set[tuple[str, ...]]()
        async with aclosing(self._store.read_all(f"{MEMBERS}{consumer}.*")) as members:
            async for member in members:
                if member.payload:
                    rights.add(decode_member(member.payload).denied)
        return sorted(rights)

    async def create(self, subscription: Subscription, *, client_id: str) -> None:
        """Create the consumer, or update it to the current options. An existing one keeps its storage type."""
        in_memory = self._client.settings.consumer_memory_storage
        try:
            await self._put(subscription, client_id=client_id, in_memory=in_memory)
        except RejectedError:
            if await self._is_in_memory(subscription.consumer) in (None, in_memory):
                raise
            await self._put(subscription, client_id=client_id, in_memory=not in_memory)

    async def _is_in_memory(self, name: str) -> bool | None:
        try:
            info = await self._client.read(ConsumerInfo, f"CONSUMER.INFO.{MESSAGES}.{name}")
        except RejectedError:
            return None
        return bool(info.config.get("mem_storage"))

    async def _put(self, subscription: Subscription, *, client_id: str, in_memory: bool) -> None:
        name, settings = subscription.consumer, self._client.settings
        owner = "" if subscription.is_shared else f" of MQTT client {client_id[:_DESCRIPTION_CHARS]}"
        filters = [MQTT_MESSAGES_PREFIX + subject for subject in subscription.subjects]
        config = {
            "durable_name": name,
            "description": f"Subscription {subscription.filter[:_DESCRIPTION_CHARS]}{owner}",
            "deliver_subject": f"$MQTT.deliver.{name}",
            "deliver_group": name if subscription.is_shared else "",
            "deliver_policy": "new",
            "ack_policy": "explicit",
            "ack_wait": settings.ack_wait_ns,
            "max_ack_pending": settings.max_ack_pending,
            "mem_storage": in_memory,
            "inactive_threshold": settings.consumer_inactive_threshold_ns,
            **({"filter_subjects": filters} if len(filters) > 1 else {"filter_subject": filters[0]}),
        }
        request = {"stream_name": MESSAGES, "config": config}
        await self._client.call(f"CONSUMER.CREATE.{MESSAGES}.{name}", request)

    async def leave(self, subscription: Subscription, *, fence: Fence) -> None:
        """Delete the subscription's consumer, unless other sessions share it."""
        if subscription.is_shared:
            await self._store.write(_member(subscription.consumer, fence), b"", fence=fence)
            async with aclosing(self._store.read_all(f"{MEMBERS}{subscription.consumer}.*")) as members:
                async for member in members:
                    if member.payload:
                        return
        await self._client.delete_consumer(MESSAGES, subscription.consumer, needs_stream=False)


def _member(consumer: str, fence: Fence) -> str:
    return f"{MEMBERS}{consumer}.{fence.key}"
