"""Finds out what the server has under the names that a restore needs, and whether the login may send its requests."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

import msgspec
import trio

from natsfleet.shared.backup.plans import name_replacement
from natsfleet.shared.client.client import Client
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError, JetStream, retry
from natsfleet.shared.net.jetstream import StreamInfo
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import STAGED_KEY
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json
from natsfleet.tools.backup.selection import MARKER_START
from natsfleet.tools.tasks import map_at_once

_INVALID_BODY: Final = b"?"
"""Every endpoint that a restore uses refuses it."""
_INVALID_NAME: Final = "*"
_CHECKED_SETTINGS: Final = ("republish", "mirror", "sources")
REQUESTS_AT_ONCE: Final = 32
INFO_PATIENCE_S: Final = 5.0
"""A stream that has lost its quorum is a reason to restore, so the survey does not wait long for it."""


class _User(msgspec.Struct, frozen=True):
    permissions: object = None


class _UserInfo(msgspec.Struct, frozen=True):
    data: _User


async def may_have_permissions(client: Client) -> bool:
    """Return False if the server says that the user is not restricted."""
    try:
        return bool(decode_json((await client.request("$SYS.REQ.USER.INFO")).payload, _UserInfo).data.permissions)
    except (CommandError, InvalidJsonError):
        return True


async def find_forbidden(js: JetStream, endpoints: Iterable[str]) -> str:
    """Return the first endpoint to which the user may not publish, or an empty string."""
    for endpoint in endpoints:
        try:
            await js.request(js.prefix + endpoint, _INVALID_BODY)
        except ApiError as error:
            if "Permissions Violation" in str(error):
                return js.prefix + endpoint
    return ""


async def find_forbidden_setting(js: JetStream, name: str, config: JsonObject) -> str:
    """Return why the user may not give a stream these settings, or an empty string.

    A router checks the request before JetStream refuses it for its name.
    """
    if not any(config.get(setting) for setting in _CHECKED_SETTINGS):
        return ""
    try:
        await js.request(f"{js.prefix}STREAM.CREATE.{name}", msgspec.json.encode({**config, "name": _INVALID_NAME}))
    except ApiError as error:
        if denial := re.search(r"permissions violation.*", str(error), re.IGNORECASE):
            return f"its settings need a permission that the login lacks: {denial[0]}"
    return ""


class Found(NamedTuple):
    """A stream that exists. If it does not answer, it has a `problem` and no `info`."""

    name: str
    info: StreamInfo | None = None
    problem: str = ""

    @property
    def marker(self) -> str | None:
        """Its marker, if it is known to be staged."""
        return self.info.metadata.get(STAGED_KEY) if self.info else None


class Existing(NamedTuple):
    """What has a stream's name: the `live` stream, and the `unfinished` ones that restores have left."""

    live: Found | None = None
    unfinished: Sequence[Found] = ()


async def survey(js: JetStream, wanted: Sequence[str], *, names: set[str]) -> dict[str, Existing]:
    """Examine the `wanted` streams and their replacements. `names` lists the account's streams."""
    limit = trio.Semaphore(REQUESTS_AT_ONCE)

    async def find(name: str) -> Found | None:
        if name not in names:
            return None
        try:
            async with limit:
                response = await retry(lambda: js.request(f"{js.prefix}STREAM.INFO.{name}", b""), for_s=INFO_PATIENCE_S)
        except ApiError as error:
            return None if error.err_code == ErrorCode.STREAM_NOT_FOUND else Found(name, problem=str(error))
        return Found(name, js.decode(response, StreamInfo))

    async def examine(name: str) -> Existing:
        own, replacement = await find(name), await find(name_replacement(name))
        if own is not None and (own.marker or "").startswith(MARKER_START):
            return Existing(None, [own, replacement] if replacement else [own])
        return Existing(own, [replacement] if replacement else [])

    return dict(zip(wanted, await map_at_once(examine, wanted), strict=True))
