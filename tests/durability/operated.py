"""A cluster with monitoring enabled, and the actions of its operator."""

import shutil

import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream import header_block, jetstream_client
from tests.kit.monitoring import get
from tests.kit.servers import ServerKind

ACCOUNTS = """
accounts { APP { jetstream: enabled, users: [{user: app, password: app}] }, SYS { users: [{user: sys, password: sys}] } }
system_account: SYS
no_auth_user: app
"""
RECOVERY_S = 60


class OperatedCluster:
    """Nodes `n1`, `n2` and so on. `options` maps a node name to extra server arguments."""

    def __init__(self, fleet, count=3, *, options=None):
        self.fleet = fleet
        self.names = [f"n{number}" for number in range(1, count + 1)]
        self.routes = fleet.addresses(*self.names)
        self._options = options or {}

    def start(self, *names, clustered=True, jetstream="", more=""):
        routes = ", ".join(f'"nats://{address}"' for address in self.routes.values())
        for name in names or self.names:
            config = ACCOUNTS + self.fleet.jetstream(name, jetstream) + more + "\n"
            if clustered and len(self.names) > 1:
                config += f'cluster {{ name: C, listen: "{self.routes[name]}", routes: [{routes}] }}'
            self.fleet.start(name, config, monitoring=True, **self._options.get(name, {}))
        return self

    def store(self, name):
        return self.fleet.folder / name

    def stop(self, *names):
        for name in names:
            self.fleet[name].stop()
            del self.fleet.servers[name]

    def wipe(self, *names):
        for name in names:
            self.fleet.kill(name)
            for folder in self.store(name).iterdir():
                shutil.rmtree(folder)

    def client(self, name="n1", user="app"):
        return jetstream_client(self.fleet[name], user)

    async def wait_healthy(self):
        """Wait until `/healthz` is ok on every running node."""
        errors = {}

        async def is_healthy():
            for name in self.fleet.servers:
                errors[name] = (await get(self.fleet[name], "/healthz")).json().get("error")
            return not any(errors.values())

        try:
            await eventually(is_healthy, within_s=RECOVERY_S)
        except AssertionError as error:
            raise AssertionError(f"not healthy: {errors}") from error

    async def wait_for_log(self, name, text):
        await eventually(lambda: text in self.fleet[name].log_text(), within_s=RECOVERY_S, what=f"{name} to log {text}")

    async def seed(self, stream="ORDERS", *, at="n1", **config):
        """Create a stream with 20 messages and wait until every replica has them."""
        await self.wait_healthy()
        async with self.client(at) as js:
            await js.create_stream_when_ready(stream, **config)
            if self.fleet.kind is ServerKind.NATS_SERVER:
                await js.wait_for_stream_interest(f"{stream}.new")
            for number in range(1, 21):
                assert (await js.publish(f"{stream}.new", b"order %d" % number))["seq"] == number

            async def is_replicated():
                replicas = (await js.api(f"STREAM.INFO.{stream}")).get("cluster", {}).get("replicas", [])
                return all(replica["current"] and not replica.get("lag") for replica in replicas)

            await eventually(is_replicated, within_s=RECOVERY_S)

    async def check_serving(self, stream="ORDERS", *, at="n1", count=20, deleted=0):
        """Wait until a stream has `count` messages, then publish one more."""
        async with self.client(at) as js:
            await js.wait_for_messages(stream, count, within_s=RECOVERY_S)
            ack = await eventually(
                lambda: try_publish(js, f"{stream}.new", f"after {count + deleted}"), within_s=RECOVERY_S
            )
            assert ack["seq"] == count + deleted + 1


async def try_request(js, subject, body=b"", *fields):
    """Return the reply, or None after a one-second timeout."""
    with trio.move_on_after(1):
        return await js.request(subject, body, headers=header_block(*fields) if fields else b"")
    return None


async def try_publish(js, subject, text):
    """Publish with a message ID and return the PubAck, or None on failure."""
    reply = await try_request(js, subject, text.encode(), f"Nats-Msg-Id: {text}")
    return reply.json() if reply and reply.payload and "error" not in reply.json() else None
