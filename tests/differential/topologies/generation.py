"""Draws a topology from a seed, and derives simpler ones from it."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

from msgspec import NODEFAULT, Struct
from msgspec.structs import fields, replace

from tests.differential.topologies.model import (
    SUBJECTS,
    Client,
    Cluster,
    Cut,
    Import,
    Mapping,
    Permissions,
    Remote,
    Rules,
    Subscription,
    Topology,
)

FILTERS = (*SUBJECTS, "x.*", "y.>", "*.a", "*.*")
SERVERS_MAX = 7


def generate(seed: int) -> Topology:
    dice = Random(seed)
    accounts = "ABC"[: dice.choice((1, 2, 2, 3))]
    clusters: list[Cluster] = []
    while not 2 <= sum(cluster.size for cluster in clusters) <= SERVERS_MAX:
        clusters = [
            Cluster(name, dice.choice((1, 1, 2, 2, 3)))
            for name in ("east", "west", "north")[: dice.choice((1, 2, 2, 3))]
        ]
        for name in ("ship", "shop", "farm")[: dice.choice((0, 1, 1, 2, 2, 3))]:
            clusters.append(_leaf_cluster(dice, name, dice.choice(clusters), accounts))
    used = accounts * 2 + "D" * any(remote.hub_account == "D" for cluster in clusters for remote in cluster.remotes)
    servers = [server for cluster in clusters for server in cluster.servers]
    topology = Topology(
        clusters=tuple(clusters),
        clients=tuple(_client(dice, f"c{number}", dice.choice(clusters), used) for number in range(dice.randint(3, 7))),
        rules=_rules(dice, accounts),
        resolver=dice.choice(("", "", "", "memory", "full", "full", "cache", "url")),
        nats_servers=tuple(dice.sample(servers, len(servers) // 2)) if dice.random() < 0.3 else (),
        old_inboxes=dice.random() < 0.2,
    )
    cuts = [Cut(cluster.name, listener) for cluster in clusters for listener in topology.listeners(cluster)]
    return replace(topology, cut=dice.choice(cuts) if dice.random() < 0.6 else None)


def _leaf_cluster(dice: Random, name: str, hub: Cluster, accounts: str) -> Cluster:
    remotes = [
        Remote(account, account, dice.randrange(3), _permissions(dice, 0.25), _some(dice, 0.1), _some(dice, 0.1))
        for account in [account for account in accounts if dice.random() < 0.8] or accounts[0]
    ]
    remotes = list(map(_deny_both_ways, remotes))
    size = dice.choice((1, 1, 2))
    # Two servers that each joined two accounts of the hub would form a loop.
    if name == "ship" and size == 1 and dice.random() < 0.15:
        remotes.append(Remote(remotes[0].account, "D"))
    return Cluster(name, size, hub.name, tuple(remotes), _rules(dice, accounts) if dice.random() < 0.2 else Rules())


def _deny_both_ways(remote: Remote) -> Remote:
    """A nats-server leafnode may also refuse to send the subjects that it is denied to receive."""
    granted = remote.permissions
    permissions = replace(granted, publish_deny=tuple(dict.fromkeys(granted.publish_deny + granted.subscribe_deny)))
    return replace(remote, deny_exports=remote.deny_exports + remote.deny_imports, permissions=permissions)


def _rules(dice: Random, accounts: str) -> Rules:
    """Messages and requests pass only to accounts later in the alphabet, so that none circles."""
    imports = {}
    for _ in range(dice.randrange(4) if len(accounts) > 1 else 0):
        sender, receiver = sorted(dice.sample(accounts, 2))
        if dice.random() < 0.5:
            subjects = dice.choice((("x.>", "x.>"), ("x.>", "y.>"), ("x.a", "y.b"), ("y.*", "y.*")))
            imports["stream", sender, receiver] = Import("stream", receiver, sender, *subjects)
        else:
            imports["service", sender] = Import("service", sender, receiver, "s.a", dice.choice(("s.a", "t.a")))
    pairs = (("x.b", "x.a"), ("x.*", "y.$1"), ("t.a", "s.a"))
    mappings = [Mapping(account, *dice.choice(pairs)) for account in accounts if dice.random() < 0.2]
    return Rules(tuple(imports.values()), tuple(mappings))


def _client(dice: Random, name: str, cluster: Cluster, accounts: str) -> Client:
    account = dice.choice(accounts)
    subscriptions = (
        Subscription(
            dice.choice(FILTERS),
            f"q{account}" if dice.random() < 0.3 else "",
            dice.choice(("always",) * 4 + ("before", "after")),
        )
        for _ in range(dice.randrange(4))
    )
    client = Client(name, cluster.name, account, dice.randrange(3), tuple(subscriptions), _permissions(dice, 0.15))
    if client.permissions.subscribe_deny:  # Chance would decide whether a message goes to a member that is denied it.
        return replace(client, subscriptions=tuple(replace(each, queue="") for each in client.subscriptions))
    return client


def _permissions(dice: Random, chance: float) -> Permissions:
    if dice.random() >= chance:
        return Permissions()
    publish, subscribe = (allowed and (*allowed, "_INBOX.>") for allowed in (_some(dice, 0.4), _some(dice, 0.4)))
    if "*.*" in subscribe:
        subscribe = (*subscribe, "y.>")  # nats-server 2.15.1 takes this to be covered, and natsfleet does not.
    return Permissions(publish, _some(dice, 0.4), subscribe, _some(dice, 0.4))


def _some(dice: Random, chance: float) -> tuple[str, ...]:
    return tuple(dice.sample(FILTERS, dice.randint(1, 2))) if dice.random() < chance else ()


def simplifications(topology: Topology) -> list[Topology]:
    """Return the valid topologies that lack one thing of this one."""
    return [simpler for simpler in _simpler(topology) if simpler.is_valid()]


def _simpler(value) -> Iterator:
    if isinstance(value, tuple):
        yield from (value[:at] + value[at + 1 :] for at in range(len(value)))
        for at, item in enumerate(value):
            yield from ((*value[:at], simpler, *value[at + 1 :]) for simpler in _simpler(item))
    elif isinstance(value, Struct):
        for field in reversed(fields(value)):
            current = getattr(value, field.name)
            if field.default not in (NODEFAULT, current):
                yield replace(value, **{field.name: field.default})
            yield from (
                replace(value, **{field.name: simpler}) for simpler in _simpler(current) if simpler != field.default
            )
