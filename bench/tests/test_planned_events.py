"""The rows of the benchmark of planned events."""

import pytest

from bench import planned_events
from bench.planned_events import ALL_SERIES, Reports, Tally, measure
from tests.faults.planned.events import Events
from tests.kit.servers import ServerKind


def test_series_name_events_that_exist() -> None:
    assert {series.event for series in ALL_SERIES} <= set(vars(Events))


def test_row_adds_up_both_clients_and_prints_no_log(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async def run_series(*_: object) -> Reports:
        print("a server's log")
        return {
            "nats.go": {"get": Tally(count=1000, errors={"timeout": 2}, at_reconnect=1, longest_s=0.1)},
            "nats-py": {"get": Tally(count=500, errors={"timeout": 3}, at_reconnect=6, longest_s=1.25)},
        }

    monkeypatch.setattr(planned_events, "run_series", run_series)
    assert measure(ServerKind.NATSFLEET, ALL_SERIES[0], {}) == ["5 of 1,500", "7", "1,250 ms"]
    assert capsys.readouterr().out == ""


def test_only_a_failed_run_of_natsfleet_ends_the_benchmark(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run_series(*_: object) -> Reports:
        raise TimeoutError

    monkeypatch.setattr(planned_events, "run_series", run_series)
    assert measure(ServerKind.NATS_SERVER, ALL_SERIES[0], {}) == ["the run has failed", "-", "-"]
    with pytest.raises(TimeoutError):
        measure(ServerKind.NATSFLEET, ALL_SERIES[0], {})
