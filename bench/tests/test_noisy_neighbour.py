"""The noisy-neighbour benchmark's table."""

from bench.jetstream.probe import Latencies
from bench.noisy_neighbour.loads import Round
from bench.noisy_neighbour.report import format_table


def one_round(p99_us: float, *, failed: int = 0) -> Round:
    latencies = Latencies(requests=100, failed=failed, p50_us=10.0, p99_us=p99_us)
    return Round(latencies={"publish": latencies}, noisy={"served per second": 5.0})


def lines(**rounds: list[Round]) -> list[str]:
    return [" ".join(line.split()) for line in format_table("flood", rounds).splitlines()]


def test_latencies_are_medians_and_failures_are_totals() -> None:
    assert lines(ours=[one_round(100), one_round(9000, failed=3), one_round(200)], theirs=[one_round(400)]) == [
        "flood ours theirs ratio",
        "publish p50, us 10 10 1.00x",
        "publish p99, us 200 400 0.50x",
        "probes sent 300 100",
        "probes failed 3 0",
        "noisy account: served per second 5 5",
    ]


def test_server_without_rounds_has_no_figures() -> None:
    assert "publish p99, us - 400" in lines(ours=[], theirs=[one_round(400)])
