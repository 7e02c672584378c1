"""SUBSZ, ACCOUNTZ, ACCSTATZ and HEALTHZ, compared with recorded nats-server responses."""

from __future__ import annotations

import pytest

from natsfleet.router.monitoring.pages.accountz import Accountz, account_detail
from natsfleet.router.monitoring.pages.accstatz import accstatz
from natsfleet.router.monitoring.pages.gatewayz import Gatewayz
from natsfleet.router.monitoring.pages.leafz import Leafz
from natsfleet.router.monitoring.pages.process import DisabledJsz
from natsfleet.router.monitoring.pages.routez import Routez
from natsfleet.router.monitoring.pages.subsz import subsz, sum_stats
from natsfleet.shared.config.options.accounts import AccountOptions, MappingDestination, SubjectMapping
from natsfleet.shared.config.options.imports_exports import ServiceExport, ServiceImport, StreamExport, StreamImport
from natsfleet.shared.engine.views import AccountView, SublistStats, SubscriptionView, Traffic
from natsfleet.shared.process.steps import run_at_once
from natsfleet.shared.system.healthz import HealthzOptions, build_healthz, check_listeners, check_options
from natsfleet.shared.wire.times import rfc3339
from tests.kit.json_shape import differences
from tests.kit.json_values import as_json, returning_json
from tests.kit.recorded_pages import load_recorded_page

NOW = 1_700_000_000_000_000_001
SERVER_ID = "N" + "A" * 55
LOOKUPS = SublistStats(75, 76, 1, 46, 12, 15, 1, 12)
VIEW = AccountView(1, 1, Traffic(21, 705, 20, 1929), 2, LOOKUPS)


def test_subsz_matches_recording() -> None:
    response = returning_json(subsz)(LOOKUPS, server_id=SERVER_ID, now_ns=NOW, offset=0, limit=1024)
    assert differences(response, load_recorded_page("subsz-single")) == []
    assert (response["cache_hit_rate"], response["avg_fanout"]) == (12 / 46, 0.8)


def test_subsz_detail_matches_recording() -> None:
    page = [SubscriptionView(3, 0, b"$SYS.REQ.ACCOUNT.PING.CONNZ", b"", b"1", 0, 0)] * 3
    response = returning_json(subsz)(
        LOOKUPS,
        server_id=SERVER_ID,
        now_ns=NOW,
        offset=0,
        limit=3,
        total=15,
        page=page,
        account_name=lambda number: "$G",
    )
    assert differences(response, load_recorded_page("subsz-single-detail")) == []


def test_whole_ratios_are_integers() -> None:
    response = returning_json(subsz)(
        SublistStats(cached=4, fanout_total=8), server_id=SERVER_ID, now_ns=NOW, offset=0, limit=1
    )
    assert isinstance(response["avg_fanout"], int) and isinstance(response["cache_hit_rate"], int)


def test_sublist_stats_are_summed() -> None:
    assert sum_stats([LOOKUPS, SublistStats(1, 2, 3, 4, 5, 6, 7, 8)]) == SublistStats(76, 78, 4, 50, 17, 21, 7, 20)
    assert sum_stats([]) == SublistStats()


def test_accountz_matches_recording() -> None:
    response = returning_json(Accountz)(
        server_id=SERVER_ID, now=rfc3339(NOW), system_account="$SYS", accounts=["$G", "$SYS"]
    )
    assert differences(response, load_recorded_page("accountz-single")) == []
    assert "system_account" not in returning_json(Accountz)(server_id=SERVER_ID, now=rfc3339(NOW), system_account="")


def test_account_detail_matches_recording() -> None:
    mappings = (
        SubjectMapping(
            source="w",
            destinations=(MappingDestination(subject="w2", weight=70), MappingDestination(subject="w1", weight=30)),
        ),
        SubjectMapping(source="m.in", destinations=(MappingDestination(subject="m.out"),)),
    )
    options = AccountOptions(
        name="APP",
        mappings=mappings,
        stream_exports=(StreamExport(subject="pub.>"),),
        service_exports=(ServiceExport(subject="svc.req"),),
    )
    detail = returning_json(account_detail)(
        VIEW, system_account="SYS", updated_ns=NOW, now_ns=NOW, options=options, tracked={}, requests=()
    )
    response = returning_json(Accountz)(
        server_id=SERVER_ID, now=rfc3339(NOW), system_account="SYS", account_detail=detail
    )
    ignored = ("account_detail.imports?",)
    assert differences(response, load_recorded_page("accountz-full-APP"), ignore=ignored) == []
    assert detail["mappings"] == load_recorded_page("accountz-full-APP")["account_detail"]["mappings"]


