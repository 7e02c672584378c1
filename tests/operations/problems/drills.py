"""Failures that can all happen at once. A drill calls `site.begin()` when its failure begins, and then keeps it going.

A number refers to the public report in github.com/nats-io/nats-server/issues from which the failure is taken.
"""

import json
import os
import signal
import ssl
from contextlib import AsyncExitStack, suppress
from typing import NamedTuple

import trio

from tests.kit.eventually import eventually, every
from tests.kit.jetstream import jetstream_client
from tests.kit.raw_client import open_connection, raw_client
from tests.kit.small_disks import fill

SECOND_NS = 10**9
MAIN = {"placement": {"tags": ["main"]}}


class Drill(NamedTuple):
    """`node` must report a problem of this `kind`, with `cause` in its title or cause, and with the `labels`."""

    run: object
    kind: str
    cause: str
    node: str
    account: str
    labels: dict


DRILLS = {}


def drill(kind, cause, *, node="n1", account=None, **labels):
    """A drill with the text of an `account` block gets an account and a user of its own name."""

    def register(run):
        own = {} if account is None else {"account": run.__name__}
        DRILLS[run.__name__] = Drill(run, kind, cause, node, account, own | labels)

    return register


JS = "jetstream: enabled"


async def keep_publishing(js, size=1, interval_s=0.5):
    async for _ in every(interval_s):
        await js.publish("S.a", bytes(size))


