"""The benchmark of the router's shapes: its sizes, its marks, and a run of every event on a tiny shape."""

from pathlib import Path

import pytest

from bench.kit.cells import FILL, Cell, Figures
from bench.kit.prerequisites import REPOSITORY, find_nats_server
from bench.kit.servers import LaunchSpec
from bench.router_shapes.crowd import count_subscriptions
from bench.router_shapes.events import EVENTS, START
from bench.router_shapes.runner import Plan, find_misses, measure
from bench.router_shapes.shapes import SHAPES, Shape


def build_cell(event: str = "varz", *, cpu_s: float = 1.0, wait_s: float = 0.06, problem: str = "") -> Cell:
    figures = Figures(
        repetitions=1,
        seconds=1.0,
        cpu_s=cpu_s,
        cpu_noise_s=0.01,
        written_bytes=0.0,
        memory_bytes=1 << 20,
        wait_s=wait_s,
        idle_wait_s=0.02,
    )
    return Cell(shape="users", scale=1.0, operation=event, server="ours", figures=figures, problem=problem)


def test_scale_one_is_the_documented_size() -> None:
    assert count_subscriptions(SHAPES["subscriptions"](1).list_clients()) == 1_000_000
    assert len(SHAPES["connections"](1).list_clients()) == 20_000
    assert len({client.user for client in SHAPES["users"](1).list_clients()}) == 10_000
    assert len({client.account for client in SHAPES["accounts"](1).list_clients()}) == 10_000
    assert len(SHAPES["leafnodes"](1).list_leafnodes()) == 500


@pytest.mark.parametrize(
    ("ours", "misses"),
    [
        (build_cell(cpu_s=1.5), ()),
        (build_cell(cpu_s=1.6), ("cpu",)),
        (build_cell(wait_s=0.08), ("wait",)),
        (build_cell(START, wait_s=9.0), ()),
        (build_cell(cpu_s=9.0, problem="timeout"), ("failed",)),
    ],
)
def test_marks(ours: Cell, misses: tuple[str, ...]) -> None:
    assert find_misses(ours, build_cell()) == misses


@pytest.mark.parametrize("label", ["ours", pytest.param("theirs", marks=pytest.mark.real)])
def test_every_event_has_its_effect(label: str, tmp_path: Path) -> None:
    command = (str(REPOSITORY / ".venv/bin/natsfleet"), "server") if label == "ours" else (str(find_nats_server()),)
    shape = Shape(clients=4, subscriptions_each=2, large=50, users=4, accounts=2, leafnodes=2)
    plan = Plan(
        name="tiny",
        shape=shape,
        scale=0.0,
        events=EVENTS,
        timeout_s=30,
        settle_s=0.01,
        idle_s=0.01,
        rest_s=0,
        repetitions_max=1,
    )
    cells = list(measure(LaunchSpec(label=label, command=command, directory=tmp_path), plan))
    assert {cell.operation: cell.problem for cell in cells if not cell.result} == {}
    assert [cell.operation for cell in cells] == [FILL, *(event.name for event in EVENTS)]
