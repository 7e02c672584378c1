"""Repeated API reads, and direct gets from followers and mirrors. Each scenario must work at every site."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import nats.errors

from tests.kit.eventually import eventually
from tests.topology.sites import WAIT_S


async def last_message(session, stream):
    """Repeat a direct get until it is answered."""

    async def answer():
        with suppress(nats.errors.NoRespondersError, asyncio.TimeoutError):
            # A request is lost if its replica withdraws while it is in flight.
            return await asyncio.wait_for(session.js.get_last_msg(stream, session.subject, direct=True), 2)

    return await eventually(answer, within_s=WAIT_S)


async def direct_get_after_write(session):
    await session.stream(allow_direct=True)
    for number in range(10):
        [seq] = await session.fill([b"%d" % number])
        assert (await last_message(session, session.name)).seq == seq


async def direct_get_from_mirror(session):
    """A mirror answers under its own name."""
    copy = f"COPY{session.name}"
    await session.stream(allow_direct=True)
    await session.fill([b"1"])
    await session.stream(name=copy, subjects=[], mirror={"name": session.name}, allow_direct=True)
    await session.stored(copy, 1)
    message = await last_message(session, copy)
    assert (message.data, message.headers["Nats-Stream"]) == (b"1", copy)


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
