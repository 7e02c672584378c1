"""When a site sends its status, what it tells a hub, and what the hub concludes over days."""

import json

import pytest
from msgspec.structs import replace

from natsfleet.router.leafnodes.registry import LeafPeer
from natsfleet.router.leafnodes.site_status import REPEAT_S, encode_status, is_due, parse_status
from natsfleet.router.leafnodes.sites import DEPARTED_BYTES_MAX, Sites
from natsfleet.shared.problems.site_checks import check_sites
from natsfleet.shared.problems.site_status import build_status
from natsfleet.shared.system import reports
from natsfleet.shared.system.reports import SiteBacklog, SiteProblem, SiteStatus, StreamName, UnsentMessages
from natsfleet.shared.wire.untrusted_json import InvalidJsonError
from tests.unit.monitor.problems.test_checks import NOW_S, REPORT, ROUTER

DAY_S = 86_400
WEEK_S = 7 * DAY_S


class RecordingLog:
    def __init__(self):
        self.lines = []

    def warn(self, text, about=None):
        self.lines.append(text)


def status(unsent=0, age_s=0, max_age_s=WEEK_S, free=500):
    backlogs = [SiteBacklog("EVENTS", unsent, age_s, max_age_s)]
    return SiteStatus(version="1", disk_total_bytes=1000, disk_free_bytes=free, unsent=unsent, backlogs=backlogs)


def visit(sites, sent, *, at_s=NOW_S, name="shop", silent_s=0):
    """Connect, send the status if there is one, and leave."""
    places = {"ip": "10.0.0.1", "port": 1, "server_id": "N", "cluster": "", "account": "A", "remote_account": "A"}
    peer = LeafPeer(cid=1, name=name, spoke=False, solicited=False, isolated=False, started_ns=0, **places)
    sites.on_connected(peer, sends_status=True)
    assert sent is None or sites.on_info(peer, encode_status(sent)[5:], at_s)
    sites.on_closed(1, reason="Closed", now_s=at_s, silent_s=silent_s)


def kinds(sites, now_s):
    hub = replace(ROUTER, departed_leafnodes=sites.list_departed(now_s))
    return [problem.kind for problem in check_sites([hub], now_s)]


@pytest.mark.parametrize(
    ("sent", "current", "elapsed_s", "expected"),
    [
        (status(), status(free=495), REPEAT_S - 1, False),
        (status(), status(), REPEAT_S, True),
        (status(), status(free=480), 5, True),
        (status(free=101), status(free=99), 5, True),
        (status(), status(1, 2), 5, True),
        (status(1, 2), status(), 5, True),
        (status(1000, 100), status(960, 700), 600, False),
        (status(1000, 100), status(940, 700), 600, True),
        (status(1000, 100), status(1001, 700), 600, True),
        (status(1000, 100), status(1000, 100), 600, True),
        (status(10, 3), status(10, 3), 10, False),
        (status(10, 3, 60), status(10, 3, 60), 10, True),
        (status(), status(max_age_s=DAY_S), 5, True),
        (status(), replace(status(), backlogs=[]), 5, True),
        (status(), replace(status(), problems_total=1), 5, True),
    ],
)
def test_status_is_sent_when_the_view_of_the_hub_is_noticeably_wrong(sent, current, elapsed_s, expected):
    assert is_due(sent, current, elapsed_s=elapsed_s) == expected


@pytest.mark.parametrize("character", ["\U0001f600", "\x01", '"'])
def test_largest_status_is_accepted_and_printable(character):
    text, most, count = character * 1000, reports.SITE_LISTED_MAX, 1 << 62
    backlogs, problems = [SiteBacklog(text, count, 1e9 / 3, 1e9 / 3)] * most, [SiteProblem(text, text)] * most
    line = encode_status(SiteStatus(version=text, unsent=count, backlogs=backlogs, problems=problems))
    title = parse_status(line[5:]).problems[0].title
    assert title.isprintable() and len(title) == reports.SITE_TITLE_CHARS_MAX


