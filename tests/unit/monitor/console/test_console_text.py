"""The console's conversions between values and the text of its pages."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from services.monitor.console import settings
from services.monitor.console.endpoints import render_shell
from services.monitor.console.login.payloads import to_bytes, to_editable
from services.monitor.console.pages.runbook import _read_entries, parse_entry
from services.shared.client.errors import CommandError
from services.shared.problems.kinds import KINDS

NUMBERS = st.integers(1, 2**63 - 1) | st.integers(1, 999).map(lambda count: count * 3600 * 10**9)


@given(st.binary() | st.text("a\r\n\u2028\x85\ufeff\0").map(str.encode))
def test_edited_value_is_unchanged_by_a_text_field(value):
    text, encoding = to_editable(value)
    assert to_bytes(text.replace("\r\n", "\n").replace("\r", "\n"), encoding) == value


@given(NUMBERS)
def test_shown_setting_is_parsed_to_the_same_number(number):
    assert (
        settings.parse_size(settings.format_size(number))
        == settings.parse_duration(settings.format_exact_duration(number))
        == number
    )


def test_units_are_read_as_people_type_them():
    assert [settings.parse_size(text) for text in ("1.5 GiB", "2mb", "3k", "7")] == [3 << 29, 2 << 20, 3000, 7]
    assert [settings.parse_duration(text) // 10**9 for text in ("1h30m", "2 days", "1w", "0")] == [
        5400,
        172800,
        604800,
        0,
    ]
    assert settings.parse_count("1,000,000") == 10**6


def test_durations_of_forms_differ_from_those_of_go():
    assert [settings.parse_duration(text) for text in ("1 Min 2 SECS ", "0.5ns0.5ns")] == [62 * 10**9, 1]
    for text in ("5us", ".5s", "5.s", "+5s", "0.5ns"):
        with pytest.raises(CommandError):
            settings.parse_duration(text)


@pytest.mark.parametrize("text", ["-1", "1,5", "1e9", "ten", "5 x", "9" * 20, "1h30"])
def test_ambiguous_or_invalid_number_is_refused(text):
    for parse in (settings.parse_size, settings.parse_duration, settings.parse_count):
        with pytest.raises(CommandError):
            parse(text)


def test_each_kind_of_problem_has_a_runbook_page():
    for kind in KINDS:
        assert parse_entry(_read_entries()[kind]), kind


def test_page_is_self_contained_and_sets_csp():
    page = render_shell()
    text = page.body.decode().replace("http://www.w3.org/2000/svg", "")
    assert "http://" not in text
    assert "https://" not in text
    assert "/*style*/" not in text
    assert "default-src 'none'" in page.headers["Content-Security-Policy"]
