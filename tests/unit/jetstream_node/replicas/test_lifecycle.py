"""A new leader loads a stream's consumers page by page."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from services.jetstream_node.meta.state_machine import StreamAssignment
from services.jetstream_node.replicas.lifecycle import StreamLifecycle
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.schema.stream_config import StreamConfig
from services.jetstream_node.streams.registry import Account, Stream
from services.shared.engine.messages import Subscription
from services.shared.engine.queries import ConsumerDefinition, ConsumerDefinitions
from services.shared.wire.jetstream_errors import ErrorCode


async def test_stream_accepts_messages_while_loading_and_stops_if_that_fails() -> None:
    subscribed: set[Subscription] = set()

    async def query(group: int, page: ConsumerDefinitions) -> list[ConsumerDefinition]:
        if page.after:
            assert {"s", "$JS.API.CONSUMER.MSG.NEXT.S.C0"} < {each.subject for each in subscribed}
            raise ApiError(ErrorCode.UNAVAILABLE)
        return [ConsumerDefinition(f"C{n}", "t", b"{}", 0) for n in range(page.limit)]

    def ignore(*_: object, **__: object) -> tuple[()]:
        return ()

    store: Any = SimpleNamespace(query=query, subscribe=subscribed.update, unsubscribe=subscribed.difference_update)
    unused: Any = SimpleNamespace(start=ignore, stop=ignore, subscriptions=ignore)
    lifecycle = StreamLifecycle(
        store, domain="", source_links=unused, dead_letters=unused, advise=lambda *_: None, hold_output=lambda: None
    )
    stream = Stream(StreamAssignment(account="A", group=1, config=StreamConfig(name="S", subjects=["s"]), created="t"))
    with pytest.raises(ApiError):
        await lifecycle.serve(Account("A", 1, is_system=False, limits=None), stream)
    assert not subscribed and not stream.consumers and not lifecycle.consumer_index(stream).counted
