"""The benchmark of shapes: its coverage of the API, its expected answers and its marks. No server is started."""

import itertools
from pathlib import Path

import msgspec
import pytest

from bench.kit.cell_report import format_line, format_summary
from bench.kit.cell_sheet import Sheet
from bench.kit.cells import FILL, Cell, Figures
from bench.kit.markdown import split_row
from bench.kit.servers import LaunchSpec
from bench.shapes.answers import WrongAnswerError
from bench.shapes.catalogue import OPERATIONS, UNAFFECTED_ENDPOINTS
from bench.shapes.connection import Message
from bench.shapes.results import COLUMNS, RESTART, find_misses
from bench.shapes.shapes import FILTER_KINDS, GROUP_SIZE, SHAPES, FilterKind, Shape, format_subject
from natsfleet.jetstream_node.api.serving.endpoint_table import ENDPOINTS


def build_cell(
    server: str = "ours", *, operation: str = "info", scale: float = 1.0, problem: str = "", **changes: object
) -> Cell:
    figures = Figures(
        repetitions=1,
        seconds=1.0,
        cpu_s=1.0,
        cpu_noise_s=0.01,
        written_bytes=0.0,
        memory_bytes=1 << 20,
        wait_s=0.06,
        idle_wait_s=0.02,
    )
    figures = msgspec.structs.replace(figures, **changes)
    return Cell(
        shape="subjects", scale=scale, replicas=1, operation=operation, server=server, figures=figures, problem=problem
    )


def test_every_endpoint_has_either_an_operation_or_a_reason() -> None:
    measured = {pattern for operation in OPERATIONS for pattern in operation.endpoints}
    assert measured ^ set(UNAFFECTED_ENDPOINTS) == {endpoint.pattern for endpoint in ENDPOINTS}
    assert not measured & set(UNAFFECTED_ENDPOINTS)
    assert all(UNAFFECTED_ENDPOINTS.values())


def test_operations_have_distinct_names() -> None:
    assert len({operation.name for operation in OPERATIONS}) == len(OPERATIONS)


def test_scale_one_is_the_documented_size() -> None:
    assert SHAPES["messages"](1).messages == 20_000_000
    assert SHAPES["subjects"](1).subjects == 2_000_000
    assert SHAPES["consumers"](1).consumers == 10_000
    assert SHAPES["ids"](1).messages == 3_000_000
    assert SHAPES["unacked"](1).messages == 1_000_000


def matches(pattern: str, subject: str) -> bool:
    pairs = itertools.takewhile(lambda pair: pair[0] != ">", zip(pattern.split("."), subject.split("."), strict=False))
    return all(wanted in ("*", token) for wanted, token in pairs)


@pytest.mark.parametrize("kind", FILTER_KINDS)
@pytest.mark.parametrize("number", [0, 1, 5])
def test_expected_answers_agree_with_a_scan(kind: FilterKind, number: int) -> None:
    shape = Shape(messages=5000, subjects=3000)
    selection = shape.select(kind, number)
    subjects = [format_subject(n % GROUP_SIZE, n // GROUP_SIZE % shape.groups) for n in range(shape.messages)]
    found = [seq for seq, subject in enumerate(subjects, 1) if matches(selection.filter, subject)]
    assert (shape.first_seq(selection), shape.last_seq(selection)) == (found[0], found[-1])
    assert shape.count_subjects(selection) == len({subjects[seq - 1] for seq in found})
    for after in (0, 4, 1003, 1004, 3000, 4567):
        assert shape.count_messages(selection, after=after) == sum(seq > after for seq in found)


@pytest.mark.parametrize(
    ("headers", "payload"),
    [(b"NATS/1.0 503\r\n\r\n", b""), (b"", b'{"error":{"err_code":10059}}'), (b"", b"")],
)
def test_a_refusal_is_not_an_answer(headers: bytes, payload: bytes) -> None:
    with pytest.raises(WrongAnswerError):
        Message(1, "inbox", "", headers, payload).answer()


@pytest.mark.parametrize(
    ("ours", "is_prefix_lookup", "misses"),
    [
        (build_cell(), False, ()),
        (build_cell(cpu_s=1.01), False, ()),
        (build_cell(cpu_s=1.1), False, ("cpu",)),
        (build_cell(cpu_s=0.6), True, ("half-cpu",)),
        (build_cell(cpu_s=0.4), True, ()),
        (build_cell(wait_s=0.08), False, ("wait",)),
        (build_cell(elections=("meta",)), False, ("election",)),
        (build_cell(problem="timeout", cpu_s=9.0, wait_s=9.0), False, ("failed", "wait")),
        (build_cell(operation=RESTART, wait_s=9.0), False, ()),
        (build_cell(operation=RESTART, seconds=2.0, memory_bytes=2 << 20), False, ("restart-time", "restart-memory")),
    ],
)
def test_marks(ours: Cell, is_prefix_lookup: bool, misses: tuple[str, ...]) -> None:
    assert find_misses(ours, build_cell("theirs"), is_prefix_lookup=is_prefix_lookup) == misses


def test_a_failed_cell_of_nats_server_is_no_baseline() -> None:
    assert find_misses(build_cell(), build_cell("theirs", cpu_s=0.1, problem="error"), is_prefix_lookup=True) == ()


def test_report_shows_growth_misses_and_failures() -> None:
    ours = msgspec.structs.replace(build_cell(), misses=("wait",))
    theirs = build_cell("theirs", problem="timeout: timed out")
    table, count = format_summary([build_cell(scale=0.1, cpu_s=0.25), ours, theirs], COLUMNS).split("\n\n")
    row = split_row(table.splitlines()[2])
    assert (row[1], row[2], row[-1]) == ("1,000 / failed", "4.0x / -", "wait at 1")
    assert count == "1 of natsfleet's 2 cells miss a limit. 1 cells failed in all."
    assert format_line(ours, COLUMNS).endswith("MISSES wait")
    assert format_line(theirs, COLUMNS).endswith("timeout: timed out")


@pytest.mark.parametrize(("failed", "status"), [("", 0), ("theirs", 0), ("ours", 1)])
def test_sheet_can_fill_a_block_of_the_performance_page(
    failed: str, status: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def measure(launch: LaunchSpec) -> list[Cell]:
        return [build_cell(launch.label, operation=FILL, problem="timeout" if launch.label == failed else "")]

    sheet = Sheet(COLUMNS, lambda ours, theirs: ("cpu",), json_file=None)
    sheet.measure([LaunchSpec(label=label, command=(), directory=tmp_path) for label in ("ours", "theirs")], measure)
    assert sheet.finish(allows_marks=True) == status
    printed = capsys.readouterr()
    assert printed.out.lstrip().startswith("| subjects at 1") and "MISSES cpu" in printed.err
    assert sheet.finish(allows_marks=False) == 1
