"""The shipped Prometheus rules and Grafana queries, on the compose cluster with an edge site."""

import json
import re
import shutil
from urllib.parse import quote

import pytest
import yaml

from tests.faults.lengths import is_long_run
from tests.kit.eventually import eventually_blocking
from tests.kit.servers import REPOSITORY
from tests.kit.small_disks import fill, small_disk
from tests.kit.tools import find_tool
from tests.operations.compose_project import compose_config
from tests.operations.host import get_page, message_count, nats, run

PROMETHEUS = REPOSITORY / "deploy/prometheus"
RULES = (PROMETHEUS / "alerts.yml").read_text()
NEED_AN_OPTION = {"natsfleet_backup_overdue", "natsfleet_leafnode_expected"}
EDGE = "127.0.0.1:4225"


def query(expression):
    response = get_page(9090, f"/api/v1/query?query={quote(expression)}")
    assert response.status != 400, response.text
    return json.loads(response.text)["data"]["result"] if response.status == 200 else []


def alerts(selector=""):
    return {sample["metric"]["alertname"].removeprefix("Natsfleet") for sample in query(f"ALERTS{selector}")}


def until_firing(*names):
    eventually_blocking(lambda: set(names) <= alerts('{alertstate="firing"}'), within_s=180, what=f"{names} to fire")


def test_promtool_covers_every_rule(tmp_path):
    """Each test gets only its own rule. promtool would evaluate all of them at every step, in one test for a week."""
    run(find_tool("promtool"), "check", "config", "prometheus.yml", cwd=PROMETHEUS)
    [group], suite = yaml.safe_load(RULES)["groups"], yaml.safe_load((PROMETHEUS / "alerts.test.yml").read_text())
    for rule, test in zip(group["rules"], suite["tests"], strict=True):
        assert {case["alertname"] for case in test["alert_rule_test"]} == {rule["alert"]}
        assert any(case.get("exp_alerts") for case in test["alert_rule_test"]), rule["alert"]
        (folder := tmp_path / rule["alert"]).mkdir()
        (folder / "alerts.yml").write_text(yaml.safe_dump({"groups": [group | {"rules": [rule]}]}))
        (folder / "test.yml").write_text(yaml.safe_dump(suite | {"tests": [test]}))
    run(find_tool("promtool"), "test", "rules", *tmp_path.glob("*/test.yml"))


@pytest.mark.parametrize(
    ("alert", "counter", "role", "minutes"),
    [
        ("QuorumRecovered", "jetstream_recoveries_total{", "jetstream", 60),
        ("MessagesLost", "jetstream_lost_messages_total{", "jetstream", 60),
        ("MessagesRepaired", "jetstream_repaired_messages_total{", "jetstream", 60),
        ("InternalError", 'internal_errors_total{role="jetstream",', "supervisor", 15),
    ],
)
def test_alert_sees_what_was_counted_before_the_first_scrape(tmp_path, alert, counter, role, minutes):
    """Each node starts at minute 100, except for `old`, which Prometheus only begins to scrape then."""
    nodes = {
        "new": ("_x100 1x70", "_x100 6000x70"),
        "again": ("1x170", "0x99 6000x70"),
        "healthy": ("_x100 0x70", "_x100 6000x70"),
        "old": ("_x100 1x70", "_x100 0x70"),
    }
    names = (counter, f'process_start_time_seconds{{role="{role}",')
    series = [
        {"series": f'natsfleet_{name}instance="{node}"}}', "values": values}
        for node, both in nodes.items()
        for name, values in zip(names, both, strict=True)
    ]
    firing = [{"labels": f'{{instance="{node}"}}', "value": 1} for node in ("new", "again")]
    checks = [
        {"expr": "count by (instance) (ALERTS)", "eval_time": f"{minute}m", "exp_samples": expected}
        for minute, expected in ((99, []), (100, firing), (99 + minutes, firing), (101 + minutes, []))
    ]
    [group] = yaml.safe_load(RULES)["groups"]
    rules = [rule for rule in group["rules"] if rule["alert"] == f"Natsfleet{alert}"]
    (tmp_path / "alerts.yml").write_text(yaml.safe_dump({"groups": [group | {"rules": rules}]}))
    test = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
    (tmp_path / "test.yml").write_text(yaml.safe_dump({"rule_files": ["alerts.yml"], "tests": [test]}))
    assert "SUCCESS" in run(find_tool("promtool"), "test", "rules", tmp_path / "test.yml")


