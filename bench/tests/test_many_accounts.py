"""The result table of the benchmark with many accounts."""

from __future__ import annotations

from bench.kit.markdown import split_row
from bench.many_accounts import Figure, format_table


def side(*, seconds: tuple[float, ...], mebibytes: float) -> list[Figure]:
    times = [Figure(name="seconds", value=value, is_rate=True) for value in seconds]
    return [*times, Figure(name="MiB", value=mebibytes), Figure(name="failures", value=0)]


def test_table_compares_medians_and_inverts_times() -> None:
    figures = {"ours": side(seconds=(9, 2, 1), mebibytes=10), "theirs": side(seconds=(3, 4, 5), mebibytes=40)}
    header, _, *rows = map(split_row, format_table(figures).splitlines())
    assert header == ["Figure", "natsfleet", "nats-server", "Ratio"]
    assert rows == [
        ["seconds", "2.00", "4.00", "2.00x as fast"],
        ["MiB", "10.0", "40.0", "0.25x"],
        ["failures", "0.00", "0.00", "-"],
    ]
