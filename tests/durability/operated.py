"""A monitored cluster and what an operator does to it."""

import shutil

import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream import asker_at, header_block
from tests.kit.monitoring import get
from tests.topology.layouts import addresses

ACCOUNTS = """
accounts { APP { jetstream: enabled, users: [{user: app, password: app}] }, SYS { users: [{user: sys, password: sys}] } }
system_account: SYS
no_auth_user: app
"""
RECOVERY_S = 60


class Operated:
    """Nodes `n1`, `n2` and so on. `options` maps a node to further arguments of its server."""

    def __init__(self, fleet, count=3, *, options=None):
        self.fleet = fleet
        self.names = [f"n{number}" for number in range(1, count + 1)]
        self.routes = addresses(*self.names)
        self._options = options or {}

    def start(self, *names, clustered=True, jetstream=""):
        routes = ", ".join(f'"nats://{address}"' for address in self.routes.values())
        for name in names or self.names:
            config = ACCOUNTS + self.fleet.jetstream(name, jetstream)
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

    def asker(self, name="n1", user="app"):
        return asker_at(self.fleet[name], user)

    async def healthy(self):
        """Waits until `/healthz` is ok on every running node."""
        errors = {}

        async def is_healthy():
            for name in self.fleet.servers:
                errors[name] = (await get(self.fleet[name], "/healthz")).json().get("error")
            return not any(errors.values())

        try:
            await eventually(is_healthy, within_s=RECOVERY_S)
        except AssertionError as error:
            raise AssertionError(f"not healthy: {errors}") from error

    async def logs(self, name, text):
        await eventually(lambda: text in self.fleet[name].log_text(), within_s=RECOVERY_S, what=f"{name} to log {text}")

    async def seed(self, stream="ORDERS", *, at="n1", **config):
        """Creates a stream with 20 messages, and waits until each replica has them."""
        await self.healthy()
        async with self.asker(at) as js:
            await js.until_created(stream, **config)
            for number in range(1, 21):
                assert (await js.publish(f"{stream}.new", b"order %d" % number))["seq"] == number

            async def is_replicated():
                replicas = (await js.api(f"STREAM.INFO.{stream}")).get("cluster", {}).get("replicas", [])
                return all(replica["current"] and not replica.get("lag") for replica in replicas)

            await eventually(is_replicated, within_s=RECOVERY_S)

    async def serves(self, stream="ORDERS", *, at="n1", count=20):
        """Waits until a stream has `count` messages, and stores one more."""
        async with self.asker(at) as js:
            await js.until_stored(stream, count, within_s=RECOVERY_S)
            ack = await eventually(lambda: try_publish(js, f"{stream}.new", f"after {count}"), within_s=RECOVERY_S)
            assert ack["seq"] == count + 1


async def try_request(js, subject, body=b"", *fields):
    """The reply, or None after a second without one."""
    with trio.move_on_after(1):
        return await js.ask(subject, body, headers=header_block(*fields) if fields else b"")
    return None


async def try_publish(js, subject, text):
    """The PubAck of an idempotent publish, or None."""
    reply = await try_request(js, subject, text.encode(), f"Nats-Msg-Id: {text}")
    return reply.json() if reply and reply.payload and "error" not in reply.json() else None
