"""The scale benchmark's checks and table."""

import pytest

from bench.comparison.rounds import RoundFailedError
from bench.kit.api_client import Response
from bench.kit.markdown import split_row
from bench.scale import dimensions
from bench.scale.measurement import Measurement
from bench.scale.recovery import sample_checks, shows_service
from bench.scale.report import format_table


@pytest.mark.parametrize(
    ("payload", "expected"),
    [
        (b'{"stream":"S0","seq":1}', True),
        (b'{"cluster":{"leader":"n1"}}', True),
        (b'{"cluster":{"leader":"n0"}}', False),
        (b'{"cluster":{"name":"bench"}}', False),
        (b'{"error":{"code":503}}', False),
        (b"", False),
    ],
)
def test_fail_over_needs_a_live_leader(payload: bytes, expected: bool) -> None:
    assert shows_service(Response(token=1, payload=payload), killed="n0") is expected


def test_checks_are_a_bounded_sample() -> None:
    check = dimensions.consumers().check
    assert len(set(sample_checks(check, 50_000))) == 101
    assert {one.subject for one in sample_checks(check, 2)} == {
        "s0.x",
        "$JS.API.CONSUMER.INFO.S0.c0",
        "$JS.API.CONSUMER.INFO.S0.c1",
    }


def test_table_shows_growth_the_size_reached_and_missing_figures() -> None:
    small = Measurement(label="theirs", size=1000, reached=1000, figures={"restart, s": 2.0})
    large = Measurement(label="theirs", size=10_000, reached=4000)
    small.add_cost("create", {"messages": 10, "server_cpu_s": 0.002, "seconds": 1.0})
    large.add_cost("create", *[{"messages": 10, "server_cpu_s": cpu_s, "seconds": 1.0} for cpu_s in (0.002, 0.004)])
    with large.step("restart"):
        raise RoundFailedError("not healthy")
    table, problems = format_table("Streams", [small, large]).split("\n\n")
    header, _, *rows = map(split_row, table.splitlines())
    assert header == ["Streams", "nats-server, 1,000", "nats-server, 4,000", "nats-server, growth"]
    assert rows == [
        ["restart, s", "2.00", "-", "-"],
        ["create: CPU, us", "200", "300", "1.50x"],
        ["create: per second", "10.0", "10.0", "1.00x"],
    ]
    assert problems == "- nats-server at 4,000 of 10,000: restart: not healthy"
