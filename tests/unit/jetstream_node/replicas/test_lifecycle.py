"""A new leader loads a stream's consumers page by page, and an old one withdraws them in batches."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.replicas.lifecycle import StreamLifecycle
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.registry import Account, Stream
from natsfleet.jetstream_node.transport.interest import InterestWatches
from natsfleet.shared.engine.messages import Subscription
from natsfleet.shared.engine.queries import ConsumerDefinition, ConsumerDefinitions
from natsfleet.shared.process.batches import BATCH_SIZE, PAGE_SIZE
from natsfleet.shared.wire.jetstream_errors import ErrorCode

ACCOUNT = Account("A", 1, is_system=False, limits=None)


def ignore(*_: object, **__: object) -> tuple[()]:
    return ()


def make_lifecycle(store: Any, flush: Any) -> StreamLifecycle:
    unused: Any = SimpleNamespace(start=ignore, stop=ignore, subscriptions=ignore)
    return StreamLifecycle(
        store,
        domain="",
        source_links=unused,
        dead_letters=unused,
        advise=ignore,
        hold_output=ignore,
        wait_for_router=flush,
    )


def make_stream() -> Stream:
    return Stream(StreamAssignment(account="A", group=1, config=StreamConfig(name="S", subjects=["s"]), created="t"))


async def four_pages(group: int, page: ConsumerDefinitions) -> list[ConsumerDefinition]:
    first = int(page.after[1:]) + 1 if page.after else 0
    return [ConsumerDefinition(f"C{n:04}", "t", b"{}", 0) for n in range(first, min(first + page.limit, 4 * PAGE_SIZE))]


async def test_stream_accepts_messages_while_loading_and_stops_if_that_fails() -> None:
    subscribed: set[Subscription] = set()

    async def query(group: int, page: ConsumerDefinitions) -> list[ConsumerDefinition]:
        if page.after:
            assert {"s", "$JS.API.CONSUMER.MSG.NEXT.S.C0"} < {each.subject for each in subscribed}
            raise ApiError(ErrorCode.UNAVAILABLE)
        return [ConsumerDefinition(f"C{n}", "t", b"{}", 0) for n in range(page.limit)]

    store = SimpleNamespace(query=query, subscribe=subscribed.update, unsubscribe=subscribed.difference_update)
    lifecycle, stream = make_lifecycle(store, lambda _: trio.lowlevel.checkpoint()), make_stream()
    with pytest.raises(ApiError):
        await lifecycle.serve(ACCOUNT, stream)
    assert not subscribed and not stream.consumers and not lifecycle.consumer_index(stream).counted


async def test_router_link_holds_the_subscriptions_of_one_batch_at_a_time() -> None:
    """Other accounts' messages wait behind whatever is in the link."""
    in_link: list[Subscription] = []
    batches: list[int] = []

    async def flush(account: int) -> None:
        batches.append(sum(".MSG.NEXT." in each.subject for each in in_link))
        in_link.clear()

    store = SimpleNamespace(query=four_pages, subscribe=in_link.extend, unsubscribe=in_link.extend)
    lifecycle = make_lifecycle(store, flush)
    await lifecycle.serve(ACCOUNT, make_stream())
    assert batches == [PAGE_SIZE] * 4
    batches.clear()
    await lifecycle.stop_serving(1, deleted=True)
    await flush(ACCOUNT.number)
    assert batches == [BATCH_SIZE] * (4 * PAGE_SIZE // BATCH_SIZE)


async def test_frozen_router_does_not_keep_a_stream_from_leaving(autojump_clock: trio.testing.MockClock) -> None:
    subscribed: set[Subscription] = set()
    store = SimpleNamespace(query=four_pages, subscribe=subscribed.update, unsubscribe=subscribed.difference_update)
    lifecycle = make_lifecycle(store, InterestWatches(SimpleNamespace(watch=ignore, unwatch=ignore)).flush_briefly)
    with trio.fail_after(2):
        await lifecycle.serve(ACCOUNT, make_stream())
        assert subscribed
        await lifecycle.stop_serving(1, deleted=False)
    assert not subscribed
