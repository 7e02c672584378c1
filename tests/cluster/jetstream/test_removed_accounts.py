"""An account that a reload removes leaves no subscription behind, and finds its streams again when it returns."""

import signal

from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.monitoring import get
from tests.kit.servers import ServerKind, running_server


async def test_removed_account_leaves_no_subscriptions_and_can_return(tmp_path):
    def configure(*names):
        accounts = "\n".join(
            f"{name} {{ jetstream: enabled, users: [{{user: {name}, password: {name}}}] }}" for name in names
        )
        return f'jetstream {{ store_dir: "{tmp_path}" }}\nsystem_account: SYS\naccounts {{ SYS {{}}\n{accounts} }}\n'

    async def reload(*names):
        before = server.log_text().count("Reloaded server configuration")
        server.write_config(configure(*names))
        server.signal(signal.SIGHUP)
        await eventually(lambda: server.log_text().count("Reloaded server configuration") > before, what="the reload")

    async def use(name):
        async with jetstream_client(server, name) as js:
            await js.create_stream_when_ready("S", allow_direct=True)
            await js.create_consumer("S", "C")
            await js.publish("S.a")

    async def count_subscriptions():
        return (await get(server, "/varz")).json()["subscriptions"]

    async with running_server(ServerKind.NATSFLEET, config=configure("kept"), monitoring=True) as server:
        await use("kept")
        before = await count_subscriptions()
        await reload("kept", "idle", "busy")
        await use("busy")
        await reload("kept")

        async def has_no_more_than_before():
            return await count_subscriptions() <= before

        await eventually(has_no_more_than_before, what="the end of the accounts' subscriptions")

        await reload("kept", "busy")
        async with jetstream_client(server, "busy") as js:
            await js.wait_for_stream_interest("S.a")
            assert (await js.publish("S.a"))["seq"] == 2
            assert (await js.api("CONSUMER.INFO.S.C"))["num_pending"] == 2
            assert "data" in (await js.request("$SYS.REQ.ACCOUNT.PING.CONNZ")).json()
