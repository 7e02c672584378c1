"""Generator arguments, tool output and probe statistics of the JetStream workloads."""

import json
import os
import time

import pytest

from bench.comparison.rounds import RoundFailedError
from bench.jetstream import operations
from bench.jetstream.nats_cli import parse_bench_csv
from bench.jetstream.probe import TIMEOUT_S, Latencies, summarize
from bench.jetstream.tool_meter import ToolMeter

CSV_HEADER = "#RunID,ClientID,MsgCount,DurationSecs,P50LatencyMicroSecs,P99LatencyMicroSecs\n"


def options(load: list[str]) -> dict[str, str]:
    return dict(zip(load[1::2], load[2::2], strict=True))


def test_counted_load_covers_its_numbers() -> None:
    load = options(operations.create_stream(3).counted(range(300, 350)))
    assert (load["--first"], load["--messages"], load["--in-flight"]) == ("300", "50", "16")
    assert json.loads(load["--body"]) == {"name": "S{n}", "subjects": ["s{n}.>"], "num_replicas": 3}


def test_empty_range_is_refused_because_the_generator_would_run_for_a_time() -> None:
    with pytest.raises(ValueError, match="at least one"):
        operations.DELETE_STREAM.counted(range(0))


def test_only_reads_repeat_their_numbers() -> None:
    assert options(operations.STREAM_INFO.timed(1.0, cycle=7))["--cycle"] == "7"
    assert "--cycle" not in options(operations.CREATE_AND_DELETE_CONSUMER.timed(1.0, cycle=7))


def test_numbered_operation_has_no_placeholder() -> None:
    operation = operations.CREATE_AND_DELETE_CONSUMER.numbered(4)
    assert (operation.subject, operation.delete) == ("$JS.API.CONSUMER.CREATE.S0.e4", "$JS.API.CONSUMER.DELETE.S0.e4")
    assert json.loads(operation.body)["config"]["name"] == "e4"


def test_bench_rate_runs_until_the_slowest_client_finishes() -> None:
    text = CSV_HEADER + "r,P0,9,1.0,10,100\nr,P1,9,2.0,20,900\nr,P2,9,0.5,90,200\n"
    assert parse_bench_csv(text, 3000) == {"per_second": 1500.0, "p50_us": 20.0, "p99_us": 200.0}


def test_bench_of_a_consumer_has_no_latencies() -> None:
    assert parse_bench_csv("#RunID,ClientID,DurationSecs\nr,S0,2.0\n", 3000) == {"per_second": 1500.0}


def test_meter_finds_the_busiest_thread() -> None:
    meter = ToolMeter([os.getpid()], lambda: 0.0)
    end_s = time.thread_time() + 0.05
    while time.thread_time() < end_s:
        pass
    run = meter.finish()
    assert run.busiest_thread_cpu_s == pytest.approx(0.05, abs=0.02)


def test_bench_without_clients_fails_the_round() -> None:
    with pytest.raises(RoundFailedError, match="no clients"):
        parse_bench_csv(CSV_HEADER, 1)


@pytest.mark.parametrize(("failed", "p99_s"), [(0, 0.5), (1, 0.5), (2, TIMEOUT_S)])
def test_failed_probes_count_as_timeouts(failed: int, p99_s: float) -> None:
    expected = Latencies(requests=100, failed=failed, p50_us=0.5e6, p99_us=p99_s * 1e6)
    assert summarize([0.5] * (100 - failed), requests=100) == expected
