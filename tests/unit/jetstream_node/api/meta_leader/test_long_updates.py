"""An update that removes millions of messages outlasts the timeout of one request for the stream's info."""

from types import SimpleNamespace

import pytest
import trio

from natsfleet.jetstream_node.api.meta_leader.assignments import StreamAssigner
from natsfleet.jetstream_node.rpc.peer_rpc import BUSY_TIMEOUT_S, PeerRpc
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.wire.jetstream_errors import ErrorCode

STREAM = SimpleNamespace(group=1, assignment=SimpleNamespace(restorer=0))


async def fetch_info(clock, *, applied_at_s, has_leader=True, attempt_s=4):
    class BusyLeader(PeerRpc):
        async def call_leader(self, group, call):
            clock.jump(attempt_s)
            if trio.current_time() < applied_at_s:
                raise ApiError(ErrorCode.UNAVAILABLE)
            return "info"

        async def has_leader(self, group):
            return has_leader or await trio.Event().wait()

    rpc = BusyLeader(*[None] * 6)
    return await StreamAssigner(None, None, rpc, None, None, None, None).fetch_updated_info(STREAM, now="t")


async def test_response_waits_for_the_leader(autojump_clock):
    assert await fetch_info(autojump_clock, applied_at_s=30) == "info"


@pytest.mark.parametrize(
    ("case", "ending", "within_s"),
    [
        ({"has_leader": False}, "when the stream has a leader", 5),
        ({"attempt_s": 0}, "when the stream has a leader", 1),
        ({}, "is still applying it", BUSY_TIMEOUT_S + 5),
    ],
)
async def test_error_says_what_the_change_waits_for(autojump_clock, case, ending, within_s):
    with pytest.raises(ApiError, match=ending):
        await fetch_info(autojump_clock, applied_at_s=1000, **case)
    assert trio.current_time() < within_s
