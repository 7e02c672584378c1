"""The checks that real servers cannot trigger quickly, the history behind them, and their ties to the alerts."""

import json
import re

import yaml
from msgspec.structs import replace

from natsfleet.monitor.cluster.quorum import compute_quorums
from natsfleet.monitor.console.pages.charts import MESSAGES
from natsfleet.monitor.console.trends.curves import build_curve
from natsfleet.monitor.problems.checks import find_problems
from natsfleet.monitor.problems.observation import Observation, Server
from natsfleet.monitor.system.client import ServerRef
from natsfleet.monitor.system.history import SERVERS_MAX, History
from natsfleet.monitor.system.series import HISTORY_S
from natsfleet.monitor.system.views import Leafnode, Link, Statistics
from natsfleet.shared.problems.causes import RULES
from natsfleet.shared.problems.kinds import KINDS
from natsfleet.shared.problems.stall import explain_stall
from natsfleet.shared.system import reports
from tests.kit.servers import REPOSITORY

NOW_S = 1_800_000_000
ROUTER = reports.RouterReport(
    version="1.0.0",
    has_jetstream=True,
    processes=[reports.Process("supervisor", 0, 0, 0, NOW_S - 9000)],
    expiries=[],
    unreachable_routes=[],
    leaf_remotes=0,
    leaf_remotes_connected=0,
)
REPORT = reports.JetStreamReport(name="n1", reachable={"n1": "1"}, groups=[], disk=reports.Disk(100 << 30, 20 << 30))


def titles(first=ROUTER, second=ROUTER, report=REPORT, **more):
    statistics = Statistics(routes=[Link("n2")])
    servers = {
        name: Server(ServerRef(name, name), statistics, router) for name, router in (("n1", first), ("n2", second))
    }
    seen = Observation(now_s=NOW_S, local_name="n1", servers=servers, jetstream=[report], **more)
    return [problem.title for problem in find_problems(seen)]


def heartbeat(name, messages=0, storage=0):
    statsz = {"received": {"msgs": messages}, "jetstream": {"stats": {"storage": storage}}}
    return json.dumps({"server": {"name": name}, "statsz": statsz}).encode()


def test_upgrade_is_mixed_and_then_unfinalized():
    unfinalized = replace(REPORT, can_finalize=True)
    assert titles() == []
    assert titles(second=replace(ROUTER, version="1.1.0"), report=unfinalized) == ["The nodes run different versions"]
    assert titles(report=unfinalized) == ["The upgrade is not finalized"]


def test_disk_forecast_follows_the_growth_of_the_streams():
    history = History()
    for second in range(0, 1000, 10):
        history.record(heartbeat("n1", storage=second * (2 << 20)), NOW_S - 1000 + second, local_name="n1")
    assert titles(growth=history.growth(over_at_least_s=900)) == ["The disk of n1 will be full in 2 hours"]
    assert history.growth(over_at_least_s=1000) == {} and titles(growth={"n1": 1 << 20}) == []


def test_leafnode_that_has_moved_to_another_node_is_not_missing():
    gone = [reports.EdgeSite(name, "A", ip, "Closed", NOW_S) for name, ip in (("shop", "10.0.0.1"), ("", "10.0.0.2"))]
    hub = replace(ROUTER, departed_leafnodes=gone)
    assert titles(hub, hub) == ["Edge site 10.0.0.2 is disconnected", "Edge site shop is disconnected"]
    back = [Leafnode(name="shop", account="A", ip="10.0.0.9"), Leafnode(name="NEWID", account="A", ip="10.0.0.2")]
    assert titles(hub, leafnodes=back) == []


def test_expected_site_may_be_on_a_node_that_does_not_answer():
    hub = replace(ROUTER, expected_leafnodes=["shop"])
    assert titles(hub) == ["Edge site shop is not connected"]
    assert "Edge site shop is not connected to a node that answers" in titles(hub, silent=["n3"])
    assert "Edge site shop is not connected" in titles(replace(hub, stopped_servers={"n3": 5}), silent=["n3"])


def test_causes_have_no_backticks():
    """A cause has users' names in it, so the console shows it as plain text."""
    server = Server(ServerRef("n1", "n1"), Statistics(), replace(ROUTER, expected_leafnodes=["shop"]))
    causes = [each.cause for each in find_problems(Observation(now_s=NOW_S, local_name="n1", servers={"n1": server}))]
    causes += [rule.text for rule in RULES.values()]
    causes.append(explain_stall(reports.ConsumerStatus("C", 1, 0, 0, 1, stuck_since="noon")))
    assert "step-down" in causes[-1] and [cause for cause in causes if "`" in cause] == []


def test_move_that_waits_for_a_server_is_a_problem():
    replica = reports.Replica(leader="n1", voters=["n1"])
    group = reports.Group(account="A", stream="S", configured_replicas=1, peers=["n1"], replica=replica, is_moving=True)
    for obstacle, expected in ("", []), ("waiting for n2 to come online", ["Stream A > S cannot finish its move"]):
        report = replace(REPORT, groups=[replace(group, move_obstacle=obstacle)])
        assert titles(report=report, groups=compute_quorums([report])) == expected


def test_worst_problem_comes_first_below_its_cause():
    name = reports.StreamName("A", "S")
    incidents = [reports.Incident(kind, name, "text", NOW_S - 5) for kind in ("repaired", "repaired", "lost")]
    restarted = replace(ROUTER, processes=[*ROUTER.processes, reports.Process("router", 0, 0, 0, NOW_S - 60)])
    assert titles(
        restarted, report=replace(REPORT, findings=reports.Findings(incidents=incidents, damaged=[name]))
    ) == [
        "Stream A > S is damaged on n1",
        "Stream A > S has lost messages",
        "Stream A > S had damaged messages",
        "The router of n1 has restarted",
    ]


def test_history_is_bounded_and_covers_an_hour_whatever_the_rate_of_heartbeats():
    history = History()
    for number in range(2 * SERVERS_MAX):
        history.record(heartbeat(f"forged {number}"), NOW_S, local_name="n1")
    for malformed in (b"", b"{}", heartbeat("n1", 10**400), heartbeat("n1", "many")):
        history.record(malformed, NOW_S - 1, local_name="n1")
    for second in range(2 * HISTORY_S):
        history.record(heartbeat("n1", 7 * (second % 5000)), NOW_S + second, local_name="n1")
    samples = history.samples("n1")
    assert len(history.last_heard_s()) == SERVERS_MAX + 1 and 360 < len(samples) < 410
    curve = build_curve([samples, samples], MESSAGES.lines[0], NOW_S + 2 * HISTORY_S)
    rates = {step: total.known for step, total in curve.peaks.items()}
    assert len(rates) >= 179 and max(rates.values()) == rates[0] == 14 and min(rates.values()) >= 0


def test_each_kind_has_an_alert_and_each_alert_a_runbook_entry():
    [group] = yaml.safe_load((REPOSITORY / "deploy/prometheus/alerts.yml").read_text())["groups"]
    alerts = {rule["alert"].removeprefix("Natsfleet"): rule for rule in group["rules"]}
    severities = {name: kind.severity for name, kind in KINDS.items() if name != "NodeRestarting"}
    assert {name: alerts[name]["labels"]["severity"] for name in severities} == severities
    entries = re.findall(r"^### (\w+)$", (REPOSITORY / "docs/runbook.md").read_text(), re.MULTILINE)
    assert set(entries) == {*alerts, *KINDS}
    assert all(rule["annotations"]["runbook"] == f"docs/runbook.md#{name.lower()}" for name, rule in alerts.items())
