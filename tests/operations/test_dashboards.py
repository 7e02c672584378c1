"""What the Grafana panels show while streams have no leader, and so no figures."""

import json

import yaml

from tests.kit.servers import REPOSITORY
from tests.kit.tools import find_tool
from tests.operations.host import run

PANELS = json.loads((REPOSITORY / "deploy/grafana/dashboards/natsfleet.json").read_text())["panels"]
OF_LEADERS = ("natsfleet_stream_", "natsfleet_consumer_")


def expect(expression, minute, value):
    return {"expr": expression, "eval_time": f"{minute}m", "exp_samples": [{"labels": "{}", "value": value}]}


def test_panels_of_streams_say_unknown_while_one_has_no_leader(tmp_path):
    """The stream LOST loses its quorum at minute 2."""
    series = {
        "natsfleet_jetstream_streams": "2 2 2",
        'natsfleet_stream_quorum{account="A",stream="WELL"}': "1 1 1",
        'natsfleet_stream_messages{account="A",stream="WELL"}': "5 5 5",
        'natsfleet_stream_replicas_missing{account="A",stream="WELL"}': "0 0 0",
        'natsfleet_stream_quorum{account="A",stream="LOST"}': "1 1 0",
        'natsfleet_stream_messages{account="A",stream="LOST"}': "5 5 stale",
    }
    checks = []
    for panel in PANELS:
        first, last = panel["targets"][0]["expr"], panel["targets"][-1]["expr"]
        if panel["title"] == "Streams without quorum" or not any(prefix in first for prefix in OF_LEADERS):
            continue
        if panel["type"] == "stat":
            assert panel["fieldConfig"]["defaults"]["mappings"][0]["options"]["result"]["text"] == "unknown"
            # Only NaN differs from itself.
            checks += [expect(first, 1, 0), expect(f"count(({first}) != ({first}))", 2, 1)]
        else:
            assert "unknown" in panel["targets"][-1]["legendFormat"], panel["title"]
            checks += [expect(last, 1, 0), expect(last, 2, 1)]
    assert len(checks) >= 2 * 8
    inputs = [{"series": name, "values": values} for name, values in series.items()]
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": checks}
    (tmp_path / "test.yml").write_text(yaml.safe_dump({"tests": [test]}))
    assert "SUCCESS" in run(find_tool("promtool"), "test", "rules", tmp_path / "test.yml")
