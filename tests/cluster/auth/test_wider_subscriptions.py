"""A subscription needs an allow entry that covers all that it can receive."""

from tests.kit.servers import ServerKind, running_server

CONFIG = 'authorization { users: [{ user: u, password: p, permissions: { subscribe: ["a.*", "a.*.*", "b.>"] } }] }'


async def test_single_wildcard_does_not_allow_a_full_one(login):
    async with running_server(ServerKind.NATSFLEET, config=CONFIG) as server:
        client = await login(server, user="u", **{"pass": "p"})
        await client.send(b"SUB a.> 1\r\nPUB a.x.y.z 0\r\n\r\n")
        await client.expect_err('Permissions Violation for Subscription to "a.>"')
        for sid, subject in enumerate(("a.*", "b.>", "b.*.>")):
            await client.subscribe(subject, sid=str(sid))
