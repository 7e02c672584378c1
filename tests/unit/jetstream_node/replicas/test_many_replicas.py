"""The reconciler spreads its work on thousands of streams over many turns of the event loop."""

from __future__ import annotations

from collections import Counter
from types import SimpleNamespace

import trio

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.meta.entries import decode_entry
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.replicas.reconciler import Reconciler
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.process.batches import BATCH_SIZE
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.jetstream_errors import ErrorCode

ME = 1
GROUPS = range(1, 1001)


class Turns(trio.abc.Instrument):
    count = 0

    def before_io_wait(self, timeout):
        self.count += 1


async def test_a_start_and_a_reload_open_one_batch_per_turn():
    machine, turns, opened = MetaStateMachine(), Turns(), []
    for group in GROUPS:
        create = {"account": "A", "config": {"name": f"S{group}"}, "created": "t", "peers": [ME]}
        machine.apply(group, decode_entry({"create": create}))

    async def fail_to_open(assignment):
        opened.append((turns.count, assignment.group))
        raise ApiError(ErrorCode.STREAM_CREATE_FAILED, "damaged")

    account = SimpleNamespace(name="A", number=1, is_removed=False, limits=object())
    stream = SimpleNamespace(name="S", config=machine.by_group[GROUPS[0]].config)
    reconciler = Reconciler(
        machine,
        SimpleNamespace(by_group=dict.fromkeys(GROUPS, (account, stream))),
        SimpleNamespace(open=fail_to_open, subscribe=lambda subscriptions: None),
        lifecycle=None,
        claims=SimpleNamespace(is_enabled=False),
        swaps=SimpleNamespace(),
        leaders=LeaderTracker(ME),
        log=Logger(lambda level, text, about: None),
    )

    async def check_that_each_is_opened_once():
        assert not reconciler.is_idle()
        for group in reversed(GROUPS):
            await reconciler.wait_reconciled(group, timeout_s=60)
        assert reconciler.is_idle()
        assert sorted(group for _, group in opened) == list(GROUPS)
        assert max(Counter(turn for turn, _ in opened).values()) <= BATCH_SIZE
        opened.clear()

    trio.lowlevel.add_instrument(turns)
    async with trio.open_nursery() as nursery:
        await nursery.start(reconciler.run, None)
        await check_that_each_is_opened_once()
        reconciler.retry_all()
        await check_that_each_is_opened_once()
        nursery.cancel_scope.cancel()
