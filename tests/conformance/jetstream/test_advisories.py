"""JetStream advisories."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.conformance.jetstream.test_snapshots import is_valid_byte_count, take_snapshot
from tests.conftest import Dial, StartServer
from tests.kit.jetstream import JETSTREAM, JetStreamClient
from tests.kit.raw_client import RawClient
from tests.kit.servers import ServerKind

TYPE = "io.nats.jetstream.advisory.v1"


@pytest.fixture
async def subscriber(shared_server: StartServer, login: Dial) -> RawClient:
    """A client for receiving advisories."""
    client: RawClient = await login(shared_server(JETSTREAM), headers=True)
    return client


async def test_stream_and_consumer_lifecycle_advisories(js: JetStreamClient, subscriber: RawClient) -> None:
    for sid, event in enumerate(
        ("STREAM.CREATED", "STREAM.UPDATED", "STREAM.DELETED", "CONSUMER.CREATED", "CONSUMER.DELETED")
    ):
        await subscriber.subscribe(
            f"$JS.EVENT.ADVISORY.{event}.LIVES.>" if "CONSUMER" in event else f"$JS.EVENT.ADVISORY.{event}.LIVES",
            sid=str(sid),
        )
    await subscriber.ping_pong()

    async def next_advisory() -> tuple[str, dict[str, Any]]:
        message = await subscriber.expect_message()
        advisory = message.json()
        assert advisory.pop("id") and advisory.pop("timestamp")
        return message.subject.removeprefix("$JS.EVENT.ADVISORY."), advisory

    stream, consumer = {"stream": "LIVES"}, {"stream": "LIVES", "consumer": "C"}
    await js.create_stream("LIVES")
    assert await next_advisory() == (
        "STREAM.CREATED.LIVES",
        {"type": f"{TYPE}.stream_action", **stream, "action": "create"},
    )
    await js.api("STREAM.UPDATE.LIVES", name="LIVES", subjects=["LIVES.>"], description="x")
    assert await next_advisory() == (
        "STREAM.UPDATED.LIVES",
        {"type": f"{TYPE}.stream_action", **stream, "action": "modify"},
    )
    for _ in range(2):
        await js.create_consumer("LIVES", "C")  # The second call is a no-op.
    assert await next_advisory() == (
        "CONSUMER.CREATED.LIVES.C",
        {"type": f"{TYPE}.consumer_action", **consumer, "action": "create"},
    )
    await js.api("CONSUMER.DELETE.LIVES.C")
    assert await next_advisory() == (
        "CONSUMER.DELETED.LIVES.C",
        {"type": f"{TYPE}.consumer_action", **consumer, "action": "delete"},
    )
    await js.create_consumer("LIVES", "C")
    await js.api("STREAM.DELETE.LIVES")
    assert [(await next_advisory())[0] for _ in range(3)] == [
        "CONSUMER.CREATED.LIVES.C",
        "CONSUMER.DELETED.LIVES.C",
        "STREAM.DELETED.LIVES",
    ]


async def test_pause_advisory_is_sent_once_per_change(js: JetStreamClient, subscriber: RawClient) -> None:
    await subscriber.subscribe("$JS.EVENT.ADVISORY.CONSUMER.PAUSE.PAUSES.>", sid="1")
    await subscriber.ping_pong()
    await js.create_stream("PAUSES")
    never, past, future = "0001-01-01T00:00:00Z", "2020-01-01T00:00:00Z", "2099-01-01T00:00:00Z"
    await js.create_consumer("PAUSES", "OVER", pause_until=past)  # No advisory.
    await js.create_consumer("PAUSES", "C", pause_until=future)
    for until in (past, future, never, never):  # The repeated value is a no-op.
        await js.api("CONSUMER.PAUSE.PAUSES.C", pause_until=until)
    soon = (datetime.now(UTC) + timedelta(seconds=3)).isoformat().replace("+00:00", "Z")
    await js.api("CONSUMER.PAUSE.PAUSES.C", pause_until=soon)
    advisories = [(await subscriber.expect_message()).json() for _ in range(6)]
    states = [(True, future), (False, past), (True, future), (False, never), (True, soon), (False, soon)]
    assert [(advisory["paused"], advisory["pause_until"].rstrip("0Z")) for advisory in advisories] == [
        (paused, until.rstrip("0Z")) for paused, until in states
    ]
    await js.api("STREAM.DELETE.PAUSES")


async def test_api_audit_advisory(js: JetStreamClient, subscriber: RawClient) -> None:
    await subscriber.subscribe("$JS.EVENT.ADVISORY.API")
    await subscriber.ping_pong()
    response = await js.api_unchecked("STREAM.INFO.NONE", subjects_filter=">")
    while (audit := (await subscriber.expect_message()).json())["subject"] != "$JS.API.STREAM.INFO.NONE":
        pass  # Skip audits of earlier requests.
    assert (audit["type"], audit["server"]) == (f"{TYPE}.api_audit", "n1")
    assert (json.loads(audit["request"]), json.loads(audit["response"])) == ({"subjects_filter": ">"}, response)
    assert audit["client"]["acc"] == "$G"
    assert audit["client"]["id"] == js.client.info["client_id"]


async def test_snapshot_and_restore_advisories(
    js: JetStreamClient, subscriber: RawClient, server_kind: ServerKind
) -> None:
    await js.create_stream("KEPT")
    for sid, event in enumerate(("SNAPSHOT_CREATE", "SNAPSHOT_COMPLETE", "RESTORE_CREATE", "RESTORE_COMPLETE")):
        await subscriber.subscribe(f"$JS.EVENT.ADVISORY.STREAM.{event}.KEPT", sid=str(sid))
    await subscriber.ping_pong()
    snapshot = await take_snapshot(js, "KEPT")
    started, finished = (await subscriber.expect_message()).json(), (await subscriber.expect_message()).json()
    assert (started["type"], started["stream"], started["state"]["messages"]) == (f"{TYPE}.snapshot_create", "KEPT", 0)
    assert (finished["type"], finished["client"]["acc"]) == (f"{TYPE}.snapshot_complete", "$G")
    assert {"start", "end"} < set(finished) and "error" not in finished

    await js.api("STREAM.DELETE.KEPT")
    deliver_subject = (
        await js.api("STREAM.RESTORE.KEPT", config=snapshot.response["config"], state=snapshot.response["state"])
    )["deliver_subject"]
    await js.request(deliver_subject, snapshot.archive)
    assert "error" not in (await js.request(deliver_subject)).json()
    started, finished = (await subscriber.expect_message()).json(), (await subscriber.expect_message()).json()
    assert (started["type"], started["stream"]) == (f"{TYPE}.restore_create", "KEPT")
    assert finished["type"] == f"{TYPE}.restore_complete"
    assert is_valid_byte_count(finished["bytes"], len(snapshot.archive), server_kind)