@pytest.mark.parametrize(
    "fields",
    [
        {"version": 1},
        {"unsent": 1 << 70},
        {"backlogs": [{"stream": "S", "age_s": 1e300}]},
        {"backlogs": [{"stream": "S", "max_age_s": -1}]},
        {"backlogs": [{"stream": "S"}] * 6},
        {"problems": [{"kind": "", "title": ""}] * 6},
    ],
)
def test_status_beyond_the_limits_is_refused(fields):
    with pytest.raises(InvalidJsonError):
        parse_status(json.dumps({"site_status": {"version": "1"} | fields}).encode())


@pytest.mark.parametrize(
    ("sent", "silent_s", "head_start_s"), [(status(), 0, 0), (status(), 36, 36), (status(9, DAY_S), 36, DAY_S)]
)
def test_absent_site_is_warned_of_until_a_day_after_its_messages_expire(sent, silent_s, head_start_s):
    visit(sites := Sites(RecordingLog()), sent, silent_s=silent_s)
    oldest_s = NOW_S - head_start_s
    assert kinds(sites, oldest_s + 0.75 * WEEK_S - 1) == []
    assert (
        kinds(sites, oldest_s + 0.75 * WEEK_S + 1)
        == kinds(sites, oldest_s + WEEK_S + DAY_S - 1)
        == ["SiteMessagesExpiring"]
    )
    assert sites.list_departed(oldest_s + WEEK_S + DAY_S + 1) == []


def test_connection_without_a_status_does_not_postpone_the_warning():
    visit(sites := Sites(RecordingLog()), status())
    visit(sites, None, at_s=NOW_S + 5 * DAY_S)
    assert kinds(sites, NOW_S + 6 * DAY_S) == ["SiteMessagesExpiring"]
    visit(sites, status(), at_s=NOW_S + 5 * DAY_S)
    assert kinds(sites, NOW_S + 6 * DAY_S) == []


def test_site_without_a_max_age_is_kept_for_a_day():
    visit(sites := Sites(RecordingLog()), status(9, DAY_S, max_age_s=0))
    assert sites.list_departed(NOW_S + DAY_S - 1) and kinds(sites, NOW_S + DAY_S - 1) == []
    assert sites.list_departed(NOW_S + DAY_S + 1) == []


def test_departures_are_limited_and_the_log_says_so_once():
    sites = Sites(log := RecordingLog())
    for number in range(reports.SITES_MAX + 2):
        visit(sites, None, name=f"s{number}")
    departed = sites.list_departed(NOW_S)
    assert (len(departed), departed[0].name, len(log.lines)) == (reports.SITES_MAX, "s2", 1)


def test_long_names_do_not_make_the_departures_large():
    sites = Sites(log := RecordingLog())
    for number in range(1000):
        visit(sites, None, name=f"{number:032768}")
    names = [site.name for site in sites.list_departed(NOW_S)]
    assert 0.9 * DEPARTED_BYTES_MAX < sum(map(len, names)) <= DEPARTED_BYTES_MAX
    assert names[-1].endswith("0999") and len(log.lines) == 1


def test_hub_learns_only_of_its_own_account_and_of_the_most_urgent_streams():
    unsent = [UnsentMessages(StreamName("A", f"S{day}"), 1, NOW_S - day * DAY_S, 99 * DAY_S) for day in range(1, 9)]
    unsent += [UnsentMessages(StreamName("A", "SHORT"), max_age_s=60), UnsentMessages(StreamName("B", "X"), 5, 1, 9)]
    damaged = reports.Findings(damaged=[StreamName("A", "S1"), StreamName("B", "X")])
    report = replace(REPORT, unsent=unsent, findings=damaged)
    built = build_status("n1", ROUTER, report, is_down=False, account="A", now_s=NOW_S)
    assert [each.stream for each in built.backlogs] == ["S8", "S7", "S6", "S5", "SHORT"] and built.unsent == 8
    assert built.problems == [SiteProblem("ReplicaDamaged", "Stream A > S1 is damaged on n1")]
    down = build_status("n1", ROUTER, report, is_down=True, account="A", now_s=NOW_S)
    assert down.backlogs == built.backlogs and [each.title for each in down.problems] == ["JetStream is down on n1"]


def test_backlog_of_release_1_2_0_is_a_lower_bound_and_a_full_count_is_news():
    earlier = parse_status(b'{"site_status": {"version": "1.2.0"}}')
    assert not earlier.is_counted
    assert is_due(earlier, replace(earlier, is_counted=True), elapsed_s=5)
