"""The connection metadata that both the engine and the control plane write."""

from __future__ import annotations

import json
import time

import pytest

from natsfleet.router.connections.metadata import decode_metadata
from tests.golden.stepped_router import SteppedRouter


def stored_metadata(connect: bytes, *, config: str = "") -> bytes:
    router = SteppedRouter(config)
    router.connect().send(b"CONNECT %b\r\n" % connect)
    [view] = router.engine.connections()
    return view.metadata


def test_struct_covers_every_key_the_engine_writes() -> None:
    stored = stored_metadata(b'{"protocol":1,"name":"n","lang":"l","version":"v","headers":true}')
    assert json.loads(decode_metadata(stored).encode()) == json.loads(stored)


def test_json_keys_of_an_authenticated_client() -> None:
    stored = json.loads(
        stored_metadata(b'{"protocol":1,"user":"u","pass":"p"}', config="authorization { user: u, password: p }")
    )
    assert stored == {
        "ip": "127.0.0.1",
        "port": stored["port"],
        "start": pytest.approx(time.time_ns(), abs=60e9),
        "listener": "client",
        "type": "STANDARD",
        "account": "$G",
        "proto": 1,
        "user": "u",
        "identity": "user:u",
        "kind": "single",
        "username": "u",
        "flags": "vpe",
    }


@pytest.mark.parametrize("name", [b"\xff", b"\xed\xa0\x80", rb"\ud800"])
def test_invalid_unicode_in_client_name_is_replaced(name: bytes) -> None:
    assert set(decode_metadata(stored_metadata(b'{"name":"%b"}' % name)).name) == {"\ufffd"}
