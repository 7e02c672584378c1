"""Where a client connects, and how it reaches JetStream from there."""

from __future__ import annotations

import asyncio
import json
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field

import nats

from tests.kit.eventually import eventually
from tests.kit.servers import Server

WAIT_S = 30.0


@dataclass(frozen=True)
class Site:
    """A client's entry point. If `leader` is set, streams have three replicas and that node is made their leader."""

    server: Server
    login: dict[str, str] = field(default_factory=lambda: {"user": "app", "password": "app"})
    api: str = "$JS.API"
    kv: str = "$KV"
    leader: str = ""
    cluster: str = ""
    """The leader's cluster, if streams would not be placed there by default."""
    mqtt_login: dict[str, str] = field(default_factory=dict)
    """Empty if MQTT clients use `login` too."""
    limited_login: dict[str, str] = field(default_factory=dict)
    """In operator mode, a user with the limits of `rate_limit_scenarios`."""


class Session:
    """A nats-py connection at a site. `name` is unique and is used for streams and subjects."""

    def __init__(self, site, connection):
        self.site = site
        self.nc = connection
        self.js = connection.jetstream(prefix=site.api, timeout=WAIT_S)
        self.name = connection.new_inbox().rpartition(".")[2]
        self.subject = f"data.{self.name}"
        self.replicas = 3 if site.leader else 1

    async def try_api(self, call, *, within_s=2.0, **request):
        """Return the response to an API request, or an empty dict on an error or timeout."""
        with suppress(nats.errors.NoRespondersError, asyncio.TimeoutError):
            body = json.dumps(request).encode() if request else b""
            response = json.loads((await self.nc.request(f"{self.site.api}.{call}", body, within_s)).data)
            if "error" not in response:
                return response
            print(call, response["error"])
        return {}

    async def api(self, call, **request):
        """Return the response to an API request, which must succeed on the first attempt."""
        response = await self.try_api(call, within_s=WAIT_S, **request)
        assert response, f"{call} failed"
        return response

    async def until_served(self):
        """Wait until streams can be placed."""
        config = {"name": "READY", "num_replicas": self.replicas}
        await eventually(lambda: self.try_api("STREAM.CREATE.READY", **config), within_s=2 * WAIT_S)

    async def stream(self, **config):
        """Create the session's stream."""
        config = {"name": self.name, "subjects": [self.subject], "num_replicas": self.replicas, **config}
        config |= {"placement": {"cluster": self.site.cluster}} if self.site.cluster else {}
        await self.api(f"STREAM.CREATE.{config['name']}", **config)
        await self.settle(config["name"], *config["subjects"])

    async def settle(self, stream, *subjects):
        """Move the stream's leader, then wait until its interest has propagated to the site."""

        async def has_expected_leader():
            info = await self.try_api(f"STREAM.INFO.{stream}")
            leader, placement = info.get("cluster", {}).get("leader"), {"cluster": self.site.cluster}
            if leader and self.site.cluster and info["config"].get("placement") != placement:
                await self.try_api(f"STREAM.UPDATE.{stream}", **info["config"] | {"placement": placement})
            elif leader and leader != self.site.leader:
                await self.try_api(f"STREAM.LEADER.STEPDOWN.{stream}", placement={"preferred": self.site.leader})
            return leader == self.site.leader

        async def has_interest(subject):
            with suppress(nats.errors.NoRespondersError, asyncio.TimeoutError):
                return await self.nc.request(subject, b"", 1, headers={"Nats-Expected-Stream": "another"})

        if self.site.leader:
            await eventually(has_expected_leader, within_s=WAIT_S)
        for subject in subjects:
            await eventually(lambda subject=subject: has_interest(subject), within_s=WAIT_S)

    async def pull_consumer(self):
        """Subscribe to consumer C, creating it if needed, and wait until its interest has propagated to the site.

        Across a gateway, the interest and the create response use different connections. The probe is a malformed pull.
        """

        async def has_interest():
            with suppress(nats.errors.NoRespondersError, asyncio.TimeoutError):
                return await self.nc.request(f"{self.site.api}.CONSUMER.MSG.NEXT.{self.name}.C", b"{", 1)

        consumer = await self.js.pull_subscribe(self.subject, "C", stream=self.name)
        await eventually(has_interest, within_s=WAIT_S)
        return consumer

    async def fill(self, payloads):
        """Publish to the session's stream and return the acknowledged sequences."""
        return [(await self.js.publish(self.subject, payload)).seq for payload in payloads]

    async def stored(self, stream, count):
        """Wait until a stream has `count` messages and return their payloads."""

        async def is_complete():
            return (await self.try_api(f"STREAM.INFO.{stream}")).get("state", {}).get("messages") == count

        await eventually(is_complete, within_s=WAIT_S)
        return [(await self.js.get_msg(stream, seq)).data for seq in range(1, count + 1)]


@asynccontextmanager
async def session_at(site):
    """Open a session and wait until JetStream is ready."""
    url = f"nats://{site.server.host}:{site.server.client_port}"
    connection = await nats.connect(
        url, inbox_prefix="inbox", connect_timeout=WAIT_S, allow_reconnect=False, **site.login
    )
    try:
        session = Session(site, connection)
        await session.until_served()
        yield session
    finally:
        await connection.close()


def run_at(site, scenario):
    """Run a scenario in a new session."""

    async def run():
        async with session_at(site) as session:
            await asyncio.wait_for(scenario(session), 4 * WAIT_S)

    asyncio.run(run())
