"""Tests for the status, headers and formatting of the monitor's HTTP responses."""

from __future__ import annotations

import json

import pytest

from natsfleet.monitor.system.client import ServerRef, ServerReply
from natsfleet.monitor.web.endpoints import clean_path, normalize_base_path
from natsfleet.monitor.web.responses import PageFormat, render_replies, render_reply
from natsfleet.monitor.web.site import render_index_page
from tests.kit.monitoring import make_reply

A, B, SAME_NAME_AS_A = ServerRef("NA", "a"), ServerRef("NB", "b"), ServerRef("NC", "a")
TIMED_OUT = ServerReply(server=B, error="no response", code=503)


def test_reply_is_rendered_as_json_with_cors() -> None:
    page = render_reply(make_reply(A, {"a": {"b": 1}}))
    assert (page.status, page.content_type) == (200, "application/json")
    assert page.headers == {"Access-Control-Allow-Origin": "*"}
    assert page.body == b'{\n  "a": {\n    "b": 1\n  }\n}'


def test_error_is_plain_text() -> None:
    page = render_reply(ServerReply(server=A, error="why", code=500), callback="cb")
    assert (page.status, page.body, page.headers) == (400, b"why", {})
    assert page.content_type == "text/plain; charset=utf-8"


def test_internal_error_returns_503() -> None:
    assert render_reply(ServerReply(server=A, error="internal error", code=503)).status == 503


def test_health_is_compact_and_sets_http_status() -> None:
    reply = make_reply(A, {"status": "error", "status_code": 400, "error": "e"})
    page = render_reply(reply, page_format=PageFormat.HEALTH)
    assert (page.status, page.body) == (400, b'{"status":"error","error":"e"}')


def test_health_is_json_even_without_a_router() -> None:
    page = render_reply(TIMED_OUT, page_format=PageFormat.HEALTH)
    assert (page.status, json.loads(page.body)) == (503, {"status": "unavailable", "error": "no response"})
    assert render_reply(TIMED_OUT).content_type.startswith("text/plain")


def test_diagnostic_indent_and_empty_raft_groups() -> None:
    assert render_reply(make_reply(A, {"q": 1}), page_format=PageFormat.DIAGNOSTIC).body == b'{\n   "q": 1\n}'
    assert render_reply(make_reply(A, {}), page_format=PageFormat.DIAGNOSTIC).body == b"{}"
    page = render_reply(make_reply(A, {}), page_format=PageFormat.RAFT_GROUPS)
    assert (page.status, page.body) == (404, b"No Raft nodes registered")


def test_stacks_are_plain_text() -> None:
    reply = make_reply(A, {"profile": "c3RhY2s=", "error": ""})
    assert render_reply(reply, page_format=PageFormat.STACKS).body == b"stack"
    rejected = make_reply(A, {"profile": None, "error": "not found"})
    assert render_reply(rejected, page_format=PageFormat.STACKS).body == b"not found"


def test_callback_returns_jsonp() -> None:
    page = render_reply(make_reply(A, {}), callback="jQuery1._x[0]")
    assert (page.body, page.content_type) == (b"jQuery1._x[0]({})", "application/javascript")


@pytest.mark.parametrize("callback", ["alert(1)//", "a;b", "<script>", "a b", "1a", "x" * 200])
def test_unsafe_callback_is_ignored(callback: str) -> None:
    page = render_reply(make_reply(A, {}), callback=callback)
    assert (page.body, page.content_type) == (b"{}", "application/json")


def test_replies_are_keyed_by_server_name() -> None:
    page = render_replies([make_reply(A, {"x": 1}), TIMED_OUT, make_reply(SAME_NAME_AS_A, {"x": 2})])
    error = {"code": 503, "description": "no response"}
    assert page.status == 200
    assert json.loads(page.body) == {"a": {"x": 1}, "b": {"error": error}, "NC": {"x": 2}}


def test_error_shared_by_all_servers_is_returned() -> None:
    rejected = [ServerReply(server=server, error="bad sort", code=500) for server in (A, B)]
    assert (render_replies(rejected).status, render_replies(rejected).body) == (400, b"bad sort")
    timed_out = [ServerReply(server=server, error="silence", code=503) for server in (A, B)]
    assert set(json.loads(render_replies(timed_out).body)) == {"a", "b"}


def test_combined_health_uses_worst_status() -> None:
    page = render_replies(
        [make_reply(A, {"status": "ok", "status_code": 200}), TIMED_OUT], page_format=PageFormat.HEALTH
    )
    assert page.status == 503
    assert json.loads(page.body)["b"] == {"status": "unavailable", "error": "no response", "status_code": 503}


@pytest.mark.parametrize(
    ("path", "cleaned"),
    [("/varz", "/varz"), ("//varz", "/varz"), ("/a/../varz", "/varz"), ("/./varz/", "/varz/"), ("/..", "/"), ("", "/")],
)
def test_paths_are_normalized(path: str, cleaned: str) -> None:
    assert clean_path(path) == cleaned


@pytest.mark.parametrize(
    ("configured", "base"), [("", ""), ("/", ""), ("mon", "/mon"), ("/mon/", "/mon"), ("a//b", "/a/b")]
)
def test_base_path_is_normalized(configured: str, base: str) -> None:
    assert normalize_base_path(configured) == base


def test_index_page_has_links_and_escapes_name() -> None:
    page = render_index_page(server_name="<b>", prefix="mon/").decode()
    assert 'href="./mon/varz"' in page and "<b>" not in page and "&lt;b&gt;" in page
