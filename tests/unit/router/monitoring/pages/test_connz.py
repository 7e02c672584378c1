"""CONNZ format, sorting, filtering and pagination."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

import pytest
from msgspec.structs import replace

from natsfleet.router.connections.history import ClosedConnection
from natsfleet.router.connections.metadata import client_from_accept, decode_metadata, pending_metadata
from natsfleet.router.monitoring.pages.connz import (
    Clock,
    ConnzOptions,
    Page,
    Row,
    closed_row,
    connz,
    select,
    unknown_account,
    validate_options,
)
from natsfleet.router.monitoring.pages.subsz import render_subscriptions
from natsfleet.shared.engine.events import FinalStats
from natsfleet.shared.engine.handover import AcceptInfo
from natsfleet.shared.engine.views import ConnectionView, SubscriptionView, Traffic
from natsfleet.shared.process.steps import run_at_once
from natsfleet.shared.system.requests import EndpointError
from natsfleet.shared.wire.close_reasons import CloseReason
from tests.kit.json_shape import differences
from tests.kit.json_values import returning_json
from tests.kit.recorded_pages import load_recorded_page

SECOND = 1_000_000_000
CLOCK = Clock(wall_ns=1_700_000_000 * SECOND, engine_ns=100 * SECOND)
SERVER_ID = "N" + "A" * 55


def make_metadata(**overrides: Any) -> dict[str, Any]:
    return {
        "ip": "127.0.0.1",
        "port": 47596,
        "start": CLOCK.wall_ns - 34 * SECOND,
        "listener": "client",
        "type": "STANDARD",
        "name": "cap",
        "lang": "python3",
        "version": "2.16.0",
        "account": "$G",
    } | overrides


def view(cid: int = 5, **overrides: Any) -> ConnectionView:
    metadata = json.dumps(make_metadata(**overrides.pop("client", {}))).encode()
    plain = ConnectionView(
        cid, 0, Traffic(21, 705, 21, 1929), 0, 5, 0, 66 * SECOND + 7, 66 * SECOND + 20_000_000, 331_000, metadata, None
    )
    return replace(plain, **overrides)


def row(cid: int = 5, **overrides: Any) -> Row:
    return Row(view(cid, **overrides), lambda view: decode_metadata(view.metadata))


def closed(cid: int = 11, *, reason: CloseReason = CloseReason.CLIENT_CLOSED, **overrides: Any) -> Row:
    subs = [SubscriptionView(cid, 0, b"tmp", b"", b"1", 0, 0)]
    last = FinalStats(Traffic(0, 0, 0, 0), 0, 1, 0, 66 * SECOND, 66 * SECOND, 412_000)
    text = json.dumps(make_metadata(**overrides)).encode()
    return closed_row(
        ClosedConnection(
            cid=cid,
            account=0,
            reason=reason,
            stopped_ns=CLOCK.wall_ns,
            metadata=text,
            final_stats=last,
            subscriptions=subs,
        )
    )


def select_all(options: dict[str, Any], rows: Sequence[Row], *, account: int | None = None) -> Page:
    return run_at_once(
        select(ConnzOptions(**options), rows, clock=CLOCK, account=account, matching_subscribers=lambda rows: set())
    )


def page(options: dict[str, Any], rows: Sequence[Row], subs: Sequence[SubscriptionView] = ()) -> dict[str, Any]:
    by_cid: dict[int, list[SubscriptionView]] = {}
    detailed = bool(options.get("subscriptions_detail"))
    for sub in subs:
        by_cid.setdefault(sub.cid, []).append(sub)
    rendered = {cid: render_subscriptions(subscriptions, detailed=detailed) for cid, subscriptions in by_cid.items()}
    return returning_json(connz)(
        select_all(options, rows),
        ConnzOptions(**options),
        server_id=SERVER_ID,
        clock=CLOCK,
        subscriptions=rendered,
        certificates={},
    )


def cids(options: dict[str, Any], rows: Sequence[Row]) -> list[int]:
    return [row.view.cid for row in select_all(options, rows).rows]


def test_open_connection_matches_recording() -> None:
    assert differences(page({}, [row()]), load_recorded_page("connz-single")) == []


def test_closed_connection_matches_recording() -> None:
    rendered = page({"subscriptions": True}, [closed()])
    assert differences(rendered, load_recorded_page("connz-single-closed")) == []


def test_subscription_detail_matches_recording() -> None:
    subs = [
        SubscriptionView(5, 0, b"max.me", b"", b"3", 0, 5),
        SubscriptionView(5, 0, b"q.work", b"workers", b"2", 0, 0),
        SubscriptionView(5, 0, b"foo.*", b"", b"1", 10, 0),
        SubscriptionView(5, 0, b"x", b"", b"10", 10, 0),
        SubscriptionView(5, 0, b"x", b"", b"9", 10, 0),
    ]
    rendered = page({"subscriptions_detail": True, "auth": True}, [row()], subs)
    assert differences(rendered, load_recorded_page("connz-single-subsdetail-auth")) == []
    details = rendered["connections"][0]["subscriptions_list_detail"]
    assert [detail["sid"] for detail in details] == ["1", "2", "3", "9", "10"]


def test_auth_fields_match_recording() -> None:
    rejected = closed(12, reason=CloseReason.AUTHENTICATION_FAILURE, user="bad", account="", name="")
    rows = [row(cid, client={"user": "app", "account": "APP"}) for cid in (7, 11)]
    rendered = page({"auth": True, "state": 2}, [*rows, rejected, row(13, client={"user": "sys", "account": "SYS"})])
    assert differences(rendered, load_recorded_page("connz-full-auth-all")) == []


def test_global_account_appears_only_as_name_tag() -> None:
    rendered = page({"auth": True}, [row()])["connections"][0]
    assert "account" not in rendered and rendered["name_tag"] == "$G"


def test_connection_before_connect_reports_address() -> None:
    arrival = AcceptInfo(0, "10.0.0.1", 77, b"", CLOCK.wall_ns - SECOND)
    silent = Row(
        view(metadata=b"", accept_info=arrival), lambda view: pending_metadata(client_from_accept(view.cid, arrival))
    )
    rendered = page({"auth": True}, [silent])["connections"][0]
    assert (rendered["ip"], rendered["port"], rendered["uptime"]) == ("10.0.0.1", 77, "1s")
    assert "name_tag" not in rendered


def test_start_does_not_depend_on_the_clock_readings() -> None:
    # A router that is preempted between the two readings would otherwise disagree with the others about the newest client.
    delayed = replace(CLOCK, wall_ns=CLOCK.wall_ns + SECOND // 100)
    rendered = connz(
        select_all({}, [row()]), ConnzOptions(), server_id=SERVER_ID, clock=delayed, subscriptions={}, certificates={}
    )
    assert rendered.connections[0].start == "2023-11-14T22:12:46Z"


def test_uptime_stops_at_close() -> None:
    rendered = page({"state": 1}, [closed()])["connections"][0]
    assert (rendered["uptime"], rendered["reason"]) == ("34s", "Client Closed")


def test_zero_stalls_are_omitted() -> None:
    assert "stalls" not in page({}, [row()])["connections"][0]
    assert page({}, [row(stalls=3)])["connections"][0]["stalls"] == 3


@pytest.mark.parametrize(
    ("sort", "expected"),
    [
        ("", [1, 2, 3]),
        ("cid", [1, 2, 3]),
        ("start", [3, 1, 2]),
        ("uptime", [2, 1, 3]),
        ("subs", [2, 3, 1]),
        ("pending", [3, 1, 2]),
        ("msgs_to", [1, 3, 2]),
        ("msgs_from", [2, 1, 3]),
        ("bytes_to", [3, 2, 1]),
        ("bytes_from", [1, 2, 3]),
        ("last", [2, 3, 1]),
        ("idle", [1, 3, 2]),
        ("rtt", [3, 1, 2]),
    ],
)
def test_sort_options(sort: str, expected: list[int]) -> None:
    rows = [
        row(
            1,
            subscriptions=1,
            pending_bytes=5,
            traffic=Traffic(2, 9, 9, 1),
            client={"start": 2},
            last_in_ns=10,
            rtt_ns=2,
        ),
        row(
            2,
            subscriptions=9,
            pending_bytes=1,
            traffic=Traffic(3, 5, 1, 5),
            client={"start": 3},
            last_in_ns=30,
            rtt_ns=1,
        ),
        row(
            3,
            subscriptions=5,
            pending_bytes=9,
            traffic=Traffic(1, 1, 5, 9),
            client={"start": 1},
            last_in_ns=20,
            rtt_ns=3,
        ),
    ]
    assert cids({"sort": sort}, rows) == expected


def test_sort_by_reason() -> None:
    rows = [closed(1, reason=CloseReason.STALE_CONNECTION), closed(2, reason=CloseReason.AUTHENTICATION_TIMEOUT)]
    assert cids({"sort": "reason", "state": 1}, rows) == [2, 1]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"sort": "foo"}, "invalid sorting option: foo"),
        ({"sort": "stop"}, "sort by stop only valid on closed connections"),
        ({"sort": "reason", "state": 2}, "sort by reason only valid on closed connections"),
        ({"filter_subject": "a"}, "filter by subject only valid with account filtering"),
    ],
)
def test_invalid_options_are_rejected(options: dict[str, Any], text: str) -> None:
    with pytest.raises(EndpointError) as error:
        validate_options(ConnzOptions(**options))
    assert str(error.value) == text


def test_total_follows_the_filters_and_ignores_paging() -> None:
    rows = [row(cid, client={"user": "u" if cid % 2 else "v"}) for cid in range(1, 7)]
    by_user = select_all({"user": "u"}, rows)
    assert ([row.view.cid for row in by_user.rows], by_user.total) == ([1, 3, 5], 3)
    by_cid = select_all({"cid": 4}, rows)
    assert ([row.view.cid for row in by_cid.rows], by_cid.total, by_cid.limit) == ([4], 1, 1)
    paged = select_all({"offset": 2, "limit": 3}, rows)
    assert ([row.view.cid for row in paged.rows], paged.total) == ([3, 4, 5], 6)


def test_total_respects_account_filter() -> None:
    rows = [row(1), row(2, account=7), row(3, account=7), row(4, account=None)]
    assert select_all({}, rows, account=7).total == 2


def test_subject_filter_selects_subscribers() -> None:
    rows = [row(1), row(2)]
    options = {"filter_subject": "a"}
    selected = run_at_once(
        select(ConnzOptions(**options), rows, clock=CLOCK, account=0, matching_subscribers=lambda rows: {2})
    )
    assert ([row.view.cid for row in selected.rows], selected.total) == ([2], 1)


@pytest.mark.parametrize("options", [{}, {"limit": 0}, {"limit": -1, "offset": -7}])
def test_invalid_page_bounds_use_defaults(options: dict[str, Any]) -> None:
    selected = select_all(options, [row()])
    assert (selected.offset, selected.limit) == (0, 1024)


def test_unknown_account_returns_empty_response() -> None:
    rendered = returning_json(unknown_account)(ConnzOptions(limit=5), now_ns=CLOCK.wall_ns)
    assert (rendered["server_id"], rendered["connections"], rendered["limit"]) == ("", None, 5)