def test_mapping_weights_accumulate_per_cluster() -> None:
    destinations = (
        MappingDestination(subject="a", weight=50, cluster="C"),
        MappingDestination(subject="b", weight=40),
        MappingDestination(subject="c", weight=60),
    )
    mappings = (SubjectMapping(source="s", destinations=destinations),)
    options = AccountOptions(name="A", mappings=mappings)
    detail = returning_json(account_detail)(
        VIEW, system_account="", updated_ns=NOW, now_ns=NOW, options=options, tracked={}, requests=()
    )
    weights = {entry["subject"]: entry["weight"] for entry in detail["mappings"]["s"]}
    assert weights == {"a": 50, "b": 40, "c": 100}


def test_account_detail_lists_exports_and_imports() -> None:
    options = AccountOptions(
        name="A",
        service_exports=(ServiceExport(subject="s", accounts=("B",), response_type="Chunked"),),
        stream_imports=(StreamImport(account="B", subject="p.*.*", to="l.$2.$1"),),
        service_imports=(ServiceImport(account="B", subject="q", to="r", share=True),),
    )
    detail = returning_json(account_detail)(
        VIEW, system_account="", updated_ns=NOW, now_ns=NOW, options=options, tracked={}, requests=()
    )
    assert detail["exports"] == [
        {"subject": "s", "type": "service", "response_type": "Chunked", "approved_accounts": ["B"]}
    ]
    stream, service = detail["imports"]
    rest = {"account": "B", "invalid": False, "tracking": False}
    assert stream == rest | {"subject": "p.*.*", "local_subject": "l.*.*", "type": "stream", "share": False}
    assert service == rest | {"subject": "q", "to": "r", "local_subject": "r", "type": "service", "share": True}


def test_accstatz_matches_recording() -> None:
    unused = AccountView(0, 0, Traffic(0, 0, 0, 0), 0, SublistStats())
    accounts = [("$SYS", unused, 0), ("$G", VIEW, 0)]
    response = as_json(run_at_once(accstatz(accounts, label=str, server_id=SERVER_ID, now_ns=NOW, unused=True)))
    assert differences(response, load_recorded_page("accstatz-single-unused")) == []
    used = as_json(run_at_once(accstatz(accounts, label=str, server_id=SERVER_ID, now_ns=NOW, unused=False)))
    used = used["account_statz"]
    assert [account["acc"] for account in used] == ["$G"]
    assert (used[0]["sent"]["msgs"], used[0]["received"]["msgs"]) == (20, 21)


@pytest.mark.parametrize(
    ("name", "response"),
    [
        ("routez-single", Routez(server_id=SERVER_ID, server_name="n1", now=rfc3339(NOW), num_routes=0, routes=[])),
        ("gatewayz-single", Gatewayz(server_id=SERVER_ID, now=rfc3339(NOW), outbound_gateways={}, inbound_gateways={})),
        ("leafz-single", Leafz(server_id=SERVER_ID, now=rfc3339(NOW), leafnodes=0, leafs=[])),
        ("jsz-gw-disabled", DisabledJsz(server_id=SERVER_ID, now=rfc3339(NOW))),
    ],
)
def test_standalone_responses_match_recordings(name: str, response: object) -> None:
    assert differences(as_json(response), load_recorded_page(name)) == []


def healthz(options, *, closed):
    options = HealthzOptions(**options)
    fault = check_options(options) or check_listeners(closed)
    return as_json(build_healthz(options, [fault] if fault else []))


def test_healthy_without_jetstream() -> None:
    assert healthz({"account": "NOPE"}, closed=()) == load_recorded_page("healthz-single") | {"status_code": 200}


def test_unhealthy_with_closed_listeners() -> None:
    text = "failed to be ready for connections after 1ms: websocket, server"
    closed = ("websocket", "server")
    assert healthz({}, closed=closed) == {"status": "error", "status_code": 500, "error": text}
    assert healthz({"details": True}, closed=closed)["errors"] == [{"type": "CONNECTION", "error": text}]


def test_stream_health_requires_account() -> None:
    assert healthz({"stream": "S"}, closed=()) == load_recorded_page("healthz-400-no-account") | {"status_code": 400}
    details = healthz({"stream": "S", "details": True}, closed=())
    assert details["errors"] == [
        {"type": "BAD_REQUEST", "error": '"account" must not be empty when checking stream health'}
    ]


def test_consumer_health_requires_stream() -> None:
    assert healthz({"consumer": "C", "account": "A"}, closed=())["error"].startswith('"stream" must not be empty')
