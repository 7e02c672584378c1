"""The `nats` CLI, nats-py and paho log in with the API server's tokens, as docs/howto/identity-provider.md describes."""

import asyncio
import json
import os

import nats
import pytest
import trio

from tests.kit.identity_howto import read_block, run_commands
from tests.kit.mqtt import mqtt_config
from tests.kit.servers import ServerKind, running_server
from tests.operations.kubernetes.api_server import ApiServer
from tests.operations.kubernetes.chart import find_program


@pytest.fixture
def api(tmp_path):
    with ApiServer(tmp_path) as api:
        api.start()
        yield api


async def publish_with_nats_py(server, token):
    client = await nats.connect(f"nats://127.0.0.1:{server.client_port}", token=token, connect_timeout=30)
    await client.publish("orders.till.python", b"hello")
    await client.flush()
    await client.close()


async def test_service_account_logs_in(api, tmp_path, login, dial, mqtt5):
    discovery = json.loads(api.kubectl("get", "--raw", "/.well-known/openid-configuration"))
    assert discovery["issuer"] == api.url and discovery["jwks_uri"].startswith(f"{api.url}/")
    # The files that Kubernetes mounts into the server's pod.
    (mounted := tmp_path / "mounted").mkdir()
    api.kubectl("create", "serviceaccount", "nats", "--namespace=default")
    (mounted / "token").write_text(api.kubectl("create", "token", "nats", "--namespace=default"))
    (mounted / "ca.crt").write_bytes(api.ca_file.read_bytes())
    config = (
        read_block("Kubernetes", "text")
        .replace("https://kubernetes.default.svc.cluster.local", api.url)
        .replace("/var/run/secrets/kubernetes.io/serviceaccount", str(mounted))
        .replace("SHOP {}", "SHOP { jetstream: enabled, users: [{ user: office, password: office }] }")
    )
    assert api.url in config
    async with running_server(ServerKind.NATSFLEET, config=config + mqtt_config()) as server:
        office = await login(server, user="office", **{"pass": "office"})
        await office.subscribe("orders.>")
        path = f"{find_program('kubectl').parent}:{os.environ['PATH']}"
        output = await run_commands(read_block("Kubernetes", "sh"), server, PATH=path, **api.environment)
        assert "User: system:serviceaccount:shop:till" in output and 'publish allow: "orders.till.>"' in output
        assert (await office.expect_message()).subject == "orders.till.new"

        token = (server.folder / "till.jwt").read_text().strip()
        await trio.to_thread.run_sync(asyncio.run, publish_with_nats_py(server, token))
        assert (await office.expect_message()).subject == "orders.till.python"
        await (await mqtt5(server, user="till", password=token)).publish("orders/till/paho", b"hello", qos=1)
        assert (await office.expect_message()).subject == "orders.till.paho"

        for flags, reason in (
            (("till", "--namespace=shop"), "the token's audience is"),
            (("nats", "--namespace=default", "--audience=nats"), "no rule of"),
        ):
            client = await dial(server)
            await client.send_connect(auth_token=api.kubectl("create", "token", *flags).strip())
            await client.expect_err_and_close("Authorization Violation")
            assert reason in server.log_text()