async def fetch(js, count=1):
    """Return the next deliveries of the consumer C, or fewer after a short wait."""
    await js.pull("S", "C", {"batch": count, "expires": SECOND_NS // 5})
    messages = []
    while len(messages) < count and (message := await js.client.expect_message()).reply:
        messages.append(message)
    return messages


async def leak_connections(server, count, **login):
    async with AsyncExitStack() as stack:
        async for number in every(0.02):
            with suppress(OSError, trio.BrokenResourceError):
                stream = await stack.enter_async_context(await open_connection(server))
                await stream.send_all(b"CONNECT %b\r\n" % json.dumps(login).encode())
            if number == count:
                await trio.sleep_forever()


@drill("PublishesRefused", "account is at its storage limit", account="jetstream { max_file: 100KB }")
async def account_full(site, js):
    await js.create_stream("S", **MAIN)
    site.begin()
    await keep_publishing(js, 30_000)


@drill("PublishesRefused", "the stream is full", account=JS, reason="stream_full")
async def stream_full(site, js):
    await js.create_stream("S", max_msgs=3, discard="new", num_replicas=3, **MAIN)
    site.begin()
    await keep_publishing(js)


@drill("ConnectionsRefused", "connection limit of the account", account="limits { max_connections: 3 }")
async def account_connections(site, js):
    site.begin()
    await leak_connections(site.fleet["n1"], 10, **site.login)


@drill("ConsumerBehind", "Each second", account=JS, consumer="C")
async def falling_behind(site, js):
    await js.create_stream("S", num_replicas=3, **MAIN)
    await js.create_consumer("S", "C")
    site.begin()
    async for _ in every(1):
        for _ in range(4):
            await js.publish("S.a")
        for message in await fetch(js):
            await js.ack(message)


@drill("ConsumerLostMessages", "the stream's max_age", account=JS, consumer="C")
async def dead_consumer(site, js):
    await js.create_stream("S", max_age=10 * SECOND_NS, **MAIN)
    await js.create_consumer("S", "C")
    site.begin()
    await keep_publishing(js)


@drill("MessagesGivenUp", "reached max_deliver", account=JS, consumer="C")
async def poison_jobs(site, js):
    await js.create_stream("S", retention="workqueue", **MAIN)
    await js.create_consumer("S", "C", max_deliver=2)
    site.begin()
    async for _ in every(1):
        await js.publish("S.a")
        for message in await fetch(js, 2):
            await js.ack(message, b"-NAK")


@drill("SlowConsumers", "did not read their messages in time", account="")
async def slow_subscriber(site, js):
    async with raw_client(site.fleet["n1"]) as reader:
        await (await reader.connect(**site.login)).subscribe("flood")
        site.begin()
        for _ in range(40):
            await js.client.publish("flood", bytes(500_000))
        await trio.sleep_forever()


@drill("ReloadRejected", "is invalid at", node="n2")
async def bad_reload(site):
    server = site.fleet["n2"]
    server.config_path.write_text(server.config_path.read_text() + "\nno_such_option: 1\n")
    site.begin()
    server.signal(signal.SIGHUP)


@drill("GatewayDown", "cannot reach the cluster west", reason="west")
async def remote_cluster_stops(site):
    site.begin()
    site.fleet.kill("west")


@drill("PublishesRefused", "the node is at its limit", node="tiny", reason="server_storage")
async def node_storage_limit(site):
    """6258"""
    async with jetstream_client(site.fleet["tiny"]) as js:
        await js.create_stream("S")
        site.begin()
        await keep_publishing(js, 300_000)


@drill("RequestsRefused", "did not fit the storage limits", account="jetstream { max_file: 1MB }")
async def reservations_used_up(site, js):
    """github.com/nats-io/nats.js/issues/208"""
    await js.create_stream("S", max_bytes=900_000, **MAIN)
    site.begin()
    await js.api_unchecked("STREAM.CREATE.T", name="T", max_bytes=900_000)


@drill("RequestsRefused", "max_consumers", account=JS, reason="consumer_limit")
async def consumer_limit(site, js):
    """5488"""
    await js.create_stream("S", max_consumers=1, **MAIN)
    await js.create_consumer("S", "C")
    site.begin()
    await js.api_unchecked("CONSUMER.CREATE.S.D", stream_name="S", config={"durable_name": "D"})


@drill("ConnectionsRefused", "max_connections", node="crowded", reason="server_connections")
async def connection_leak(site):
    """2574"""
    site.begin()
    await leak_connections(site.fleet["crowded"], 30)


@drill("LimitNear", "open_files", node="files", reason="open_files")
async def too_many_open_files(site):
    """4673"""
    site.begin()
    await leak_connections(site.fleet["files"], 300)


@drill("MessagesRejected", "max_payload", account="", reason="message_too_large")
async def payload_too_large(site, js):
    """github.com/peer-observer/peer-observer/issues/99"""
    site.begin()
    async for _ in every(3):
        async with raw_client(site.fleet["n1"]) as client:
            await (await client.connect(**site.login)).send(b"PUB big 4000000\r\n")
            await client.expect_err("Maximum Payload Violation")


@drill("ConnectionsClosed", "TLS handshakes", node="tiny", reason="tls_handshake")
async def untrusted_certificate(site):
    """1597"""
    site.begin()
    async for _ in every(2):
        server = site.fleet["tiny"]
        stream = await open_connection(server, port=server.websocket_port)
        with suppress(trio.BrokenResourceError):
            await trio.SSLStream(stream, ssl.create_default_context(), server_hostname="127.0.0.1").do_handshake()
        await stream.aclose()


@drill("ConnectionsClosed", "did not answer their pings", node="pings", reason="stale_connection")
async def stale_connections(site):
    """2872"""
    site.begin()
    await leak_connections(site.fleet["pings"], 15)


@drill("HubUnreachable", "Loop detected", node="loop")
async def leafnode_loop(site):
    """6037"""
    server = site.fleet["loop"]
    await eventually(lambda: "Leafnode connection created" in server.log_text())
    server.config_path.write_text(server.config_path.read_text().replace("disabled: true", "disabled: false"))
    site.begin()
    server.signal(signal.SIGHUP)


@drill("ConnectionsClosed", "Authentication Failure", reason="peer_rejected")
async def wrong_route_password(site):
    """2221"""
    site.begin()


@drill("RoleRestarted", "router of stranger has restarted", node="stranger", role="router")
async def killed_for_its_memory(site):
    """2732"""
    await eventually(lambda: site.age_s > 30, within_s=60)
    site.begin()
    os.kill(site.fleet["stranger"].role_pid("nf-router"), signal.SIGKILL)


@drill("NodeMissing", "n4 does not answer")
async def node_crashes(site):
    """5851"""
    await site.crashed.wait()
    site.begin()


@drill("StreamQuorumLost", "n4: the node is unreachable", account=JS, stream="S")
async def only_replica_is_gone(site, js):
    """4271"""
    await js.create_stream("S", placement={"tags": ["spare"]})
    await eventually(lambda: site.age_s > 15, within_s=60)
    site.begin()
    site.fleet.kill("n4")
    site.crashed.set()


@drill("ConsumerStalled", "max_ack_pending", account=JS, consumer="C")
async def acks_never_come(site, js):
    """7680"""
    await js.create_stream("S", retention="workqueue", **MAIN)
    await js.create_consumer("S", "C", max_ack_pending=5)
    for _ in range(20):
        await js.publish("S.a")
    site.begin()
    async for _ in every(1):
        await fetch(js, 5)


@drill("SourceSilent", "receives nothing from S", account=JS, stream="COPY")
async def origin_is_unreachable(site, js):
    """4109"""
    origin = {"name": "S", "external": {"api": "$JS.edge.API"}}
    site.begin()
    await js.api("STREAM.CREATE.COPY", name="COPY", mirror=origin, **MAIN)


@drill("MessagesRejected", "$JS.API.STREAM.INFO.S", account='default_permissions { publish { deny: "$JS.API.>" } }')
async def api_is_not_permitted(site, js):
    """6068"""
    site.begin()
    async for _ in every(2):
        await js.send("$JS.API.STREAM.INFO.S")
        await js.client.next_item()


@drill("LoginsFailing", "most recently from 127.0.0.1", node="n3")
async def wrong_password(site):
    """github.com/SkylineCommunications/dataminer-docs/pull/6307"""
    site.begin()
    async for _ in every(2):
        async with raw_client(site.fleet["n3"]) as client:
            await client.send_connect(user="sys", **{"pass": "outdated"})
            await client.expect_err("Authorization Violation")


@drill("DiskFull", "cannot store messages", node="disk")
async def disk_fills(site):
    """github.com/kyma-project/kyma/issues/16286"""
    async with jetstream_client(site.fleet["disk"]) as js:
        await js.create_stream("S")
        site.begin()
        await trio.to_thread.run_sync(fill, site.fleet.folder / "disk")
        async for _ in every(1):
            with trio.move_on_after(2):
                await js.request("S.a", bytes(500_000))


@drill("ConsumerStalled", "subscri", account=JS, consumer="C")
async def push_subscriber_is_gone(site, js):
    """5679"""
    await js.create_stream("S", num_replicas=3, **MAIN)
    await js.create_consumer("S", "C", deliver_subject="nowhere")
    site.begin()
    await keep_publishing(js)


@drill("RequestsRefused", "has no JetStream", account="", reason="jetstream_disabled")
async def account_lacks_jetstream(site, js):
    """github.com/nats-io/jetstream/issues/267"""
    site.begin()
    async for _ in every(2):
        await js.request("$JS.API.STREAM.CREATE.S", b'{"name": "S"}')


@drill("NoResponders", "billing.charge", account="")
async def service_is_down(site, js):
    site.begin()
    async for _ in every(1):
        await js.request("billing.charge")


@drill("ConsumerRedelivering", " or ack timeout", account=JS, consumer="C")
async def every_job_fails_once(site, js):
    await js.create_stream("S", **MAIN)
    await js.create_consumer("S", "C")
    site.begin()
    async for _ in every(1):
        await js.publish("S.a")
        for response in (b"-NAK", b"+ACK"):
            for message in await fetch(js):
                await js.ack(message, response)


@drill("ConsumerNearRetention", "will remove waiting messages", account=JS, consumer="C")
async def retention_approaches(site, js):
    await js.create_stream("S", max_age=150 * SECOND_NS, **MAIN)
    await js.create_consumer("S", "C", metadata={"natsfleet.max_delay": "1h"})
    site.begin()
    await js.publish("S.a")