def monitored_cluster(folder):
    """Return the compose configuration, with a static target for the edge site because there is no DNS server.

    Outside `make faults`, scrape intervals and `for` durations are shortened.
    """
    shutil.copytree(PROMETHEUS, folder)
    scraping = (folder / "prometheus.yml").read_text().replace('"n3:8222"', '"n3:8222", "edge:8222"')
    if not is_long_run():
        scraping = scraping.replace("10s", "2s")
        (folder / "alerts.yml").write_text(re.sub(r"for: \w+", "for: 2s", RULES))
    (folder / "prometheus.yml").write_text(scraping)
    config = compose_config(profiles=["edge", "monitoring"])
    del config["services"]["grafana"]
    config["services"]["prometheus"]["entrypoint"] = ["prometheus"]
    config["services"]["prometheus"]["volumes"][0]["source"] = str(folder)
    return config


def test_alerts_are_quiet_when_idle_and_fire_in_drills(project, tmp_path):
    project.enter_context(small_disk(project.volume("n1"), megabytes=128))
    project.up(monitored_cluster(tmp_path / "configuration"))
    nats("consumer", "add", "EVENTS_edge", "worker", "--pull", "--defaults")
    nats("kv", "put", "settings", "colour", "blue")
    eventually_blocking(lambda: message_count("KV_settings", server=EDGE) == 1)

    for action in ("add", "revoke"):
        assert project.containers["n2"].execute("natsfleet", "edge", action, "stolen").returncode == 0

    dashboards = (REPOSITORY / "deploy/grafana/dashboards").glob("*.json")
    panels = [panel for path in dashboards for panel in json.loads(path.read_text())["panels"]]
    expressions = [target["expr"].replace("$__rate_interval", "1m") for panel in panels for target in panel["targets"]]
    for expression in (*expressions, *set(re.findall(r"natsfleet_\w+", RULES)) - NEED_AN_OPTION):
        eventually_blocking(lambda expression=expression: query(expression), what=f"data for {expression}")
    seconds, scrapes = (120, 12) if is_long_run() else (8, 4)
    quiet = f"absent_over_time(ALERTS[{seconds}s]) and on () count_over_time(up[5m]) > {scrapes}"
    eventually_blocking(lambda: query(quiet) or print(alerts()), within_s=200, what="no alert, pending or firing")

    project.kill("edge")
    until_firing("LeafnodeMissing")
    project.start("edge")
    eventually_blocking(lambda: not alerts())
    project.networks.partition(project.interface("edge"), map(project.interface, ("n1", "n2", "n3")))
    nats("publish", "--jetstream", "events.edge.door", "open", server=EDGE)
    assert "blue" in nats("kv", "get", "settings", "colour", server=EDGE)
    until_firing("SourceSilent", "HubUnreachable")
    project.networks.heal()
    eventually_blocking(lambda: message_count("EVENTS_edge") == 1, within_s=180)

    filler = fill(project.volume("n1"))
    until_firing("DiskFull")
    filler.unlink()
    project.containers["n1"].execute("sh", "-c", "kill -9 $(grep -l nf-monitor /proc/*/comm | cut -d/ -f3)")
    until_firing("RoleRestarted")

    project.kill("n3")
    until_firing("NodeDown", "NodeMissing")
    eventually_blocking(lambda: not {"MetaQuorumLost", "StreamQuorumLost", "DiskFull"} & alerts())
    project.kill("n2")
    until_firing("MetaQuorumLost", "StreamQuorumLost")
