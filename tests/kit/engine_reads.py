"""Compares the engine's answers to API reads with those of the control plane."""

from __future__ import annotations

import re

import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, header_block
from tests.kit.paused_thread import paused_thread
from tests.kit.servers import Server

_CHANGING = re.compile(rb'"(ts|active|pause_remaining)":("[^"]*"|\d+)')


def without_times(response: bytes) -> bytes:
    """Remove the values that differ between two responses about the same state."""
    return _CHANGING.sub(rb'"\1":0', response)


async def ask_control_plane(js: JetStreamClient, call: str, body: bytes = b"") -> bytes:
    """Make a request with a header that the engine does not know."""
    return (await js.request(f"$JS.API.{call}", body, headers=header_block("Other: 1"))).payload


async def ask_engine(js: JetStreamClient, server: Server, call: str, body: bytes = b"") -> bytes:
    """Make a request while the control plane of `server` is suspended."""

    async def ask() -> bytes:
        # The thread may be suspended inside a lock of the engine.
        with paused_thread(server.role_pid("nf-jetstream")), trio.move_on_after(1):
            return (await js.request(f"$JS.API.{call}", body)).payload
        return b""

    return await eventually(ask, within_s=20, what=f"the engine to answer {call}")


async def expect_same_answers(js: JetStreamClient, server: Server, call: str, body: bytes = b"") -> bytes:
    """Assert that the next response, the control plane's and the engine's are the same. Return it."""
    first = without_times((await js.request(f"$JS.API.{call}", body)).payload)
    assert without_times(await ask_control_plane(js, call, body)) == first
    assert without_times(await ask_engine(js, server, call, body)) == first
    return first
