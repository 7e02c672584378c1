"""Service latency metric encoding."""

from __future__ import annotations

import json
from typing import Any

import pytest

from natsfleet.router.system.service_latency import Measurement, encode_metric

NOW_NS = 1_800_000_000_000_000_000


def make_metric(**fields: Any) -> dict[str, Any]:
    measurement = Measurement(
        **{"status": 200, "requestor": b'{"acc":"I"}', "requestor_rtt_ns": 5, "header": b"", "elapsed_ns": 100} | fields
    )
    result: dict[str, Any] = json.loads(encode_metric(measurement, metric_id="x" * 22, now_ns=NOW_NS))
    return result


def test_times_add_up() -> None:
    result = make_metric(responder=b'{"acc":"E"}', responder_rtt_ns=30)
    assert (result["service"], result["system"], result["total"]) == (70, 0, 105)
    assert result["start"] == "2027-01-15T07:59:59.999999895Z"
    assert result["timestamp"] == "2027-01-15T08:00:00Z"


def test_service_time_is_never_negative() -> None:
    result = make_metric(responder=b'{"acc":"E"}', responder_rtt_ns=300)
    assert (result["service"], result["total"]) == (0, 105)


def test_unknown_responder_is_omitted() -> None:
    assert "responder" not in make_metric()


@pytest.mark.parametrize("status", [400, 408, 503, 504])
def test_failed_request_reports_zero_durations(status: int) -> None:
    result = make_metric(status=status)
    assert (result["service"], result["system"], result["total"]) == (0, 0, 0)
    assert result["description"]


def test_header_names_are_canonicalized() -> None:
    header = b"x-b3-traceid:t\r\nX-B3-SAMPLED:1\r\nUberctx-a:b\r\nUberctx-a:c\r\n"
    assert make_metric(header=header)["header"] == {
        "X-B3-Traceid": ["t"],
        "X-B3-Sampled": ["1"],
        "Uberctx-A": ["b", "c"],
    }
