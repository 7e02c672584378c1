"""The console's conversions between values and the text of its pages."""

import json
import re
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.monitor.console.endpoints import render_shell
from natsfleet.monitor.console.login.applied import report_applied
from natsfleet.monitor.console.login.payloads import describe, to_bytes, to_editable
from natsfleet.monitor.console.pages.configuration import describe_settings
from natsfleet.monitor.console.pages.runbook import _read_entries, parse_entry
from natsfleet.monitor.console.publishers import Publisher
from natsfleet.monitor.console.settings import SETTINGS
from natsfleet.shared.client.redrive.letters import StoredMessage
from natsfleet.shared.problems.kinds import KINDS, build_problem, rank_kinds
from natsfleet.shared.problems.stall import explain_stall
from natsfleet.shared.system.reports import ConsumerStatus
from natsfleet.shared.wire.plurals import counted
from tests.kit.servers import REPOSITORY


@given(st.binary() | st.text("a\r\n\u2028\x85\ufeff\0").map(str.encode))
def test_edited_value_is_unchanged_by_a_text_field(value):
    text, encoding = to_editable(value)
    assert to_bytes(text.replace("\r\n", "\n").replace("\r", "\n"), encoding) == value


def test_cause_is_listed_above_its_consequences_but_not_above_a_worse_problem():
    def order(*kinds):
        return list(rank_kinds([build_problem(kind, "", "") for kind in kinds]))

    assert order("StreamQuorumLost", "MetaQuorumLost", "NodeMissing")[0] == "NodeMissing"
    assert order("StreamUnderReplicated", "DiskLow", "RouteDown") == ["RouteDown", "StreamUnderReplicated", "DiskLow"]
    severities = [KINDS[kind].severity for kind in order(*KINDS)]
    assert len(severities) == len(KINDS) and severities == sorted(severities)


def test_setting_that_the_server_has_adjusted_is_named():
    wanted = {"ack_wait": 60 * 10**9, "max_deliver": 3, "max_ack_pending": 0}
    stored = wanted | {"max_ack_pending": 1000}
    assert report_applied("consumer", "Done.", wanted=wanted, stored=stored).outcome == "Done."
    adjusted = report_applied("consumer", "Done.", wanted=wanted, stored=stored | {"ack_wait": 10**9})
    assert adjusted.is_warning and adjusted.outcome.endswith("Wait for an ack is 1s instead of 1m.")


def test_form_shows_a_lifted_limit_as_what_can_be_typed():
    [setting] = [each for each in SETTINGS["consumer"] if each.name == "max_ack_pending"]
    assert setting.format({"max_ack_pending": -1}) == setting.explain("-1") == "no limit"
    assert [setting.parse(text) for text in ("no limit", "", "5")] == [-1, 0, 5]


def test_each_kind_of_problem_has_a_runbook_page_that_begins_with_commands():
    for kind in KINDS:
        commands, *explanation = parse_entry(_read_entries()[kind])
        assert commands.title == "Commands" and explanation, kind


def test_page_is_self_contained_and_sets_csp():
    page = render_shell()
    text = page.body.decode().replace("http://www.w3.org/2000/svg", "")
    assert "http://" not in text
    assert "https://" not in text
    assert "/*style*/" not in text
    assert "default-src 'none'" in page.headers["Content-Security-Policy"]


def test_settings_are_shown_in_ordinary_units_and_the_json_is_complete():
    config = {
        "max_age": 90 * 60 * 10**9,
        "max_bytes": 3 << 29,
        "max_msgs": -1,
        "max_msgs_per_subject": 5000,
        "sealed": False,
        "deny_purge": True,
        "consumer_limits": {"inactive_threshold": 86_400 * 10**9},
        "metadata": {"_nats.ver": "2.15.1", "team": "billing"},
    }
    shown = describe_settings("stream", config)
    expected = {
        "Maximum age": "1 hour 30 minutes",
        "Maximum size": "1.5 GiB",
        "Maximum messages": "no limit",
        "Maximum messages per subject": "5,000",
        "Sealed": "",
        "Deny purge": "yes",
        "Consumer limits": "inactive_threshold: 1 day",
        "Metadata": "team: billing",
    }
    assert expected.items() <= shown.items.items() and json.loads(shown.json) == config


def test_counts_agree_with_their_nouns():
    assert [counted(count, "message") for count in (0, 1, 2000)] == ["0 messages", "1 message", "2,000 messages"]
    assert explain_stall(ConsumerStatus("C", 0, 1, 0, 0)) == "Consumer C is waiting for 1 ack, 0 after a redelivery."
    folders = ("services/monitor", "services/shared/problems", "services/shared/client")
    sources = [path for folder in folders for path in (REPOSITORY / folder).rglob("*.py")]
    assert sources and not [path for path in sources if re.search(r"[a-zA-Z]\(s\)", path.read_text())]


@pytest.mark.parametrize(
    ("stamps", "expected"),
    [
        ([b"account=SHOP"], Publisher("SHOP")),
        ([b"account=%24G&user=a%26site%3Db+c&later=1"], Publisher("$G", user="a&site=b c")),
        ([b"account=A&user=\xff%ff"], Publisher("A", user="\ufffd\ufffd")),
        ([b"user=till7"], None),
        ([b"account=A&user=a&user=b"], None),
        ([b"account=A", b"account=B"], None),
    ],
)
def test_header_that_names_no_single_publisher_stays_an_ordinary_header(stamps, expected):
    headers = b"NATS/1.0\r\n" + b"".join(b"Natsfleet-Publisher: %s\r\n" % each for each in stamps) + b"\r\n"
    message = describe(StoredMessage("a", 1, datetime.now(UTC), headers))
    assert (message.publisher, len(message.headers)) == (expected, 0 if expected else len(stamps))


def test_publisher_is_found_by_its_user_or_its_site():
    headers = b"NATS/1.0\r\nNatsfleet-Publisher: account=SHOP&issuer=https%3A%2F%2Fid.example.com&site=store-12\r\n\r\n"
    publisher = describe(StoredMessage("a", 1, datetime.now(UTC), headers)).publisher
    assert publisher == Publisher("SHOP", issuer="https://id.example.com", site="store-12")
    assert [publisher.matches(text) for text in ("Store-1", "shop", "example")] == [True, False, False]
