"""The steps of a restore run side by side, and wait for as long as the leader says that it is busy."""

from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from natsfleet.jetstream_node.backup.consumers import PositionStep
from natsfleet.jetstream_node.rpc.handlers import RpcHandlers
from natsfleet.jetstream_node.rpc.messages import LoadMessages, MarkEmptied, RestoreConsumer
from natsfleet.jetstream_node.rpc.peer_rpc import SERIES_AT_ONCE, PeerRpc
from natsfleet.jetstream_node.rpc.server import TIMEOUT_S, RpcServer
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.transport.requester import Requester
from natsfleet.shared.wire.internal_subjects import ClusterSubjects
from natsfleet.shared.wire.jetstream_errors import ErrorCode

GROUP, CALLER, LEADER = 7, 1, 2
STEP = RestoreConsumer(PositionStep("C", {}))


@asynccontextmanager
async def call_peer(execute, *, leads_until_s=float("inf")):
    """Yield an RPC client whose calls another node executes."""
    begin = trio.current_time()
    meta = SimpleNamespace(
        machine=SimpleNamespace(
            applied=1, by_group={GROUP: SimpleNamespace(peers=(2,), hosts=(2,), settled_peers=(2,))}
        ),
        wait_applied=AsyncMock(),
    )
    leaders = Mock(local_id=LEADER, wait_for_leader=AsyncMock(return_value=LEADER), has_left=lambda *_: False)
    leaders.is_leader = lambda group: trio.current_time() - begin < leads_until_s

    def send(messages):
        server.on_message(SimpleNamespace(account=1, payload=messages[0].payload, reply=messages[0].reply))

    requester = Requester(Mock(), publish=send)
    publisher = SimpleNamespace(
        system=1,
        subjects=ClusterSubjects(cluster="C", domain=""),
        publish=lambda account, subject, payload: requester.on_message(
            SimpleNamespace(account=account, subject=subject, payload=payload)
        ),
    )
    file = SimpleNamespace(node_id=CALLER, meta_id=9)
    server = RpcServer(SimpleNamespace(execute=execute), leaders, meta, Mock(), publisher, file, Mock(), Mock())
    async with trio.open_nursery() as nursery:
        await nursery.start(server.run)
        yield PeerRpc(
            Mock(leads=AsyncMock(return_value=False), leads_now=lambda group: False),
            requester,
            Mock(),
            meta,
            publisher,
            file,
        )
        nursery.cancel_scope.cancel()


def taking(seconds):
    async def execute(*_):
        with trio.move_on_after(seconds):
            await trio.Event().wait()

    return execute


async def test_step_waits_for_a_busy_leader(autojump_clock):
    async with call_peer(taking(60)) as rpc:
        await rpc.call_leader(GROUP, STEP)
    assert 60 <= trio.current_time() < 61


async def test_step_fails_soon_after_the_leader_is_gone(autojump_clock):
    async with call_peer(taking(60), leads_until_s=10) as rpc:
        with pytest.raises(ApiError):
            await rpc.call_leader(GROUP, STEP)
    assert 10 < trio.current_time() <= 10 + TIMEOUT_S


async def test_other_calls_keep_their_timeout(autojump_clock):
    async with call_peer(taking(60)) as rpc:
        with pytest.raises(ApiError):
            await rpc.call_leader(GROUP, MarkEmptied())
    assert trio.current_time() < 60


async def test_consumers_are_restored_side_by_side_until_one_fails(autojump_clock):
    executed = []

    async def execute(group, call, data):
        await taking(1)()
        if call.step.name == "invalid":
            raise ApiError(ErrorCode.BAD_REQUEST)
        executed.append(call)

    def plan(names):
        return ([RestoreConsumer(PositionStep(name, {"part": part})) for part in ("first", "last")] for name in names)

    names = [f"C{number}" for number in range(SERIES_AT_ONCE * 2)]
    async with call_peer(execute) as rpc:
        await rpc.call_side_by_side(GROUP, plan(names))
        assert trio.current_time() == 4
        assert sorted(executed, key=lambda call: names.index(call.step.name)) == [
            call for each in plan(names) for call in each
        ]
        with pytest.raises(ApiError) as raised:
            await rpc.call_side_by_side(GROUP, plan(["invalid", *names]))
    assert (raised.value.err_code, trio.current_time()) == (ErrorCode.BAD_REQUEST, 5)


@pytest.mark.parametrize("step", [MarkEmptied(), LoadMessages(), STEP], ids=lambda step: type(step).__name__)
async def test_step_that_arrives_after_its_restore_changes_nothing(step):
    store, meta = AsyncMock(), Mock(machine=Mock(by_group={GROUP: Mock(restorer=0)}))
    with pytest.raises(ApiError, match="has ended"):
        await RpcHandlers(
            Mock(by_group={}), store, meta, Mock(), Mock(), Mock(), Mock(low_memory_groups=set())
        ).execute(GROUP, step)
    assert not store.mock_calls
