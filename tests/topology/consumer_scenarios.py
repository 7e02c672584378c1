"""Consumer scenarios. Each must work at every site."""

from __future__ import annotations

from tests.kit.eventually import eventually
from tests.topology.sites import WAIT_S


async def delayed_nak(session):
    await session.stream()
    await session.fill([b"later", b"now"])
    consumer = await session.pull_consumer()
    [later] = await consumer.fetch(1, WAIT_S)
    await session.nc.request(later.reply, b"-NAK 1h", WAIT_S)
    [now] = await consumer.fetch(1, WAIT_S)
    assert now.data == b"now"
    await now.ack_sync(WAIT_S)

    async def is_one_pending():
        return (await consumer.consumer_info()).num_ack_pending == 1

    await eventually(is_one_pending, within_s=WAIT_S)
