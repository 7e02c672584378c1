"""Parsing of the `Nats-Request-Info` header."""

from __future__ import annotations

import pytest

from natsfleet.jetstream_node.api.handlers.request import parse_requester_account


@pytest.mark.parametrize(
    ("fields", "account"),
    [
        ('Nats-Request-Info: {"acc":"A","rtt":1}', "A"),
        ('X: y\r\nNATS-REQUEST-INFO:{"acc":"A"}', "A"),
        ("X: y", ""),
        ("Nats-Request-Info: {", ""),
        ("Nats-Request-Info: []", ""),
        ("Nats-Request-Info: {}", ""),
        ("", ""),
    ],
)
def test_requester_account_is_parsed(fields: str, account: str) -> None:
    assert parse_requester_account(f"NATS/1.0\r\n{fields}\r\n\r\n".encode()) == account


def test_account_is_empty_without_headers() -> None:
    assert parse_requester_account(b"") == ""
