"""What `natsfleet backup` takes from the response to `CLAIMS.PACK`."""

import trio

from natsfleet.shared.backup.requests import BackupAccounts
from natsfleet.shared.client.client import connect
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.client.settings import ConnectionSettings
from natsfleet.tools.backup.deployment import Deployment
from tests.kit.jwts import Issuer
from tests.kit.raw_client import raw_client
from tests.kit.servers import ServerKind, running_server


async def test_record_of_a_delete_is_not_backed_up_as_an_account():
    kept, deleted = Issuer("account").public, Issuer("account").public
    config = "accounts { APP { users: [{user: app}] } }\nno_auth_user: app"

    async def answer(resolver):
        request = await resolver.expect_message()
        for line in (f"{kept}|jwt", f"-{deleted}|request", ""):
            await resolver.send(f"PUB {request.reply} {len(line)}\r\n{line}\r\n".encode())

    async with running_server(ServerKind.NATSFLEET, config=config) as server, raw_client(server) as resolver:
        await resolver.connect()
        await resolver.subscribe("$SYS.REQ.CLAIMS.PACK")
        settings = ConnectionSettings(url=f"nats://127.0.0.1:{server.client_port}")
        async with connect(settings) as client, trio.open_nursery() as nursery:
            nursery.start_soon(answer, resolver)
            deployment = Deployment(JetStream(client, side="server"), BackupAccounts(accounts=[], is_system=True))
            assert await deployment.fetch_jwts() == {kept: "jwt"}
