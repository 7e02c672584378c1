"""Message schedule scenarios. Each must work at every site."""

from __future__ import annotations

from tests.topology.sites import WAIT_S


async def scheduled_message(session):
    plan = f"{session.subject}-plan"
    await session.stream(subjects=[session.subject, plan], allow_msg_schedules=True, allow_rollup_hdrs=True)
    consumer = await session.pull_consumer()
    headers = {"Nats-Schedule": "@at 2001-01-01T00:00:00Z", "Nats-Schedule-Target": session.subject}
    await session.js.publish(plan, b"due", timeout=WAIT_S, headers=headers)
    (message,) = await consumer.fetch(1, WAIT_S)
    assert (message.data, message.headers) == (b"due", {"Nats-Scheduler": plan, "Nats-Schedule-Next": "purge"})
