"""Account updates that meet reloads, imports and leafnodes."""

import signal

from tests.kit.eventually import eventually
from tests.kit.jwts import Issuer
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.servers import ServerKind, running_server
from tests.kit.tenants import credentials, full_resolver, log_in, log_in_to_system, push


async def test_leafnode_keeps_its_interest_and_its_rights_through_an_update(dial):
    account = Issuer("account")
    config = full_resolver({}) + 'leafnodes { listen: "127.0.0.1:-1" }'
    defaults = {"pub": {"allow": ["up"]}, "sub": {"allow": ["down"]}}
    async with running_server(ServerKind.NATSFLEET, config=config) as server, leaf_peer(server) as leaf:
        system = await log_in_to_system(await dial(server))
        await push(system, account, default_permissions=defaults)
        client = await log_in(await dial(server), account, pub={"allow": [">"]}, sub={"allow": [">"]})
        await client.subscribe("up")
        await leaf.join("edge", server_id="edge", **credentials(leaf.info["nonce"], account))
        await leaf.send(b"LS+ down\r\n")
        await leaf.read_until_pong()

        await push(system, account, default_permissions=defaults, limits={"subs": 1000})
        await leaf.send(b"LMSG up 0\r\n\r\n")
        assert (await client.expect_message()).subject == "up"
        await client.publish("down")
        received = [line for line in await leaf.read_until_pong() if line.startswith(b"LMSG")]
        assert [line.split()[1] for line in received] == [b"down"]


async def test_updates_during_reloads_end_with_the_last_imports(dial):
    exporter, importer = Issuer("account"), Issuer("account")
    subjects = [f"s{number}" for number in range(8)]
    imports = [{"type": "stream", "subject": subject, "account": exporter.public} for subject in subjects]
    async with running_server(ServerKind.NATSFLEET, config=full_resolver({})) as server:
        system = await log_in_to_system(await dial(server))
        await push(system, exporter)
        await push(system, importer)
        sender, receiver = await log_in(await dial(server), exporter), await log_in(await dial(server), importer)
        for number, subject in enumerate(subjects):
            server.signal(signal.SIGHUP)
            await push(system, importer, imports=imports[: number + 1])
            await receiver.subscribe(subject, sid=subject)
            await push(system, exporter, exports=[{"type": "stream", "subject": subject}])
            await eventually(lambda count=number: server.log_text().count("Reloaded server configuration") > count)
            for each in subjects:
                await sender.publish(each)
            assert (await receiver.expect_message()).subject == subject
            await receiver.ping_pong()
