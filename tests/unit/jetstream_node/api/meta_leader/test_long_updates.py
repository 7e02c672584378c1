"""An update that removes millions of messages outlasts the timeout of one request for the stream's info."""

from types import SimpleNamespace

import pytest
import trio

from services.jetstream_node.api.meta_leader.assignments import UPDATE_TIMEOUT_S, StreamAssigner
from services.jetstream_node.schema.errors import ApiError
from services.shared.wire.jetstream_errors import ErrorCode

ATTEMPT_S = 4
STREAM = SimpleNamespace(group=1, assignment=SimpleNamespace(restorer=0))


async def fetch_info(*, applied_at_s, has_leader=True, attempt_s=ATTEMPT_S):
    async def call_leader(group, call):
        if applied_at_s > trio.current_time() + attempt_s:
            await trio.sleep(attempt_s)
            raise ApiError(ErrorCode.UNAVAILABLE)
        await trio.sleep_until(applied_at_s)
        return "info"

    async def confirm(group):
        await trio.sleep(0.01 if has_leader else 60)
        return has_leader

    rpc = SimpleNamespace(call_leader=call_leader, has_leader=confirm)
    return await StreamAssigner(None, None, rpc, None, None, None).fetch_updated_info(STREAM, now="t")


async def test_response_waits_for_the_leader(autojump_clock):
    assert await fetch_info(applied_at_s=30) == "info"


@pytest.mark.parametrize(
    ("case", "ending", "within_s"),
    [
        ({"has_leader": False}, "when the stream has a leader", 5),
        ({"attempt_s": 0}, "when the stream has a leader", 1),
        ({}, "is still applying it", UPDATE_TIMEOUT_S + 5),
    ],
)
async def test_error_says_what_the_change_waits_for(autojump_clock, case, ending, within_s):
    with pytest.raises(ApiError, match=ending):
        await fetch_info(applied_at_s=1000, **case)
    assert trio.current_time() < within_s
