"""Tests for stream and consumer metrics."""

from __future__ import annotations

from typing import Any

import msgspec

from natsfleet.monitor.metrics.exporter_streams import ExporterStreamMetrics
from natsfleet.monitor.metrics.object_limit import ObjectLimit
from natsfleet.monitor.metrics.streams import collect_stream_metrics
from natsfleet.monitor.metrics.views import NativeViews
from natsfleet.monitor.system.jsz import Jsz
from natsfleet.shared.problems.kinds import build_problem
from natsfleet.shared.system.reports import StreamName
from tests.kit.recorded_pages import load_recorded_page
from tests.unit.monitor.metrics.test_metrics import views

Values = dict[tuple[str, tuple[str, ...]], float]
VARZ = load_recorded_page("varz-single")


def load_jsz() -> Any:
    return load_recorded_page("jsz-single-consumers-config-raft")


def first_stream(jsz: Any) -> Any:
    return jsz["account_details"][0]["stream_detail"][0]


def collect_samples(jsz: Any, limit: ObjectLimit | None = None) -> Values:
    """Return the sample values, keyed by metric name and label values."""
    families = collect_stream_metrics(
        msgspec.convert(views(varz=VARZ, jsz=jsz), NativeViews), limit or ObjectLimit(256)
    )
    return {
        (sample.name, tuple(sample.labels.values())): sample.value for family in families for sample in family.samples
    }


def consumer(name: str, **overrides: Any) -> dict[str, Any]:
    """Return the recorded consumer with a new name. It is ephemeral unless `config` is overridden."""
    template = dict(first_stream(load_jsz())["consumer_detail"][0])
    return {**template, "name": name, "config": {"name": name}, **overrides}


def test_stream_and_consumer_metrics() -> None:
    samples = collect_samples(load_jsz())
    assert samples["natsfleet_stream_messages", ("$G", "ORDERS")] == 5
    assert samples["natsfleet_stream_last_sequence", ("$G", "ORDERS")] == 5
    assert samples["natsfleet_consumer_pending_messages", ("$G", "ORDERS", "DUR")] == 3
    assert samples["natsfleet_consumer_deliveries_total", ("$G", "ORDERS", "DUR")] == 2
    assert samples["natsfleet_jetstream_request_errors_total", ()] == 1
    assert samples["natsfleet_account_storage_bytes", ("$G",)] == 250


def test_only_leader_reports_stream() -> None:
    jsz = load_jsz()
    first_stream(jsz)["cluster"]["leader"] = "n2"
    assert not [
        name for name, _ in collect_samples(jsz) if name.startswith(("natsfleet_stream_", "natsfleet_consumer_"))
    ]


def test_ephemeral_consumers_are_summed_without_counters() -> None:
    jsz = load_jsz()
    first_stream(jsz)["consumer_detail"] += [consumer("x", num_pending=4), consumer("y", num_pending=5)]
    samples = collect_samples(jsz)
    assert samples["natsfleet_consumer_pending_messages", ("$G", "ORDERS", "")] == 9
    assert ("natsfleet_consumer_deliveries_total", ("$G", "ORDERS", "")) not in samples


def test_account_limits_are_reported_only_if_set() -> None:
    jsz = load_jsz()
    jsz["account_details"][0]["reserved_storage"] = 1000
    names = {name for name, _ in collect_samples(jsz)}
    assert "natsfleet_account_storage_max_bytes" in names and "natsfleet_account_memory_max_bytes" not in names


def test_mirror_and_source_lag() -> None:
    jsz = load_jsz()
    first_stream(jsz)["sources"] = [{"name": "A", "lag": 7, "active": 1}]
    first_stream(jsz)["mirror"] = {"name": "B", "lag": 8, "active": 1}
    samples = collect_samples(jsz)
    assert [samples["natsfleet_stream_lag_messages", ("$G", "ORDERS", name)] for name in ("A", "B")] == [7, 8]


def many_streams() -> Any:
    """Return six streams, each with five messages and a durable consumer that has three of them pending."""
    jsz, durable = load_jsz(), consumer("c", config={"durable_name": "c"})
    jsz["account_details"][0]["stream_detail"] = [
        {**first_stream(jsz), "name": f"s{index}", "consumer_detail": [durable]} for index in range(6)
    ]
    return jsz


def list_streams(samples: Values, metric: str) -> list[str]:
    return [labels[1] for name, labels in samples if name == metric]


def test_streams_and_consumers_over_limit_are_summed() -> None:
    jsz, limit = many_streams(), ObjectLimit(2)
    last = jsz["account_details"][0]["stream_detail"][5]
    last |= {"consumer_detail": [consumer("x", num_pending=100)], "sources": [{"name": "A", "lag": 7, "active": 1}]}
    samples = collect_samples(jsz, limit)
    assert list_streams(samples, "natsfleet_stream_messages") == ["s0", "s1"]
    assert list_streams(samples, "natsfleet_consumer_pending_messages") == ["s0", "s1"]
    assert (limit.left_out["stream"], limit.left_out["consumer"]) == (4, 3)
    assert samples["natsfleet_left_out_stream_messages", ()] == 4 * 5
    assert samples["natsfleet_left_out_stream_lag_messages", ()] == 7
    assert samples["natsfleet_left_out_consumer_pending_messages", ()] == 3 * 3 + 100


def test_streams_and_consumers_in_trouble_are_kept_over_limit() -> None:
    jsz = many_streams()
    streams = jsz["account_details"][0]["stream_detail"]
    streams[3]["mirror"] = {"name": "A", "lag": 0, "active": -1}
    streams[4]["dead_letters"] = [{"pending": 1, "error": "stream not found"}]
    stalled = build_problem("ConsumerStalled", "", "", stream=StreamName("$G", "s5"), consumer="c")
    samples = collect_samples(jsz, ObjectLimit(1, [stalled]))
    assert list_streams(samples, "natsfleet_stream_messages") == ["s0", "s3", "s4", "s5"]
    assert list_streams(samples, "natsfleet_consumer_pending_messages") == ["s0", "s5"]
    assert samples["natsfleet_left_out_stream_messages", ()] == 2 * 5


def test_no_metrics_without_jetstream() -> None:
    assert collect_samples(None) == collect_samples(load_recorded_page("jsz-gw-disabled")) == {}


def collect_exporter_samples(jsz: Any) -> dict[str, tuple[dict[str, str], float]]:
    """Return the first sample of each exporter-compatible metric."""
    families = ExporterStreamMetrics(
        msgspec.convert(jsz, Jsz), prefix="jetstream", server_id="N1", server_name=VARZ["server_name"]
    ).collect()
    return {family.name: (family.samples[0].labels, family.samples[0].value) for family in families if family.samples}


def test_exporter_labels_identify_leader() -> None:
    jsz = load_jsz()
    first_stream(jsz)["cluster"]["leader"] = "n2"
    labels, value = collect_exporter_samples(jsz)["jetstream_stream_total_messages"]
    assert (labels["server_id"], labels["stream_leader"], labels["is_stream_leader"], value) == ("N1", "n2", "false", 5)
    labels, value = collect_exporter_samples(jsz)["jetstream_consumer_ack_floor_stream_seq"]
    assert (labels["consumer_name"], labels["is_consumer_leader"], value) == ("DUR", "true", 1)


def test_exporter_reports_jetstream_disabled() -> None:
    assert (
        collect_exporter_samples(load_recorded_page("jsz-gw-disabled"))["jetstream_server_jetstream_disabled"][1] == 1
    )
