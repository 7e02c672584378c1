"""A node comes from wherever it is with a stream to where the list says it should be."""

from __future__ import annotations

from msgspec.structs import replace

from services.jetstream_node.hosting.steps import Here, Step, next_step
from services.jetstream_node.meta.machine import StreamRow

ROW = StreamRow(account="A", group=1, config={"name": "S"}, created="t", peers=(1, 2, 3), version=5)


def steps(row: StreamRow | None, here: Here, *, leads: bool = False) -> list[Step]:
    """All that node 1 does until nothing is left, where everything succeeds."""
    found: list[Step] = []
    here.leads = leads
    while (step := next_step(row, here, me=1)) is not None:
        found.append(step)
        match step:
            case Step.OPEN:
                assert row is not None
                here.held = here.opened = True
                here.version = row.version
            case Step.REMOVE:
                here.held = here.opened = False
            case Step.CONFIGURE:
                assert row is not None
                here.version = row.version
            case Step.MOVE:
                assert row is not None
                here.asked = here.through = row.order
            case Step.SETTLE:
                row = replace(row, order=0, former=()) if row is not None else None
            case Step.SERVE | Step.LEAVE:
                here.serves = step is Step.SERVE
    return found


def test_members_open_a_stream_and_its_leader_serves() -> None:
    assert steps(ROW, Here()) == [Step.OPEN]
    assert steps(ROW, Here(), leads=True) == [Step.OPEN, Step.SERVE]
    assert steps(replace(ROW, peers=(2, 3)), Here()) == []


def test_who_leads_no_more_serves_no_more() -> None:
    here = Here()
    steps(ROW, here, leads=True)
    assert steps(ROW, here) == [Step.LEAVE]


def test_who_leads_again_serves_anew() -> None:
    here = Here()
    steps(ROW, here, leads=True)
    here.lost = True
    assert next_step(ROW, here, me=1) is Step.LEAVE


def test_another_configuration_reaches_the_stream_through_its_leader() -> None:
    here = Here()
    steps(ROW, here)
    newer = replace(ROW, version=6)
    assert steps(newer, here) == []
    assert steps(newer, here, leads=True) == [Step.CONFIGURE, Step.SERVE]


def test_a_stream_that_is_gone_is_left_before_it_is_removed() -> None:
    here = Here()
    steps(ROW, here, leads=True)
    assert steps(None, here, leads=True) == [Step.LEAVE, Step.REMOVE]


def test_a_move_is_asked_for_once_and_settled_once() -> None:
    here = Here()
    steps(ROW, here, leads=True)
    moving = replace(ROW, peers=(1, 4, 5), former=(1, 2, 3), order=9)
    assert steps(moving, here, leads=True) == [Step.MOVE, Step.SETTLE]
    away = replace(ROW, peers=(4, 5), former=(1, 2, 3), order=10)
    assert steps(away, here) == [Step.LEAVE]
    assert steps(replace(away, former=(), order=0), here) == [Step.REMOVE]


def test_a_stream_that_is_being_filled_serves_nobody() -> None:
    assert steps(replace(ROW, filling=3), Here(), leads=True) == [Step.OPEN]


def test_a_stream_that_cannot_be_opened_is_left_alone() -> None:
    here = Here()
    here.held, here.broken = True, "damaged"
    assert steps(ROW, here) == []
    assert steps(None, here) == [Step.REMOVE]
