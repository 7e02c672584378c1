"""Every error that a client can get either leads to a problem, or is listed here as its own doing."""

import re
from typing import get_args

from natsfleet.shared.problems.causes import RULES
from natsfleet.shared.problems.kinds import KINDS
from natsfleet.shared.system.causes import CLOSE_CAUSES, Cause, find_error_cause
from natsfleet.shared.system.harms import OBJECTS_MAX, WINDOW_S, HarmCounts
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from tests.kit.servers import REPOSITORY

UNREPORTED = {"client_error", "login", "trace_skipped"}
"""These causes are only counted. `LoginsFailing` has a count of its own, which earlier releases report too."""
OWN_MISTAKES = {*(REPOSITORY / "tests/unit/monitor/problems/client_errors.txt").read_text().split()}
"""API errors for an invalid request, for a failed condition, or for a name that exists or does not."""
HARMLESS_CLOSES = """CLIENT_CLOSED WRITE_ERROR READ_ERROR DUPLICATE_ROUTE ROUTE_REMOVED SERVER_SHUTDOWN INTERNAL_CLIENT
    KICKED PARSE_ERROR PROTOCOL_VIOLATION BAD_CLIENT_PROTOCOL_VERSION INCORRECT_PORT MESSAGE_HEADER_VIOLATION
    NO_RESPONDERS_REQUIRES_HEADERS"""
OPEN_ERRORS = {
    "FAILED_ACCOUNT_REGISTRATION": "login",
    "MAXIMUM_SUBSCRIPTIONS_EXCEEDED": "subscription_limit",
    "INVALID_PUBLISH_SUBJECT": "client_error",
    "INVALID_SUBJECT": "client_error",
    "INVALID_SUBSCRIPTION": "client_error",
    "permissions_violation_for_publish": "publish_denied",
    "permissions_violation_for_reply": "publish_denied",
    "permissions_violation_for_subscription": "subscribe_denied",
}
"""The `-ERR` texts that have no close reason, and the causes under which they are counted."""


def test_each_cause_has_a_rule_with_a_known_kind():
    assert set(get_args(Cause)) == RULES.keys() | UNREPORTED and {rule.kind for rule in RULES.values()} <= KINDS.keys()


def test_each_api_error_is_classified():
    unreported = {code.name for code in ErrorCode if find_error_cause(code, code.description) not in RULES}
    assert unreported == OWN_MISTAKES


def test_full_subject_is_a_problem_only_if_unsent_messages_fill_it():
    lock = "maximum messages per subject exceeded"
    unsent = f"{lock}: the stream keeps its messages until its copy EVENTS_shop has stored them"
    assert find_error_cause(ErrorCode.STORE_FAILED, lock) == "client_error"
    assert find_error_cause(ErrorCode.STORE_FAILED, unsent) == "stream_full"


def test_each_close_reason_is_classified():
    """Failed logins and internal errors have counts of their own."""
    unreported = {reason.name for reason in CloseReason if CLOSE_CAUSES.get(reason) not in (*RULES, "login")}
    assert unreported == {*HARMLESS_CLOSES.split(), "INTERNAL_ERROR"}


def test_each_protocol_error_is_classified():
    texts = {
        name: text for name, text in vars(errors).items() if re.fullmatch("[A-Z_]+", name) and isinstance(text, str)
    }
    built = {name for name, each in vars(errors).items() if getattr(each, "__module__", "") == errors.__name__}
    names = {name for name, text in texts.items() if text not in errors.CLOSES} | built
    assert {name for name in names if not name.lower().startswith("violation_")} == OPEN_ERRORS.keys()
    assert set(OPEN_ERRORS.values()) <= set(get_args(Cause))


def test_counts_stay_bounded_and_lose_nothing():
    counts = HarmCounts()
    for number in range(10 * OBJECTS_MAX):
        counts.add("stream_full", 1000, account=f"A{number}", stream="S")
    assert (
        len(rows := counts.report(1000)) <= 2 * OBJECTS_MAX + 1 and sum(row.total for row in rows) == 10 * OBJECTS_MAX
    )
    assert not any(row.recent for row in counts.report(1020 + WINDOW_S))


def test_only_harm_without_a_gap_lasts():
    for step_s, is_lasting in ((5, True), (25, False)):
        counts = HarmCounts()
        for now_s in range(1000, 1051, step_s):
            counts.add("no_leader", now_s)
        assert counts.report(1050)[0].is_lasting == is_lasting
