"""Send the requests in `spec/jetstream` to both servers and compare the responses field by field."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest

from tests.kit.jetstream import JETSTREAM, JetStreamClient, Row, rows
from tests.kit.raw_client import raw_client
from tests.kit.servers import ServerKind, running_server

_VARYING = re.compile(
    r'"\d{4}-\d\d-\d\dT[\d:.]+Z"'  # timestamps, except the zero time
    r'|(?<="pause_remaining":)\d+'
    r'|(?<="name":)"[0-9A-Za-z]{8}"'  # server-generated names
)
TRANSIENT_ERROR = b"error creating store for stream"
"""nats-server occasionally returns this when a stream is created right after another was deleted."""
_API_STATS = re.compile(r'(?<="total":)(\d+),"errors":(\d+)')
_ZERO_TIME = '"0001-01-01T00:00:00Z"'
_ORIGIN_CONTACT = re.compile(r'"active":-?\d+(,"error":\{[^{}]*\})?')
"""A new mirror or source contacts its origin in the background, so the response to its creation may show the outcome."""


def normalize(text: str, retries: int) -> Any:
    """Mask values that vary between runs and subtract retries from the API counters. Field order is preserved."""
    text = _API_STATS.sub(lambda found: f'{int(found[1]) - retries},"errors":{int(found[2]) - retries}', text)
    if '"did_create":true' in text:
        text = _ORIGIN_CONTACT.sub('"active":"varies"', text)
    masked = _VARYING.sub(lambda found: found[0] if found[0] == _ZERO_TIME else '"varies"', text)
    try:
        return json.loads(masked, object_pairs_hook=list)
    except ValueError:
        return masked


async def collect_responses(kind: ServerKind, table: list[Row]) -> list[Any]:
    """Return a fresh server's responses in order, with None for requests that get no response."""
    responses: list[Any] = []
    retries = 0
    async with running_server(kind, config=JETSTREAM) as server, raw_client(server) as client:
        js = await JetStreamClient(await client.connect(headers=True, no_responders=True)).open()
        for row in table:
            if row.no_reply:
                await js.expect_no_reply(row.subject, row.body, headers=row.headers)
                responses.append(None)
                continue
            message = await js.request(row.subject, row.body, headers=row.headers)
            if TRANSIENT_ERROR in message.payload:
                retries += 1
                message = await js.request(row.subject, row.body, headers=row.headers)
            responses.append([message.header.decode(), normalize(message.payload.decode(), retries)])
    return responses


@pytest.mark.parametrize("name", ["requests"])
async def test_api_responses_match_nats_server(name: str) -> None:
    table = rows(name)
    ours, theirs = (
        await collect_responses(ServerKind.NATSFLEET, table),
        await collect_responses(ServerKind.NATS_SERVER, table),
    )
    mismatches = [
        f"{row.source_line}\n  expected {expected}\n  got      {actual}"
        for row, actual, expected in zip(table, ours, theirs, strict=True)
        if actual != expected
    ]
    if mismatches:
        pytest.fail(f"{len(mismatches)} of {len(table)} responses differ:\n" + "\n".join(mismatches))


def test_only_a_creation_may_differ_in_its_contact_with_the_origin() -> None:
    before = '{"mirror":{"name":"NONE","lag":0,"active":-1}%s}'
    after = '{"mirror":{"name":"NONE","lag":0,"active":-1,"error":{"code":404,"err_code":10059}}%s}'
    assert normalize(before % ',"did_create":true', 0) == normalize(after % ',"did_create":true', 0)
    assert normalize(before % "", 0) != normalize(after % "", 0)
