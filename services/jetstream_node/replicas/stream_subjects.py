"""Tells the routers which subjects the streams of this node store, so that no client reaches one by a detour.

See `docs/design/identity.md#subjects-that-a-client-names`.
"""

from __future__ import annotations

from services.jetstream_node.schema.config import StreamConfig
from services.jetstream_node.storage.worker_client import WorkerClient
from services.jetstream_node.streams.registry import Registry
from services.jetstream_node.transport.tags import STREAM_SUBJECT_TAG
from services.shared.engine.messages import Subscription
from services.shared.wire.internal_subjects import stream_subject_queue


class StreamSubjects:
    """Announces the subjects of each stream that this node hosts, whether or not it leads the stream."""

    def __init__(self, store: WorkerClient, registry: Registry) -> None:
        self._store = store
        self._registry = registry
        self._announced: dict[int, tuple[StreamConfig | None, list[Subscription]]] = {}

    def update(self, group: int, *, is_hosted: bool) -> None:
        """Bring what is announced of a group in line with its assignment."""
        registered = self._registry.by_group.get(group) if is_hosted else None
        config = registered[1].config if registered else None
        announced_config, before = self._announced.get(group, (None, []))
        if config is announced_config:
            return
        after: list[Subscription] = []
        if registered is None:
            del self._announced[group]
        else:
            account, stream = registered
            queue = stream_subject_queue(
                stream=stream.name,
                account=account.name,
                allows_rollups=stream.config.allow_rollup_hdrs,
                is_work_queue=stream.config.retention == "workqueue",
            )
            for subject in stream.config.subjects:
                after.append(Subscription(account.number, subject, STREAM_SUBJECT_TAG | group, queue))
            self._announced[group] = (config, after)
        # The worker identifies a subscription without its queue name, which changes with the stream's name and settings.
        if ended := set(before).difference(after):
            self._store.unsubscribe(list(ended))
        kept = set(before)
        if added := [each for each in after if each not in kept]:
            self._store.subscribe(added)
