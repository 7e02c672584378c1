"""The noisy-neighbour benchmark's table."""

from bench.jetstream.probe import Latencies
from bench.kit.markdown import split_row
from bench.noisy_neighbour.loads import Round
from bench.noisy_neighbour.report import format_table


def one_round(p99_us: float, *, failed: int = 0) -> Round:
    latencies = Latencies(requests=100, failed=failed, p50_us=10.0, p99_us=p99_us)
    return Round(latencies={"publish": latencies}, noisy={"served per second": 5.0})


def rows(**rounds: list[Round]) -> list[list[str]]:
    return [split_row(line) for line in format_table({"flood": rounds}).splitlines()[2:]]


def test_latencies_are_medians_and_failures_are_totals() -> None:
    assert rows(ours=[one_round(100), one_round(9000, failed=3), one_round(200)], theirs=[one_round(400)]) == [
        ["flood", "natsfleet", "0.0, 0.2", "3 of 300", "served per second: 5"],
        ["flood", "nats-server", "0.0, 0.4", "0 of 100", "served per second: 5"],
    ]


def test_server_without_rounds_has_no_figures() -> None:
    assert rows(ours=[], theirs=[one_round(400)])[0] == ["flood", "natsfleet", "-", "-", "-"]
