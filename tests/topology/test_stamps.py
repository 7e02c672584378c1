"""In generated topologies of both servers, no client makes a subscriber see a stamp other than its own.

A topology is a tree: `n1` has a route or a gateway to one peer, and each further server is a leafnode of an earlier one.
"""

from __future__ import annotations

import random
from contextlib import AsyncExitStack
from dataclasses import dataclass

import pytest

from tests.kit.deployments import deployment
from tests.kit.eventually import eventually
from tests.kit.ports import free_ports
from tests.kit.raw_client import raw_client
from tests.kit.servers import ServerKind
from tests.kit.stamps import encode_publish, forge_block, read_stamps

SERVERS = 5
FORGERIES = 60
UNVERIFIED = "whatever a nats-server passes on"


@dataclass(frozen=True)
class Node:
    name: str
    is_ours: bool
    parent: Node | None = None
    link: str = ""

    @property
    def ancestry(self):
        return [self, *(self.parent.ancestry if self.parent else [])]


def generate_nodes(seed):
    chance = random.Random(seed)
    nodes = [Node("n1", True)]
    nodes.append(Node("n2", seed % 2 == 0, nodes[0], ("route", "gateway")[seed // 2 % 2]))
    while len(nodes) < SERVERS:
        nodes.append(Node(f"n{len(nodes) + 1}", chance.random() < 0.7, chance.choice(nodes), "leafnode"))
    return nodes


def format_config(node, nodes, ports, chance):
    users = ", ".join(f"{{ user: {kind}_{each.name}, password: p }}" for each in nodes for kind in ("at", "link"))
    config = f"""accounts {{
      APP {{ users: [{users}], imports: [{{ stream: {{ account: GUEST, subject: "m.guest" }} }}] }}
      GUEST {{ users: [{{ user: guest, password: p }}], exports: [{{ stream: "m.guest" }}] }}
      SYS {{}}
    }}
    system_account: SYS
    """
    remote = ""
    if node.link == "leafnode":
        remote = f'remotes: [{{ url: "nats://link_{node.name}:p@127.0.0.1:{ports[node.parent.name]}", account: APP }}]'
    elif nodes[1].link == "route":
        routes = f'routes: ["nats://127.0.0.1:{ports["n1 peer"]}"]' if node.parent else ""
        config += f'cluster {{ name: C, listen: "127.0.0.1:{ports[node.name + " peer"]}"\n{routes} }}\n'
    else:
        urls = ", ".join(
            f'{{ name: {name}, url: "nats://127.0.0.1:{ports[name + " peer"]}" }}' for name in ("n1", "n2")
        )
        config += (
            f'gateway {{ name: {node.name}, listen: "127.0.0.1:{ports[node.name + " peer"]}", gateways: [{urls}] }}\n'
        )
    config += f'leafnodes {{ listen: "127.0.0.1:{ports[node.name]}", no_advertise: true, reconnect: 1\n{remote} }}\n'
    routers = chance.choice([1, 1, 2]) if node.link == "leafnode" else 1
    return config + (f"fleet {{ stamp_publishers: [APP], routers: {routers} }}\n" if node.is_ours else "")


def expect_stamps(origin, stamps, subscriber):
    """Follow a message that has `stamps` at its origin along the tree."""
    up = [node for node in origin.ancestry if node not in subscriber.ancestry]
    down = [node for node in reversed(subscriber.ancestry) if node not in origin.ancestry]
    for sender, receiver in [(node, node.parent) for node in up] + [(node.parent, node) for node in down]:
        link = sender.link if sender.parent == receiver else receiver.link
        if not receiver.is_ours:
            continue
        if link != "leafnode":
            stamps = stamps if sender.is_ours else []
        elif sender.parent == receiver:
            stamps = [f"account=APP&user=link_{sender.name}&via=leafnode"]
        elif not sender.is_ours:
            stamps = ["account=APP&via=leafnode"]
    return stamps


async def wait_for_interest(publishers, subscribers):
    """Wait until every subscriber gets the messages of every publisher."""
    missing = {(name, node) for name in publishers for node in subscribers}

    async def is_complete():
        for name, client in publishers.items():
            await client.publish(f"m.{name}", b"probe")
        for node, client in subscribers.items():
            await client.send(b"PING\r\n")
            while (item := await client.next_item()) != b"PONG\r\n":
                if item.startswith((b"MSG", b"HMSG")):
                    missing.discard((item.split()[1].decode().removeprefix("m."), node))
        return not missing

    await eventually(is_complete, within_s=60, what="the interest to spread")


@pytest.mark.parametrize("seed", range(60))
async def test_subscribers_see_only_verified_stamps(tmp_path, seed):
    chance, nodes = random.Random(seed), generate_nodes(seed)
    names = [node.name for node in nodes] + ["n1 peer", "n2 peer"]
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    with deployment(ServerKind.NATSFLEET, tmp_path) as ours, deployment(ServerKind.NATS_SERVER, tmp_path) as real:
        for node in nodes:
            (ours if node.is_ours else real).start(node.name, format_config(node, nodes, ports, chance))
        async with AsyncExitStack() as stack:

            async def connect(node, user):
                client = await stack.enter_async_context(raw_client((ours if node.is_ours else real)[node.name]))
                return await client.connect(headers=True, user=user, **{"pass": "p"})

            origins = {node.name: node for node in nodes} | {"guest": nodes[0]}
            publishers = {
                name: await connect(node, "guest" if name == "guest" else f"at_{name}")
                for name, node in origins.items()
            }
            subscribers = {node: await connect(node, f"at_{node.name}") for node in nodes}
            for client in subscribers.values():
                await client.subscribe("m.*")
            await wait_for_interest(publishers, subscribers)

            blocks = [b"", b"", b"", *(forge_block(chance) for _ in range(FORGERIES))]
            for name, client in publishers.items():
                await client.send(b"".join(encode_publish(f"m.{name}", b"real", block) for block in blocks))
            for node, client in subscribers.items():
                left = len(blocks) * len(publishers)
                while left:
                    if (message := await client.expect_message()).payload == b"probe":
                        continue
                    left, name = left - 1, message.subject.removeprefix("m.")
                    own = [] if name == "guest" else [f"account=APP&user=at_{name}"]
                    expected = expect_stamps(origins[name], own if origins[name].is_ours else UNVERIFIED, node)
                    assert expected != UNVERIFIED or not node.is_ours
                    assert expected in (UNVERIFIED, read_stamps(message)), (name, node, message.header)
