"""Scenarios for mirrors and sources. Each must work at every site."""

from __future__ import annotations

from tests.kit.eventually import eventually
from tests.topology.sites import WAIT_S

PAYLOADS = [b"%d" % number for number in range(30)]


async def source_from_existing_consumer(session):
    await session.stream(retention="workqueue")
    await session.fill(PAYLOADS)
    consumer = {"name": "C", "deliver_subject": f"feed.{session.name}"}
    config = {"durable_name": "C", "ack_policy": "flow_control", "max_ack_pending": 10, **consumer}
    await session.api(f"CONSUMER.CREATE.{session.name}.C", stream_name=session.name, config=config)
    await session.stream(
        name=f"COPY{session.name}", subjects=[], sources=[{"name": session.name, "consumer": consumer}]
    )
    assert await session.stored(f"COPY{session.name}", len(PAYLOADS)) == PAYLOADS

    async def is_drained():
        return (await session.js.stream_info(session.name)).state.messages == 0

    await eventually(is_drained, within_s=WAIT_S)
