"""Every answer about streams is nats-server's, member by member: the tables in `spec/jetstream` on both, one by one."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest

from tests.kit.jetstream import JETSTREAM, Asker, Row, rows
from tests.kit.rawclient import raw_client
from tests.kit.servers import ServerKind, running_server

_VARYING = re.compile(
    r'"\d{4}-\d\d-\d\dT[\d:.]+Z"'  # times, but for that of no time at all
    r'|(?<="pause_remaining":)\d+'
    r'|(?<="name":)"[0-9A-Za-z]{8}"'  # names that servers make
)
STUMBLE = b"error creating store for stream"
"""The real server says so now and then when a stream comes right after another one was deleted."""
_COUNTED = re.compile(r'(?<="total":)(\d+),"errors":(\d+)')
_NO_TIME = '"0001-01-01T00:00:00Z"'


def without_accidents(text: str, stumbles: int) -> Any:
    """An answer without what differs at each start, nor the requests that had to be repeated; members keep their order."""
    text = _COUNTED.sub(lambda found: f'{int(found[1]) - stumbles},"errors":{int(found[2]) - stumbles}', text)
    varied = _VARYING.sub(lambda found: found[0] if found[0] == _NO_TIME else '"varies"', text)
    try:
        return json.loads(varied, object_pairs_hook=list)
    except ValueError:
        return varied


async def answers(kind: ServerKind, table: list[Row]) -> list[Any]:
    """What a fresh server answers, in order; None where it is silent."""
    found: list[Any] = []
    stumbles = 0
    async with running_server(kind, config=JETSTREAM) as server, raw_client(server) as client:
        asker = await Asker(await client.connect(headers=True, no_responders=True)).open()
        for row in table:
            if row.silent:
                await asker.ask_in_vain(row.subject, row.body, headers=row.headers)
                found.append(None)
                continue
            message = await asker.ask(row.subject, row.body, headers=row.headers)
            if STUMBLE in message.payload:
                stumbles += 1
                message = await asker.ask(row.subject, row.body, headers=row.headers)
            found.append([message.header.decode(), without_accidents(message.payload.decode(), stumbles)])
    return found


@pytest.mark.parametrize("name", ["requests"])
async def test_answers_are_those_of_the_real_server(name: str) -> None:
    table = rows(name)
    ours, theirs = await answers(ServerKind.OURS, table), await answers(ServerKind.REAL, table)
    wrong = [
        f"{row.written}\n  wanted {wanted}\n  got    {got}"
        for row, got, wanted in zip(table, ours, theirs, strict=True)
        if got != wanted
    ]
    if wrong:
        pytest.fail(f"{len(wrong)} of {len(table)} answers differ:\n" + "\n".join(wrong))
