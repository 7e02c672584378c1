"""A user with a rate limit and a connection limit at a site."""

from __future__ import annotations

import asyncio
import re
import time

import nats

from tests.kit.eventually import eventually
from tests.kit.rate_limits import shortest_s
from tests.kit.tenants import TOO_MANY_CONNECTIONS
from tests.topology.sites import WAIT_S

RATE, MESSAGES = 100, 40
TAGS = [f"natsfleet:max-msgs-per-sec:{RATE}", "natsfleet:max-connections:1"]


def with_limited_users(config):
    """Add a limited user beside each of a server's application users."""
    limited = rf"{{user: limited_\1, password: \1, limits {{max_msgs_per_sec: {RATE}, max_connections: 1}}}}"
    return re.sub(r"\{user: (app|guest), password: \1\}", rf"\g<0>, {limited}", config)


async def rate_limited_publisher(session):
    site, payloads = session.site, [b"%d" % number for number in range(MESSAGES)]
    login = site.limited_login or site.login | {"user": f"limited_{site.login['user']}"}
    url = f"nats://{site.server.host}:{site.server.client_port}"

    async def connect():
        return await nats.connect(url, inbox_prefix="inbox", connect_timeout=WAIT_S, allow_reconnect=False, **login)

    await session.stream()
    publisher = await eventually(lambda: try_to(connect), within_s=WAIT_S)
    try:
        started = time.monotonic()
        await asyncio.gather(*(publisher.request(session.subject, payload, WAIT_S) for payload in payloads))
        assert time.monotonic() - started >= shortest_s(MESSAGES, per_s=RATE)
        assert await session.stored(session.name, MESSAGES) == payloads
        assert await try_to(connect) is None
    finally:
        await publisher.close()


async def try_to(connect):
    """Return None if the user has a connection already. That of the previous site may not have been released yet."""
    try:
        return await connect()
    except nats.errors.Error as error:
        assert TOO_MANY_CONNECTIONS in str(error)
        return None
