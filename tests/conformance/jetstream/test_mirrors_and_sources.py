"""Mirrors and sources, on natsfleet and nats-server."""

from __future__ import annotations

import base64
import json
from typing import Any

from natsfleet.shared.wire.base62 import short_hash
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, header_block


async def wait_for_seq(js: JetStreamClient, stream: str, last_seq: int, *, within_s: float = 15.0) -> dict[str, Any]:
    """Wait until the stream reaches `last_seq` and return its state."""

    async def state() -> dict[str, Any]:
        seen = await js.state(stream)
        return seen if seen["last_seq"] >= last_seq else {}

    return await eventually(state, within_s=within_s, what=f"message {last_seq} of {stream}")


async def get_headers(js: JetStreamClient, stream: str, seq: int) -> list[str]:
    """Return the header lines of a stored message."""
    message = (await js.api(f"STREAM.MSG.GET.{stream}", seq=seq))["message"]
    return base64.b64decode(message["hdrs"]).decode().split("\r\n")[1:-2]


async def test_mirror_preserves_messages_and_sequences(js: JetStreamClient) -> None:
    await js.create_stream("ORIGIN")
    for number in range(1, 6):
        await js.publish(f"ORIGIN.{number}", str(number).encode(), "A: b")
    await js.api("STREAM.MSG.DELETE.ORIGIN", seq=2)
    response = await js.api("STREAM.CREATE.MIRROR", name="MIRROR", mirror={"name": "ORIGIN"})
    assert response["mirror"] == {"name": "ORIGIN", "lag": 0, "active": -1}
    state = await wait_for_seq(js, "MIRROR", 5)
    assert (state["messages"], state["first_seq"], state["num_deleted"]) == (4, 1, 1)
    at_origin = await js.api("STREAM.MSG.GET.ORIGIN", seq=4)
    assert (await js.api("STREAM.MSG.GET.MIRROR", seq=4))["message"] == at_origin["message"]
    # Later messages are mirrored too.
    await js.publish("ORIGIN.6", b"6")
    assert (await wait_for_seq(js, "MIRROR", 6))["messages"] == 5
    info = (await js.api("STREAM.INFO.MIRROR"))["mirror"]
    assert (info["lag"], info["active"] >= 0) == (0, True)
    # The mirror's internal consumer is not listed.
    assert (await js.api("CONSUMER.NAMES.ORIGIN"))["total"] == 0


async def test_multiple_sources(js: JetStreamClient) -> None:
    created = {}
    for name in ("NORTH", "SOUTH"):
        created[name] = (await js.create_stream(name))["created"]
        await js.publish(f"{name}.a", name.encode())
        await js.publish(f"{name}.b", b"not wanted")
    sources = [
        {"name": "NORTH", "filter_subject": "NORTH.a"},
        {"name": "SOUTH", "subject_transforms": [{"src": "SOUTH.a", "dest": "from.south"}]},
    ]
    await js.api("STREAM.CREATE.WORLD", name="WORLD", subjects=["WORLD.>"], sources=sources)
    await js.publish("WORLD.own")
    assert (await wait_for_seq(js, "WORLD", 3))["messages"] == 3
    by_subject = {}
    for seq in (1, 2, 3):
        message = (await js.api("STREAM.MSG.GET.WORLD", seq=seq))["message"]
        by_subject[message["subject"]] = message
    assert sorted(by_subject) == ["NORTH.a", "WORLD.own", "from.south"]
    # The header holds the origin stream, sequence, filter, destination, subject and stream identity.
    identity = short_hash(created["SOUTH"])
    [header] = await get_headers(js, "WORLD", by_subject["from.south"]["seq"])
    assert header == f"Nats-Stream-Source: SOUTH 1 SOUTH.a from.south SOUTH.a {identity}"
    header_lines = {source["name"]: source for source in (await js.api("STREAM.INFO.WORLD"))["sources"]}
    assert (header_lines["NORTH"]["lag"], header_lines["NORTH"]["filter_subject"]) == (0, "NORTH.a")


