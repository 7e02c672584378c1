"""Restricted stream reads hold wherever the reader connects. The streams are on `n1`."""

from __future__ import annotations

import itertools
from contextlib import asynccontextmanager
from typing import NamedTuple

import pytest

from tests.kit.deployments import deployment
from tests.kit.eventually import eventually
from tests.kit.jetstream import header_block
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.kit.restricted_reads import DENIED, REVOKED, UNKNOWN, connect_reader, users
from tests.kit.servers import ServerKind
from tests.topology.layouts import IN_HUB_DOMAIN

EXPORT = """imports: [
    { service: { account: APP, subject: "$JS.API.>" }, to: "APP.API.>" }
    { service: { account: APP, subject: "$JS.ACK.>" } }
    { service: { account: APP, subject: "$JS.FC.>" } }
    { stream: { account: APP, subject: "push.>" } }
]"""
ACCOUNTS = f"""
accounts {{
  APP {{
    jetstream: enabled, {users()}
    exports: [
      {{ service: "$JS.API.>", response_type: stream }}, {{ service: "$JS.ACK.>" }}, {{ service: "$JS.FC.>" }}
      {{ stream: "push.>" }}
    ]
  }}
  GUEST {{ jetstream: enabled, {users("guest_")}, {EXPORT} }}
  PARTNER {{ jetstream: enabled, {users("partner_")}, {EXPORT} }}
  SYS {{}}
}}
system_account: SYS
"""
RESTRICTED = "fleet { restrict_reads: [APP, PARTNER] }\n"
FORGED = header_block("Natsfleet-Reader: +>")
STREAM_NAMES = (f"S{number}" for number in itertools.count())


class Site(NamedTuple):
    server: str
    user: str = "reader"
    api: str = "$JS.API"


SITES = {
    "same_node": Site("n1"),
    "route": Site("n2"),
    "gateway": Site("far"),
    "import": Site("n3", "guest_reader", "APP.API"),
    # That server has two routers.
    "leafnode_user": Site("leaf", api="$JS.hub.API"),
    # The user has no limits there, but the leafnode connects as `reader`.
    "nats_server_leafnode": Site("real_leaf", "admin", "$JS.hub.API"),
}


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    leaf_address, *free = (f"127.0.0.1:{port}" for port in free_ports(9))
    routes = {name: free.pop() for name in ("n1", "n2", "n3")}
    gateways = {name: free.pop() for name in (*routes, "far", "real")}
    urls = ", ".join(f"nats://{address}" for address in routes.values())

    def join(name, cluster="HUB"):
        remote = f'gateways: [{{ name: HUB, url: "nats://{gateways["n2"]}" }}]'
        return f'{ACCOUNTS}gateway {{ name: {cluster}, listen: "{gateways[name]}", {remote} }}\n'

    def leaf(user):
        remote = f'{{ url: "nats://{user}:{user}@{leaf_address}", account: APP }}'
        return f"accounts {{ APP {{ {users()} }} }}\nleafnodes {{ remotes: [{remote}] }}\n"

    folder = tmp_path_factory.mktemp("restricted")
    with deployment(ServerKind.NATSFLEET, folder) as ours, deployment(ServerKind.NATS_SERVER, folder) as real:
        for name, listen in routes.items():
            config = f'server_tags: {name}\ncluster {{ name: HUB, listen: "{listen}", routes: [{urls}] }}\n'
            config += f'leafnodes {{ listen: "{leaf_address}" }}\n' if name == "n3" else ""
            ours.start(name, config + join(name) + RESTRICTED + ours.jetstream(name, "domain: hub"), monitoring=True)
        ours.start("far", join("far", "FAR") + RESTRICTED + IN_HUB_DOMAIN)
        ours.start("leaf", leaf("admin") + "fleet { restrict_reads: APP, routers: 2 }")
        real.start("real", join("real", "REAL") + IN_HUB_DOMAIN)
        real.start("real_leaf", leaf("reader"))
        yield {name: each[name] for each in (ours, real) for name in each.servers}


@asynccontextmanager
async def stream_seen_from(servers, site):
    """Yield the name of a new filled stream, its administrator, and the reader at `site`."""
    name = next(STREAM_NAMES)
    async with (
        connect_reader(servers["n1"], "admin") as admin,
        connect_reader(servers[site.server], site.user, site.api) as reader,
    ):
        await admin.fill(name, placement={"tags": ["n1"]})
        await eventually(lambda: reader.try_api(f"STREAM.INFO.{name}", within_s=1), within_s=30)
        yield name, admin, reader


async def has_counted(server, cause):
    return f'cause="{cause}"' in (await get(server, "/metrics")).text


async def expect_payloads(client, expected):
    """Wait until each payload has arrived. A returned delivery may arrive twice."""
    received = set()
    while received != expected:
        received.add(await client.next_summary())
        assert received <= expected


@pytest.mark.parametrize("site", SITES)
async def test_requests_obey_the_readers_permissions(servers, site):
    async with stream_seen_from(servers, SITES[site]) as (name, admin, reader):
        assert await reader.read(f"DIRECT.GET.{name}", seq=1) == "open.a"
        assert await reader.read(f"DIRECT.GET.{name}", seq=2) == DENIED
        assert await reader.read(f"DIRECT.GET.{name}", seq=3, headers=FORGED) == DENIED
        assert (await reader.api(f"STREAM.MSG.GET.{name}", seq=4))["message"]["subject"] == f"{name}.open.b"
        await reader.expect_forbidden(f"STREAM.MSG.GET.{name}", seq=2)
        await reader.expect_forbidden_consumer(name, "MINE")
        await reader.expect_forbidden(f"STREAM.SNAPSHOT.{name}", deliver_subject="push.snapshot")

        await admin.create_consumer(name, "SHARED", ack_policy="none")
        assert await reader.read(f"CONSUMER.MSG.NEXT.{name}.SHARED", headers=FORGED, batch=4) == "open.a"
        assert await reader.next_summary() == DENIED
        assert await admin.read(f"CONSUMER.MSG.NEXT.{name}.SHARED") == "secret.a"


