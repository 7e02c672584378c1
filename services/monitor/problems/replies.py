"""Asks servers for a caller with a deadline. A request that is late goes on, and a later caller gets its reply."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from typing import Final, NamedTuple, TypeVar, cast

import msgspec

from natsfleet.monitor.system.client import ServerQueryClient, ServerRef, ServerReply
from natsfleet.monitor.system.reports import fetch_or_error

T = TypeVar("T")

USABLE_S: Final = 15.0
SILENT_PATIENCE_S: Final = 0.2
"""A server that did not answer the previous request is waited for only this long."""


class _Key(NamedTuple):
    server: ServerRef
    request_name: str
    options: bytes


class _Outcome(NamedTuple):
    reply: object
    at_s: float


class SharedRequests:
    """Has at most one request of a kind under way to each server, and remembers the last outcome."""

    def __init__(self, servers: ServerQueryClient) -> None:
        self._servers = servers
        self._running: dict[_Key, asyncio.Task[object]] = {}
        self._outcomes: dict[_Key, _Outcome] = {}

    def forget_old(self) -> None:
        oldest_s = time.monotonic() - USABLE_S
        self._outcomes = {key: outcome for key, outcome in self._outcomes.items() if outcome.at_s > oldest_s}

    async def ask(
        self, server: ServerRef, request_name: str, options: Mapping[str, object], kind: type[T], *, until_s: float
    ) -> T | ServerReply:
        """Return the response, or a reply with an error. At the monotonic time `until_s`, return the previous outcome,
        or raise TimeoutError if there is none."""
        key = _Key(server, request_name, msgspec.json.encode(options))
        if (task := self._running.get(key)) is None:
            task = self._running[key] = asyncio.create_task(self._fetch(key, options, kind))
        previous, wait_s = self._outcomes.get(key), max(until_s - time.monotonic(), 0)
        has_failed = previous is not None and isinstance(previous.reply, ServerReply)
        await asyncio.wait([task], timeout=min(wait_s, SILENT_PATIENCE_S) if has_failed else wait_s)
        if task.done():
            reply = task.result()
        elif previous is not None:
            reply = previous.reply
        else:
            raise TimeoutError
        return cast("T | ServerReply", reply)

    async def _fetch(self, key: _Key, options: Mapping[str, object], kind: type[T]) -> object:
        try:
            reply = await fetch_or_error(self._servers, key.server, key.request_name, options, kind)
            self._outcomes[key] = _Outcome(reply, time.monotonic())
            return reply
        finally:
            del self._running[key]