async def test_sourcing_consumer_checks_stream_identity(js: JetStreamClient) -> None:
    await js.create_stream("LIVES")
    config = {"name": "C", "direct": True, "sourcing": True, "deliver_subject": "to.copy"}
    body = json.dumps({"stream_name": "LIVES", "config": config}).encode()
    subject = "$JS.API.CONSUMER.CREATE.LIVES.C"
    response = await js.request(subject, body)
    identity = response.header.removeprefix(b"NATS/1.0\r\n").strip().decode()
    assert identity.startswith("Nats-Stream-Identity: ")
    # Each request creates a new consumer.
    again = await js.request(subject, body, headers=header_block(identity))
    assert again.json()["name"] != response.json()["name"]
    rejected = await js.request(subject, body, headers=header_block("Nats-Stream-Identity: another"))
    assert rejected.json()["error"]["err_code"] == 10225


async def test_recreated_source_restarts_from_beginning(js: JetStreamClient) -> None:
    sources = [{"name": "ANEW"}]
    await js.create_stream("ANEW")
    for _ in range(3):
        await js.publish("ANEW.a")
    await js.api("STREAM.CREATE.GATHERER", name="GATHERER", sources=sources)
    await wait_for_seq(js, "GATHERER", 3)
    await js.api("STREAM.DELETE.ANEW")
    await js.create_stream("ANEW")
    await js.publish("ANEW.b")
    await js.api("STREAM.UPDATE.GATHERER", name="GATHERER", sources=sources, description="looks again")
    # nats-server checks the source only after ten seconds without traffic.
    await wait_for_seq(js, "GATHERER", 4, within_s=60.0)


async def test_mirror_preserves_source_header(js: JetStreamClient) -> None:
    await js.create_stream("FIRST")
    await js.api("STREAM.CREATE.SECOND", name="SECOND", sources=[{"name": "FIRST"}])
    await js.api("STREAM.CREATE.THIRD", name="THIRD", mirror={"name": "SECOND"})
    await js.publish("FIRST.a", b"x", "Nats-Expected-Stream: FIRST", "A: b")
    await wait_for_seq(js, "THIRD", 1)
    header_lines = await get_headers(js, "THIRD", 1)
    assert header_lines == await get_headers(js, "SECOND", 1)
    assert header_lines[0] == "A: b" and header_lines[1].startswith("Nats-Stream-Source: FIRST 1 > > FIRST.a ")


async def test_idle_mirror_is_active(js: JetStreamClient) -> None:
    """Heartbeats count as activity, which the NATS CLI displays as "last seen"."""
    await js.create_stream("STILL")
    await js.api("STREAM.CREATE.WATCHER", name="WATCHER", mirror={"name": "STILL"})

    async def is_active() -> bool:
        return bool((await js.api("STREAM.INFO.WATCHER"))["mirror"]["active"] >= 0)

    await eventually(is_active, what="a heartbeat from the origin")


async def test_late_and_recreated_origins_are_picked_up(js: JetStreamClient) -> None:
    """A recreated stream is sourced from its first message."""
    await js.api("STREAM.CREATE.EARLY", name="EARLY", mirror={"name": "TARDY"})
    await js.create_stream("REBORN")
    await js.publish("REBORN.a")
    await js.api("STREAM.CREATE.FAITHFUL", name="FAITHFUL", sources=[{"name": "REBORN"}])
    await wait_for_seq(js, "FAITHFUL", 1)
    await js.api("STREAM.DELETE.REBORN")
    for name in ("TARDY", "REBORN"):
        await js.create_stream(name)
        await js.publish(f"{name}.a")

    async def is_caught_up() -> bool:
        return (await js.state("EARLY"))["messages"] == 1 and (await js.state("FAITHFUL"))["messages"] == 2

    await eventually(is_caught_up, within_s=60, what="messages of both origins")
    assert "error" not in (await js.api("STREAM.INFO.EARLY"))["mirror"]


async def test_missing_origin_is_reported(js: JetStreamClient) -> None:
    await js.api("STREAM.CREATE.LONELY", name="LONELY", mirror={"name": "NOWHERE"})

    async def has_error() -> bool:
        info = (await js.api("STREAM.INFO.LONELY"))["mirror"]
        return bool(info.get("error", {}).get("err_code") == 10059)

    await eventually(has_error, what="the error of the mirror")


async def test_mirror_promotion(js: JetStreamClient) -> None:
    await js.create_stream("PAST")
    await js.publish("PAST.a")
    await js.api("STREAM.CREATE.FUTURE", name="FUTURE", mirror={"name": "PAST"})
    await wait_for_seq(js, "FUTURE", 1)
    await js.api("STREAM.UPDATE.FUTURE", name="FUTURE", subjects=["FUTURE.>"])
    assert (await js.publish("FUTURE.a"))["seq"] == 2
