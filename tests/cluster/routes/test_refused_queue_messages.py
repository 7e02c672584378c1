"""A server passes on a routed message that its members of a queue group are denied to receive."""

from __future__ import annotations

import itertools

from tests.kit.clusters import wait_for_delivery
from tests.kit.monitoring import get

_flushes = itertools.count()
USERS = """authorization { users: [
    {user: open, password: p}, {user: limited, password: p, permissions: {subscribe: {deny: jobs.secret}}}
] }
"""


async def start_workers(fleet, login, *users):
    """Start a server with one worker for each user. Return the workers and another client of each server."""
    routes = fleet.addresses(*(f"n{number}" for number in range(len(users))))
    for name, listen in routes.items():
        cluster = fleet.secured_cluster(name, cluster="C", listen=listen, routes=routes.values())
        fleet.start(name, USERS + cluster, monitoring=True)
    workers, clients = [], []
    for name, user in zip(routes, users, strict=True):
        workers.append(await login(fleet[name], user=user, **{"pass": "p"}))
        await workers[-1].subscribe("jobs.*", queue="workers")
        clients.append(await login(fleet[name], user="open", **{"pass": "p"}))
    await flush_routes(clients)
    return workers, clients


async def flush_routes(clients):
    for publisher, subscriber in itertools.permutations(clients, 2):
        await wait_for_delivery(publisher, subscriber, f"flush.{next(_flushes)}")


async def test_message_that_every_member_is_denied_does_not_circle(fleet, login):
    _, clients = await start_workers(fleet, login, "limited", "limited", "limited")
    await clients[0].publish("jobs.secret", bytes(10_000))
    for _ in range(3):
        await flush_routes(clients)
    assert (await get(fleet["n1"], "/varz")).json()["in_bytes"] < 200_000


async def test_message_returns_to_the_member_that_may_receive_it(fleet, login):
    (worker, _), clients = await start_workers(fleet, login, "open", "limited")
    watcher = await login(fleet["n0"], user="open", **{"pass": "p"})
    await watcher.subscribe("jobs.secret")
    for number in range(30):
        await clients[0].publish("jobs.secret", b"%d" % number)
        for receiver in (worker, watcher):
            assert (await receiver.expect_message()).payload == b"%d" % number
