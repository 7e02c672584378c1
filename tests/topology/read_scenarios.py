"""Repeated API reads, and direct gets from followers and mirrors. Each scenario must work at every site."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import nats.errors

from tests.kit.eventually import eventually
from tests.topology.sites import WAIT_S


async def last_message(session, *, stale):
    """Repeat a direct get until the answer's `Natsfleet-Stale` header equals `stale`."""

    async def matching_answer():
        with suppress(nats.errors.NoRespondersError, asyncio.TimeoutError):
            # A request is lost if its replica withdraws while it is in flight.
            message = await asyncio.wait_for(session.js.get_last_msg(session.name, session.subject, direct=True), 2)
            return message if message.headers.get("Natsfleet-Stale") == stale else None

    return await eventually(matching_answer, within_s=WAIT_S)


async def direct_get_after_write(session):
    await session.stream(allow_direct=True)
    for number in range(10):
        [seq] = await session.fill([b"%d" % number])
        assert (await last_message(session, stale=None)).seq == seq


async def direct_get_from_mirror(session):
    await session.stream(allow_direct=True)
    await session.fill([b"1"])
    await session.stream(name=f"COPY{session.name}", subjects=[], mirror={"name": session.name})
    await session.stored(f"COPY{session.name}", 1)
    await session.api(
        f"STREAM.UPDATE.{session.name}", name=session.name, subjects=[session.subject], num_replicas=session.replicas
    )
    assert (await last_message(session, stale="mirror")).data == b"1"


async def api_reads_after_write(session):
    """The engine answers all but the first info and message get."""
    await session.stream()
    await session.api(f"CONSUMER.CREATE.{session.name}.C", stream_name=session.name, config={"durable_name": "C"})
    for _ in range(3):
        [seq] = await session.fill([b"x"])
        state = (await session.api(f"STREAM.INFO.{session.name}"))["state"]
        assert state["last_seq"] == seq
        assert (await session.api(f"STREAM.MSG.GET.{session.name}", seq=seq))["message"]["seq"] == seq
        assert (await session.api(f"CONSUMER.INFO.{session.name}.C"))["num_pending"] == seq
        assert (await session.api("STREAM.NAMES", subject=session.subject))["streams"] == [session.name]
        [listed] = (await session.api("STREAM.LIST", subject=session.subject))["streams"]
        assert listed["state"] == state
        assert (await session.api("INFO"))["storage"] >= state["bytes"]
