"""A malformed response to an RPC counts as lost."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from services.jetstream_node.rpc.messages import GetUsage, LedTotals, Usage
from services.jetstream_node.rpc.peer_rpc import PeerRpc
from services.jetstream_node.schema.errors import ApiError
from services.shared.wire.internal_subjects import ClusterSubjects
from services.shared.wire.jetstream_errors import ErrorCode

MALFORMED = [b"", b"[]", b'{"by":"x"}', b'{"done":"x"}', b'{"done":{"x":1,"tiers":1}}', b'{"refused":[1]}']


def make_rpc(*rounds: Sequence[bytes]) -> PeerRpc:
    """Return the RPC client of a node that leads no group. Each request gets the next responses, and then none."""
    remaining = iter(rounds)

    async def request(*_: object, expect_more: Callable[[Sequence[bytes]], bool], **__: object) -> Sequence[bytes]:
        responses = next(remaining, ())
        expect_more(responses)
        return responses

    parts: list[Any] = [
        SimpleNamespace(leads=AsyncMock(return_value=False), execute_on_led_groups=AsyncMock(return_value={})),
        SimpleNamespace(request=request),
        SimpleNamespace(online_nodes=lambda: [SimpleNamespace(node_id=number) for number in (1, 2, 3)]),
        SimpleNamespace(machine=SimpleNamespace(applied=1)),
        SimpleNamespace(system=1, subjects=ClusterSubjects(cluster="C", domain="")),
        SimpleNamespace(node_id=1, meta_id=9),
    ]
    return PeerRpc(*parts)


@pytest.mark.parametrize("malformed", MALFORMED)
async def test_call_is_repeated(malformed: bytes) -> None:
    rpc = make_rpc([malformed], [b'{"by":2,"done":{"bytes":3,"consumers":4}}'])
    assert await rpc.call_leader(5, GetUsage()) == Usage(3, 4)


@pytest.mark.parametrize("malformed", MALFORMED)
async def test_call_without_a_valid_response_fails(malformed: bytes) -> None:
    with pytest.raises(ApiError) as raised:
        await make_rpc([malformed]).call_leader(5, GetUsage())
    assert raised.value.err_code == ErrorCode.UNAVAILABLE


@pytest.mark.parametrize("malformed", [*MALFORMED, b'{"done":{"6":{"bytes":"x"},"tiers":1}}'])
async def test_responses_of_other_nodes_still_count(malformed: bytes) -> None:
    usage = b'{"by":2,"done":{"5":{"bytes":3,"consumers":4}}}'
    assert await make_rpc([malformed, usage]).call_leaders([5, 6], GetUsage()) == {5: Usage(3, 4)}
    assert await make_rpc([malformed, b'{"by":2,"done":{"tiers":[]}}']).fetch_led_totals("A") == [LedTotals()]
