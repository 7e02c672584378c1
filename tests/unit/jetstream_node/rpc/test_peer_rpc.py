"""A malformed response to an RPC counts as lost, and a read-only call follows a change of leader."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from natsfleet.jetstream_node.meta.entries import Barrier
from natsfleet.jetstream_node.rpc.messages import GetUsage, LedTotals, RequestFailure, RpcResponse, Usage
from natsfleet.jetstream_node.rpc.peer_rpc import PeerRpc
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.wire.internal_subjects import ClusterSubjects
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.json_text import encode_json

MALFORMED = [b"", b"[]", b'{"by":"x"}', b'{"done":"x"}', b'{"done":{"x":1,"tiers":1}}', b'{"refused":[1]}']
USAGE = b'{"by":2,"done":{"bytes":3,"consumers":4}}'
MOVING = 7
"""A group that is moving to the local node."""


def make_rpc(
    *rounds: Sequence[bytes], leads_first: bool = False, leads_later: bool = False, execute: AsyncMock | None = None
) -> PeerRpc:
    """Return a node's RPC client. Each request gets the next responses, and then none."""
    remaining = iter(rounds)

    async def request(*_: object, expect_more: Callable[[Sequence[bytes]], bool], **__: object) -> Sequence[bytes]:
        responses = next(remaining, ())
        expect_more(responses)
        return responses

    parts: list[Any] = [
        SimpleNamespace(
            leads=AsyncMock(return_value=leads_first),
            knows_leader=AsyncMock(return_value=False),
            leads_now=lambda group: leads_later,
            execute=execute,
            execute_on_led_groups=AsyncMock(return_value={}),
        ),
        SimpleNamespace(request=request),
        SimpleNamespace(online_nodes=lambda: [SimpleNamespace(node_id=number) for number in (1, 2, 3)], is_online=bool),
        SimpleNamespace(
            machine=SimpleNamespace(
                applied=1, by_group={MOVING: SimpleNamespace(settled_peers=(2, 3), peers=(1, 2, 3))}
            )
        ),
        SimpleNamespace(system=1, subjects=ClusterSubjects(cluster="C", domain="")),
        SimpleNamespace(node_id=1, meta_id=9),
    ]
    return PeerRpc(*parts)


@pytest.mark.parametrize("malformed", MALFORMED)
async def test_call_is_repeated(malformed: bytes) -> None:
    rpc = make_rpc([malformed], [USAGE])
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


async def test_group_between_two_leaders_is_asked_again(autojump_clock) -> None:
    rpc = make_rpc([b'{"by":2,"done":{}}'], [b'{"by":3,"done":{"7":{"bytes":3,"consumers":4}}}'])
    assert await rpc.call_leaders([MOVING], GetUsage()) == {MOVING: Usage(3, 4)}


async def test_call_is_repeated_after_the_leader_reported_that_it_is_unavailable() -> None:
    refusal = encode_json(RpcResponse(2, error=RequestFailure(503, ErrorCode.UNAVAILABLE, "unavailable")))
    assert await make_rpc([refusal], [USAGE]).call_leader(5, GetUsage()) == Usage(3, 4)


async def test_call_runs_locally_once_this_node_leads() -> None:
    rpc = make_rpc(leads_later=True, execute=AsyncMock(return_value=Usage(1, 2)))
    assert await rpc.call_leader(5, GetUsage()) == Usage(1, 2)


async def test_local_call_is_repeated_only_after_a_step_down() -> None:
    execute = AsyncMock(side_effect=ApiError(ErrorCode.UNAVAILABLE))
    with pytest.raises(ApiError):
        await make_rpc([USAGE], leads_first=True, leads_later=True, execute=execute).call_leader(5, GetUsage())
    assert execute.await_count == 1
    assert await make_rpc([USAGE], leads_first=True, execute=execute).call_leader(5, GetUsage()) == Usage(3, 4)


async def test_commit_is_not_sent_while_there_is_no_meta_leader() -> None:
    """A node that started first would otherwise wait out that request after the others have formed the group."""
    rpc = make_rpc([USAGE])
    with pytest.raises(ApiError):
        await rpc.commit(Barrier())
    assert await rpc.call_leader(5, GetUsage()) == Usage(3, 4)


async def test_node_that_a_stream_moves_to_asks_the_leader_without_waiting_for_an_election() -> None:
    rpc = make_rpc([USAGE], leads_first=True)
    assert await rpc.call_leader(MOVING, GetUsage()) == Usage(3, 4)