@pytest.mark.parametrize("ack_policy", ["none", "explicit"])
@pytest.mark.parametrize("site", SITES)
async def test_binding_to_a_push_consumer_neither_reads_nor_loses_messages(servers, site, ack_policy):
    async with stream_seen_from(servers, SITES[site]) as (name, admin, reader):
        deliver, filters = f"push.{name}", [f"{name}.secret.a", f"{name}.open.hidden"]
        limits = {"max_deliver": 1, "ack_wait": 3600 * 10**9} if ack_policy == "explicit" else {}
        config = {"deliver_subject": deliver, "filter_subjects": filters, "ack_policy": ack_policy, **limits}
        await admin.create_consumer(name, "PUSH", **config)
        # A hub drops a leafnode's pull until it has the consumer's interest, which this response follows.
        await reader.api(f"STREAM.INFO.{name}")
        # Across a gateway, the consumer's interest and its deliveries use different connections.
        assert await reader.read(f"CONSUMER.MSG.NEXT.{name}.PUSH") == "409 Consumer is push based"
        await reader.client.send(f"SUB {deliver} 1\r\n".encode())
        if site == "nats_server_leafnode":
            await eventually(lambda: f'Subject "{deliver}"' in servers["n3"].log_text(), what="the hub's log line")
            await eventually(lambda: has_counted(servers["n3"], "subscribe_denied"), within_s=30)
        else:
            await reader.client.expect_err(REVOKED.format(deliver))
        await admin.client.send(f"SUB {deliver} 1\r\n".encode())
        await expect_payloads(admin, {"secret.a", "open.hidden"})
        await reader.client.ping_pong()


async def test_every_replica_checks_direct_gets(servers):
    async with connect_reader(servers["n1"], "admin") as admin:
        await admin.fill("REPLICATED", num_replicas=3)
    for name in ("n1", "n2", "n3"):
        async with connect_reader(servers[name], "reader") as reader:
            assert [await reader.read("DIRECT.GET.REPLICATED", seq=seq) for seq in (1, 2)] == ["open.a", DENIED]


async def test_buckets_are_readable_across_domains(servers):
    async with (
        connect_reader(servers["n1"], "admin") as admin,
        connect_reader(servers["leaf"], "reader", "$JS.hub.API") as reader,
    ):
        await admin.create_stream_when_ready("KV_B", subjects=["$KV.B.>"], allow_direct=True)
        await admin.wait_for_stream_interest("$KV.B.x")
        await admin.publish("$KV.B.open.key", b"value")
        assert await reader.read("DIRECT.GET.KV_B.$KV.B.open.key") == "value"
        assert await reader.read("DIRECT.GET.KV_B.$KV.B.other") == DENIED


async def test_clients_of_a_nats_server_peer_read_nothing(servers):
    async with stream_seen_from(servers, Site("real", "admin")) as (name, admin, reader):
        assert await reader.read(f"DIRECT.GET.{name}", seq=1, headers=FORGED) == UNKNOWN
        await reader.expect_forbidden(f"STREAM.MSG.GET.{name}", "nats-server", seq=1)
        await reader.expect_forbidden_consumer(name, "MINE", "nats-server")
        await admin.create_consumer(name, "PULL")
        assert await reader.read(f"CONSUMER.MSG.NEXT.{name}.PULL") == UNKNOWN

        await admin.create_consumer(name, "PUSH", deliver_subject=f"push.{name}", ack_policy="none")
        await reader.client.subscribe(f"push.{name}")

        async def is_bound():
            return (await admin.api(f"CONSUMER.INFO.{name}.PUSH")).get("push_bound")

        await eventually(is_bound)
        await admin.client.send(f"SUB push.{name} 1\r\n".encode())
        await expect_payloads(admin, {"open.a", "secret.a", "open.hidden", "open.b"})
        await admin.send(f"push.{name}", b"marker")
        assert await reader.next_summary() == "marker"


async def test_only_a_restricted_account_can_source_through_an_import(servers):
    async with (
        stream_seen_from(servers, Site("n2", "partner_reader", "APP.API")) as (name, _, _),
        connect_reader(servers["n2"], "partner_reader") as partner,
        connect_reader(servers["n2"], "guest_reader") as guest,
    ):
        mirror = {"name": name, "external": {"api": "APP.API", "deliver": "push"}}
        await partner.expect_forbidden("STREAM.CREATE.M", name="M", mirror=mirror)
        await partner.api("STREAM.CREATE.M", name="M", mirror=mirror | {"filter_subject": f"{name}.open.a"})
        await partner.wait_for_messages("M", 1)

        async def mirror_error():
            return (await guest.try_api("STREAM.INFO.M")).get("mirror", {}).get("error")

        await guest.api("STREAM.CREATE.M", name="M", mirror=mirror)
        assert "does not restrict reads" in (await eventually(mirror_error, within_s=30))["description"]
        assert (await guest.state("M"))["messages"] == 0
