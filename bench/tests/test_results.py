"""Medians, ratios and the shape of a row."""

import json

import pytest

from bench.comparison.cases import Case, all_cases, select
from bench.comparison.results import (
    ServerResults,
    background_load,
    build_row,
    extract_metrics,
    failed,
    limited_by_generator,
    ratio,
    relate_to_fdatasync,
    relate_to_write_rate,
)
from bench.comparison.table import format_errors, format_rate, format_row

FLOW_RUN = {
    "messages": 2_000_000,
    "seconds": 2.0,
    "per_second": 1e6,
    "server_cpu_s": 1.0,
    "generator_cpu_s": 0.5,
    "others_cpu_s": 0.2,
}


def case(name: str) -> Case:
    return select([name], all_cases())[0]


def side(*rounds: dict[str, float]) -> ServerResults:
    return ServerResults(rounds=list(rounds))


def flow(per_second: float, cpu: float = 0.5, busy: float = 0.2) -> dict[str, float]:
    return {"per_second": per_second, "cpu_s_per_million": cpu, "generator_busy": busy, "server_busy": 1.0}


def test_cpu_is_per_million_messages() -> None:
    assert extract_metrics(FLOW_RUN) == {
        "cpu_s_per_million": 0.5,
        "generator_busy": 0.25,
        "server_busy": 0.5,
        "others_busy": 0.1,
        "per_second": 1e6,
    }


def test_wake_ups_are_per_operation_and_shown_for_both_servers() -> None:
    ours, theirs = (side(extract_metrics({**FLOW_RUN, "server_wake_ups": count})) for count in (6_000_000, 1_000_000))
    assert "wake-ups 3.00 / 0.50" in format_row(build_row(case("request-1x1-16"), ours=ours, theirs=theirs))


def test_our_busiest_thread_is_compared_with_all_of_theirs() -> None:
    ours = side(extract_metrics({**FLOW_RUN, "busiest_thread_cpu_s": 0.5}))
    theirs = side(extract_metrics({**FLOW_RUN, "server_cpu_s": 5.0, "busiest_thread_cpu_s": 1.0}))
    row = build_row(case("js-pull-128"), ours=ours, theirs=theirs)
    assert row["busiest_thread_ratio"] == 0.1
    assert format_row(row).split()[4:] == ["0.500us", "2.500us", "0.20x", "0.250us", "0.10x"]


def test_zero_messages_does_not_divide_by_zero() -> None:
    assert extract_metrics({**FLOW_RUN, "messages": 0})["cpu_s_per_million"] == 1e6


@pytest.mark.parametrize(
    ("ours", "theirs", "expected"),
    [(3.0, 2.0, 1.5), (None, 2.0, None), (3.0, None, None), (3.0, 0.0, None), (-1.0, 2.0, -0.5)],
)
def test_ratio_is_ours_over_theirs(ours: float | None, theirs: float | None, expected: float | None) -> None:
    assert ratio(ours, theirs) == expected


def test_medians_ignore_outliers() -> None:
    row = build_row(
        case("pub-1-128"),
        ours=side(flow(4e6, 0.1), flow(1e3, 9.0), flow(4e6, 0.1)),
        theirs=side(flow(2e6, 0.4), flow(2e6, 0.4), flow(9e9, 0.4)),
    )
    assert row["throughput_ratio"] == 2.0
    assert row["cpu_ratio"] == 0.25
    assert row["ours"]["rounds"] == [4e6, 1e3, 4e6]
    assert not failed(row)


def test_each_kind_has_expected_ratios() -> None:
    measured = {**flow(1.0), "p50_us": 1.0, "p99_us": 1.0, "bytes_per_connection": 1.0, "startup_ms": 1.0}
    ratios = {}
    for name in ("pub-1-128", "request-1x1-16", "idle-5000", "storm", "startup"):
        row = build_row(case(name), ours=side(measured), theirs=side(measured))
        ratios[name] = {key for key, value in row.items() if key.endswith("_ratio") and value is not None}
        assert {"case", "throughput_ratio", "cpu_ratio"} <= row.keys()
        json.dumps(row, allow_nan=False)
    assert ratios == {
        "pub-1-128": {"throughput_ratio", "cpu_ratio"},
        "request-1x1-16": {"throughput_ratio", "cpu_ratio", "p50_ratio", "p99_ratio"},
        "idle-5000": {"cpu_ratio", "bytes_per_connection_ratio"},
        "storm": {"throughput_ratio", "connection_rate_ratio", "cpu_ratio"},
        "startup": {"startup_ratio"},
    }


def test_failed_side_has_errors_and_no_ratio() -> None:
    lost = ServerResults(errors=["round 1: no progress"], lost=7)
    row = build_row(case("pub-1-128"), ours=lost, theirs=side(flow(2e6)))
    assert row["throughput_ratio"] is None
    assert failed(row)
    assert format_errors(row) == ["    ours: round 1: no progress", "    ours: 7 messages lost"]
    assert "-" in format_row(row)


def test_saturated_generator_is_flagged() -> None:
    row = build_row(case("pub-1-128"), ours=side(flow(1e6, busy=0.99)), theirs=side(flow(1e6, busy=0.5)))
    assert limited_by_generator(row) == ["ours"]
    assert "generator-bound: ours" in format_row(row)


def test_background_load_is_flagged() -> None:
    row = build_row(case("pub-1-128"), ours=side({**flow(1e6), "others_busy": 0.75}), theirs=side(flow(1e6)))
    assert background_load(row) == 0.75
    assert "noisy: other processes used 0.8 cores" in format_row(row)
    assert background_load(build_row(case("pub-1-128"), ours=side(flow(1e6)), theirs=side(flow(1e6)))) is None


def test_sync_publish_is_compared_with_their_latency_plus_one_fdatasync() -> None:
    sync = case("cli-r1-pub-sync-128")
    row = build_row(sync, ours=side({**flow(1.0), "p50_us": 300.0}), theirs=side({**flow(1.0), "p50_us": 50.0}))
    row["disk"] = relate_to_fdatasync(sync, row, 150.0)
    assert "fdatasync 150 us, our p50 / (theirs + fdatasync = 200 us) = 1.50x" in format_row(row)
    assert relate_to_fdatasync(case("js-r1-sync-128-always"), row, 150.0) == {"fdatasync_us": 150.0}


def test_stored_bytes_are_compared_with_the_write_rate() -> None:
    large = case("cli-r1-pub-async-65536")
    row = build_row(large, ours=side({**flow(1.0), "stored_bytes_per_second": 80 * 2**20}), theirs=side(flow(1.0)))
    row["disk"] = relate_to_write_rate(row, 100 * 2**20)
    assert format_row(row).endswith("   disk writes 100 MiB/s synced, we store 80% of that")


def test_disk_figures_survive_failed_rounds() -> None:
    row = build_row(case("cli-r1-pub-sync-128"), ours=side(), theirs=side({**flow(1.0), "p50_us": 50.0}))
    assert format_row({**row, "disk": relate_to_fdatasync(case("cli-r1-pub-sync-128"), row, 1.0)}).endswith("= -")
    assert format_row({**row, "disk": relate_to_write_rate(row, 2**20)}).endswith("1 MiB/s synced")


def test_rate_formatting() -> None:
    assert [format_rate(value) for value in (None, 12.4, 1_580, 12_100_000)] == ["-", "12", "1.58k", "12.10M"]
