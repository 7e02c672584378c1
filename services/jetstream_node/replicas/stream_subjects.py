"""Tells the routers which subjects the streams of this node store, so that no client reaches one by a detour.

See `docs/design/identity.md#subjects-that-a-client-names` and `docs/design/messages.md#mqtt`.
"""

from __future__ import annotations

from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Account, Registry
from natsfleet.jetstream_node.transport.tags import STREAM_SUBJECT_TAG
from natsfleet.shared.engine.messages import Subscription
from natsfleet.shared.wire.internal_subjects import NO_SUBJECTS, stream_subject_queue
from natsfleet.shared.wire.mqtt import MQTT_MESSAGES_STREAM


class StreamSubjects:
    """Announces the subjects of each stream that this node hosts, whether or not it leads the stream.

    A host of an account's MQTT messages announces all streams of the account. No MQTT publish is acknowledged without such
    a host, so the routers then also know of a stream whose own hosts are down.
    """

    def __init__(self, store: WorkerClient, registry: Registry) -> None:
        self._store = store
        self._registry = registry
        self._announced: dict[int, tuple[StreamConfig | None, list[Subscription]]] = {}
        self._hosted: set[int] = set()
        self._mqtt_accounts: dict[int, Account] = {}
        """The accounts whose MQTT messages this node hosts, by the group of that stream."""

    def update(self, group: int, *, is_hosted: bool) -> None:
        """Bring what is announced of a group in line with its assignment."""
        registered = self._registry.by_group.get(group)
        if registered is not None and registered[0].is_removed:
            is_hosted = False
        if is_hosted:
            self._hosted.add(group)
        else:
            self._hosted.discard(group)
        self._announce(group)
        if is_hosted and registered is not None and registered[1].name == MQTT_MESSAGES_STREAM:
            if group not in self._mqtt_accounts:
                self._mqtt_accounts[group] = registered[0]
                self._announce_all(registered[0])
        elif (account := self._mqtt_accounts.pop(group, None)) is not None:
            self._announce_all(account)

    def _announce_all(self, account: Account) -> None:
        for stream in account.streams.values():
            self._announce(stream.group)

    def _is_wanted(self, group: int) -> bool:
        if group in self._hosted:
            return True
        if not self._mqtt_accounts or (registered := self._registry.by_group.get(group)) is None:
            return False
        messages = registered[0].streams.get(MQTT_MESSAGES_STREAM)
        return messages is not None and messages.group in self._mqtt_accounts

    def _announce(self, group: int) -> None:
        registered = self._registry.by_group.get(group) if self._is_wanted(group) else None
        config = registered[1].config if registered else None
        announced_config, before = self._announced.get(group, (None, []))
        if config is announced_config:
            return
        after: list[Subscription] = []
        if registered is None:
            del self._announced[group]
        else:
            account, stream = registered
            # A staged stream takes no publishes, so the routers acknowledge none on its subjects.
            queue = stream_subject_queue(
                stream=stream.name,
                account=account.name,
                acking_group=None if stream.config.no_ack else group,
                subjects=len(stream.config.subjects),
                allows_rollups=stream.config.allow_rollup_hdrs,
                is_work_queue=stream.config.retention == "workqueue",
            )
            for subject in stream.config.subjects or [NO_SUBJECTS]:
                after.append(Subscription(account.number, subject, STREAM_SUBJECT_TAG | group, queue))
            self._announced[group] = (config, after)
        # The worker identifies a subscription without its queue name, which changes with the stream's name and settings.
        if ended := set(before).difference(after):
            self._store.unsubscribe(list(ended))
        kept = set(before)
        if added := [each for each in after if each not in kept]:
            self._store.subscribe(added)
