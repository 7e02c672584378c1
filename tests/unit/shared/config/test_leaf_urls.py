"""Parsing of leafnode remote URLs."""

from __future__ import annotations

import pytest

from natsfleet.shared.config.urls import LeafUrl, parse_leaf_url


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("h", LeafUrl(host="h", port=7422)),
        ("nats://h:1", LeafUrl(host="h", port=1)),
        ("leaf://hub", LeafUrl(host="hub", port=7422)),
        ("nats-leaf://u:p%40@[::1]:2", LeafUrl(host="::1", port=2, user="u", password="p@")),
        ("nats://token@h", LeafUrl(host="h", port=7422, user="token")),
        ("tls://h", LeafUrl(host="h", port=7422, tls=True)),
        ("ws://u@h:80/a/b/", LeafUrl(host="h", port=80, user="u", websocket=True, path="/a/b")),
        ("wss://h", LeafUrl(host="h", port=7422, tls=True, websocket=True)),
    ],
)
def test_scheme_and_port_are_optional(text: str, url: LeafUrl) -> None:
    assert parse_leaf_url(text) == url
    assert parse_leaf_url(url.address).address == url.address


def test_path_is_ignored_without_websocket() -> None:
    assert parse_leaf_url("nats://h/x") == parse_leaf_url("nats://h")


@pytest.mark.parametrize("text", ["", "http://", "nats://:1", "nats://u:secret@h:x", "http://u:secret@"])
def test_invalid_url_error_omits_password(text: str) -> None:
    with pytest.raises(ValueError, match="error parsing leafnode url") as raised:
        parse_leaf_url(text)
    assert "secret" not in str(raised.value)
