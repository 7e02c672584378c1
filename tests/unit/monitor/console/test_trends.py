"""What the monitor follows for the charts, what that costs, and how it is drawn."""

import asyncio
import json
from math import isnan, nan
from xml.etree.ElementTree import fromstring

from natsfleet.monitor.console.pages.drawing import draw_lines
from natsfleet.monitor.console.trends import recorder
from natsfleet.monitor.console.trends.curves import Line, Total, build_curve
from natsfleet.monitor.console.trends.followed import FOLLOWED_MAX, Figures, Followed, Record, Target
from natsfleet.monitor.system.client import ServerQueryClient, ServerRef
from natsfleet.monitor.system.series import HISTORY_S
from natsfleet.shared.process.role_plan import Identity

NODES = [ServerRef("A", "n1"), ServerRef("B", "n2"), ServerRef("C", "n3")]


class Cluster:
    """Answers `STREAMZ` as three nodes do, and notes who was asked for what."""

    def __init__(self, *, consumers=0):
        self.leader, self.consumers, self.asked = "B", consumers, []
        self.client = ServerQueryClient(self, Identity(server_id="A", server_name="n1", xkey=""))

    async def request(self, subject, body, *, timeout_s):
        *_, server, name = subject.split(".")
        data = {"servers": [{"id": each.id, "name": each.name} for each in NODES[1:]]}
        if name == "STREAMZ":
            self.asked.append((server, json.loads(body)))
            row = {"account": "APP", "name": "S", "replicas": 3, "storage": "file", "consumers": self.consumers}
            row["leader"] = "me" if server == self.leader else ""
            data = {"rows": [row], "detail": {"config": {}, "subjects": [], "created": "then"}}
        return json.dumps({"server": {"id": server}, "data": data}).encode()

    async def until_asked(self, count):
        async with asyncio.timeout(30):
            while len(self.asked) < count:
                turn = asyncio.get_running_loop().create_future()
                turn.get_loop().call_soon(turn.set_result, None)
                await turn


def test_one_account_cannot_displace_the_others_and_unviewed_targets_are_forgotten():
    followed, quiet = Followed(), Target("stream", "QUIET", "S")
    followed.view(quiet, 0)
    for number in range(10_000):
        followed.view(Target("stream", "BUSY", f"S{number}"), 10)
    current = followed.current(20)
    assert len(current) == FOLLOWED_MAX and {quiet, Target("stream", "BUSY", "S9999")} <= current.keys()
    assert quiet not in followed.current(HISTORY_S + 5) and not followed.current(HISTORY_S + 10)


def test_record_keeps_an_hour_however_often_it_is_measured_and_nothing_of_a_namesake():
    record = Record()
    for second in range(2 * HISTORY_S):
        record.add(Figures(second, size=second), created="first")
    assert 360 < len(record.samples()) <= 402 and record.samples()[0].time_s >= HISTORY_S - 1
    record.check_identity("second")
    assert record.samples() == []


def test_viewers_share_one_request_to_the_leader():
    async def view():
        trends = recorder.Recorder(cluster.client, None)
        views = (trends.follow(Target("stream", "APP", "S"), NODES, server="n2", created="then") for _ in range(100))
        await asyncio.gather(*views)

    cluster = Cluster()
    asyncio.run(view())
    assert [server for server, _ in cluster.asked] == ["B"]


def test_rounds_go_on_without_a_viewer_find_a_new_leader_and_spare_a_stream_with_many_consumers(monkeypatch):
    async def view_once():
        trends, target = recorder.Recorder(cluster.client, None), Target("stream", "APP", "S")
        await trends.follow(target, NODES, server="n1", created="then")
        await cluster.until_asked(6)
        return await trends.follow(target, NODES, server="n2", created="then")

    monkeypatch.setattr(recorder, "ROUND_S", 0.001)
    monkeypatch.setattr(recorder, "FRESH_S", 0)
    cluster = Cluster(consumers=recorder.COMPARED_CONSUMERS_MAX + 1)
    samples = asyncio.run(view_once())
    assert [server for server, _ in cluster.asked[:6]] == ["A", "B", "C", "B", "B", "B"]
    assert [options["consumer"] for _, options in cluster.asked[3:6]] == ["."] * 3 and isnan(samples[-1].backlog)


def test_rate_survives_a_reset_counter_and_skips_unknown_figures():
    samples = [Figures(20 * at, in_msgs=total) for at, total in enumerate((1000, 1200, 40, nan, 500, 600))]
    peaks = build_curve([samples], Line("in_msgs", "", is_counter=True), 100).peaks
    assert {step: total.known for step, total in peaks.items()} == {4: 10, 3: 2, 0: 5}


def test_peak_of_one_second_never_shrinks_and_is_not_taken_for_the_present():
    record, backlogs, rates = Record(), [], []
    for second in range(90):
        record.add(Figures(second, in_msgs=3000 * (second >= 13), backlog=3000 * (second == 13)), created="")
        backlogs.append(build_curve([record.samples()], Line("backlog", ""), second))
        rates.append(build_curve([record.samples()], Line("in_msgs", "", is_counter=True), second))
    assert {max(curve.peaks.values()).known for curve in backlogs[13:]} == {3000}
    assert {curve.latest for curve in backlogs[14:]} == {Total(0, is_complete=True)}
    highest = [max(curve.peaks.values()).known for curve in rates[18:]]
    assert highest == sorted(highest) and highest[0] > 0


def test_sum_is_incomplete_once_a_server_is_silent_but_not_before_it_has_joined():
    steady = [Figures(second, size=1) for second in range(0, 101, 10)]
    curve = build_curve([steady, [Figures(50, size=2)]], Line("size", ""), 100)
    assert [curve.peaks[step] for step in (4, 2, 0)] == [Total(1, True), Total(3, True), Total(1, False)]
    assert curve.latest == Total(1, is_complete=False)


def test_line_spans_the_axes_and_has_a_gap_where_steps_are_missing():
    svg = draw_lines(
        [{0: 1, 1: 0.5, 4: 0}], steps=4, x_labels=["then", "now"], y_labels=["0", "8"], width=448, height=170
    )
    assert fromstring(svg)[-1][0].get("d") == "M434.0 8.0L334.0 77.0M34.0 146.0h-4"
