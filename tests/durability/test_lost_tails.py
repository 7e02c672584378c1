"""When a stream loses its tail and uses the sequences again, its sources, mirrors and consumers notice."""

from __future__ import annotations

import os
import shutil
import signal
from base64 import b64decode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import pytest
import trio

from tests.cluster.jetstream.test_leafnode_domains import wait_for_api
from tests.conformance.jetstream.test_snapshots import restore, take_snapshot
from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, jetstream_client
from tests.kit.mqtt import mqtt_block
from tests.kit.ports import free_ports
from tests.kit.raw_mqtt import PUBACK, ack, raw_mqtt
from tests.kit.servers import Server, ServerKind, start_server

WAIT_S: Final = 60.0
KEPT, LOST, NEW = 4, 6, 10
"""How many messages the backup has, how many follow it and are lost, and how many follow the restore."""
DIFFERS: Final = f"differs from its origin from sequence {KEPT + 1} on"
DOMAIN: Final = {"api": "$JS.HUB.API"}
ACCOUNT: Final = {"api": "far.API", "deliver": "deliver.far"}
LEAF_ACCOUNTS: Final = """accounts {
  NEAR { jetstream: enabled, users: [{user: near, password: near}]
         exports: [{service: "$JS.HUB.API.>"}, {service: "$JS.FC.>"}, {stream: "deliver.far.>"}] }
  FAR { jetstream: enabled, users: [{user: far, password: far}]
        imports: [{service: {account: NEAR, subject: "$JS.HUB.API.>"}, to: "far.API.>"}
                  {service: {account: NEAR, subject: "$JS.FC.>"}}, {stream: {account: NEAR, subject: "deliver.far.>"}}] }
}"""


class Site:
    """A server whose store can be set back to an earlier copy."""

    def __init__(self, kind: ServerKind, store: Path, domain: str, config: str) -> None:
        self._kind = kind
        self._store = store
        self._config = f'server_name: {domain}\njetstream {{ store_dir: "{store}", domain: {domain} }}\n{config}\n'
        self.server: Server = start_server(kind, config=self._config)

    async def stop(self) -> None:
        await trio.to_thread.run_sync(self.server.stop)

    async def start(self) -> None:
        self.server = await trio.to_thread.run_sync(lambda: start_server(self._kind, config=self._config))

    async def back_up(self) -> None:
        await self.stop()
        shutil.copytree(self._store, self._store.with_suffix(".old"))
        await self.start()

    async def go_back(self) -> None:
        await self.stop()
        shutil.rmtree(self._store)
        self._store.with_suffix(".old").rename(self._store)
        await self.start()


@asynccontextmanager
async def two_domains(origin_kind: ServerKind, directory: Path) -> AsyncIterator[tuple[Site, Site]]:
    port = free_ports(1)[0]
    remote = f'leafnodes {{ reconnect: "100ms", remotes: [{{ url: "nats://127.0.0.1:{port}", account: NEAR }}] }}'
    sites = [Site(origin_kind, directory / "hub", "HUB", f'leafnodes {{ listen: "127.0.0.1:{port}" }}')]
    try:
        sites.append(Site(ServerKind.NATSFLEET, directory / "leaf", "LEAF", f"{LEAF_ACCOUNTS}\n{remote}"))
        yield sites[0], sites[1]
    finally:
        for site in sites:
            if site.server.is_running():
                print(site.server.log_text())
            site.server.discard()


def payloads(prefix: str, count: int) -> list[bytes]:
    return [b"%s-%d" % (prefix.encode(), number) for number in range(count)]


async def publish(js: JetStreamClient, stream: str, prefix: str, count: int) -> None:
    for number, payload in enumerate(payloads(prefix, count)):
        assert "seq" in await js.publish(f"{stream}.{'odd' if number % 2 else 'even'}", payload)


async def read_all(js: JetStreamClient, stream: str) -> list[bytes]:
    last_seq = (await js.state(stream))["last_seq"]
    answers = [await js.api_unchecked(f"STREAM.MSG.GET.{stream}", seq=seq) for seq in range(1, last_seq + 1)]
    return [b64decode(answer["message"]["data"]) for answer in answers if "message" in answer]


async def link_info(js: JetStreamClient, stream: str) -> dict[str, Any]:
    info = await js.api(f"STREAM.INFO.{stream}")
    return dict(info.get("mirror") or info["sources"][0])


async def expect_content(js: JetStreamClient, stream: str, expected: list[bytes]) -> None:
    async def has_last() -> bool:
        return expected[-1] in await read_all(js, stream)

    await eventually(has_last, within_s=WAIT_S, what=f"{expected[-1]!r} in {stream}")
    assert await read_all(js, stream) == expected, stream


async def expect_difference(js: JetStreamClient, mirror: str, text: str = DIFFERS) -> None:
    async def says_so() -> bool:
        return text in (await link_info(js, mirror)).get("error", {}).get("description", "")

    await eventually(says_so, within_s=WAIT_S, what=f"{mirror} to report that it {text}")


@dataclass(frozen=True)
class Copy:
    """A stream with one source. `step` is 2 if the source selects the even messages."""

    name: str
    origin: str
    options: dict[str, Any] = field(default_factory=dict)
    step: int = 1
    user: str = "near"

    def selection(self, *phases: tuple[str, int]) -> list[bytes]:
        return [payload for prefix, count in phases for payload in payloads(prefix, count)[:: self.step]]


ORIGINS: Final = {"LOG": "limits", "JOBS": "workqueue", "EVENTS": "interest", "FED": "workqueue", "QUEUE": "workqueue"}
FEED: Final = {"name": "FEED", "deliver_subject": "feed"}
COPIES: Final = (
    Copy("PLAIN", "LOG"),
    Copy("FILTERED", "LOG", {"filter_subject": "LOG.even"}, step=2),
    Copy("TRANSFORMED", "LOG", {"subject_transforms": [{"src": "LOG.even", "dest": "other"}]}, step=2),
    Copy("OF_JOBS", "JOBS"),
    Copy("OF_EVENTS", "EVENTS"),
    Copy("OF_CONSUMER", "FED", {"consumer": FEED}),
    Copy("OTHER_ACCOUNT", "LOG", {"external": ACCOUNT}, user="far"),
)


async def publish_everywhere(hub: Site, prefix: str, count: int) -> None:
    async with jetstream_client(hub.server) as js:
        for origin in ORIGINS:
            await publish(js, origin, prefix, count)


async def expect_copies(leaf: Site, *phases: tuple[str, int]) -> None:
    for copy in COPIES:
        async with jetstream_client(leaf.server, copy.user) as js:
            await expect_content(js, copy.name, copy.selection(*phases))
            info = await link_info(js, copy.name)
            assert (info["lag"], info.get("error")) == (0, None), copy.name


@pytest.mark.mixed
@pytest.mark.parametrize("origin_kind", ServerKind, ids=lambda kind: kind.value)
async def test_origin_grows_past_its_lost_tail_while_its_copies_are_away(origin_kind: ServerKind, tmp_path: Path):
    async with two_domains(origin_kind, tmp_path) as (hub, leaf):
        async with jetstream_client(hub.server) as js:
            for origin, retention in ORIGINS.items():
                await js.create_stream(origin, retention=retention)
            await js.create_consumer("FED", "FEED", deliver_subject="feed", ack_policy="flow_control")
            await js.create_consumer("EVENTS", "IDLE")
        async with jetstream_client(leaf.server, "near") as js:
            await wait_for_api(js, "$JS.HUB.API")
            for name, origin in (("MIRROR", "LOG"), ("QUEUE_MIRROR", "QUEUE")):
                await js.api(f"STREAM.CREATE.{name}", name=name, mirror={"name": origin, "external": DOMAIN})
        for copy in COPIES:
            async with jetstream_client(leaf.server, copy.user) as js:
                source = {"name": copy.origin, "external": DOMAIN, **copy.options}
                await js.api(f"STREAM.CREATE.{copy.name}", name=copy.name, sources=[source])
        await publish_everywhere(hub, "kept", KEPT)
        await expect_copies(leaf, ("kept", KEPT))

        await leaf.stop()
        await hub.back_up()
        await publish_everywhere(hub, "lost", LOST)
        await leaf.start()
        await expect_copies(leaf, ("kept", KEPT), ("lost", LOST))
        mirrored = payloads("kept", KEPT) + payloads("lost", LOST)
        async with jetstream_client(leaf.server, "near") as js:
            for mirror in ("MIRROR", "QUEUE_MIRROR"):
                await expect_content(js, mirror, mirrored)
                assert "error" not in await link_info(js, mirror)

        await leaf.stop()
        await hub.go_back()
        await publish_everywhere(hub, "new", NEW)
        await leaf.start()
        await expect_copies(leaf, ("kept", KEPT), ("lost", LOST), ("new", NEW))
        async with jetstream_client(leaf.server, "near") as js, jetstream_client(hub.server) as at_hub:
            await expect_content(js, "MIRROR", mirrored + payloads("new", NEW)[LOST:])
            await expect_difference(js, "MIRROR")
            # A work queue would drop what its mirror passes over, so that mirror stops.
            await expect_difference(js, "QUEUE_MIRROR")
            assert await read_all(js, "QUEUE_MIRROR") == mirrored
            assert (await read_all(at_hub, "QUEUE"))[-NEW:] == payloads("new", NEW)
            assert (await link_info(js, "QUEUE_MIRROR"))["lag"] >= NEW
        log = leaf.server.log_text()
        assert f"'NEAR > PLAIN', origin 'LOG': the origin has lost its messages {KEPT + 1} to {KEPT + LOST}" in log
        assert f"[ERR] JetStream: stream 'NEAR > MIRROR', origin 'LOG': the mirror {DIFFERS}" in log

        await leaf.stop()
        await publish_everywhere(hub, "last", 1)
        await leaf.start()
        await expect_copies(leaf, ("kept", KEPT), ("lost", LOST), ("new", NEW), ("last", 1))
        async with jetstream_client(leaf.server, "near") as js:
            await expect_difference(js, "MIRROR")


@pytest.mark.mixed
@pytest.mark.parametrize("origin_kind", ServerKind, ids=lambda kind: kind.value)
async def test_mirror_tells_a_shorter_origin_from_removed_messages(origin_kind: ServerKind, tmp_path: Path):
    async with two_domains(origin_kind, tmp_path) as (hub, leaf):
        names = ("SHORTER", "TRIMMED", "PURGED")
        async with jetstream_client(hub.server) as js:
            for name in names:
                await js.create_stream(name)
                await publish(js, name, "kept", KEPT)
        await hub.back_up()
        async with jetstream_client(hub.server) as at_hub, jetstream_client(leaf.server, "near") as js:
            await publish(at_hub, "SHORTER", "lost", LOST)
            await wait_for_api(js, "$JS.HUB.API")
            for name in names:
                await js.api(f"STREAM.CREATE.OF_{name}", name=f"OF_{name}", mirror={"name": name, "external": DOMAIN})
                await js.wait_for_messages(f"OF_{name}", (await at_hub.state(name))["messages"])
        await leaf.stop()
        await hub.go_back()
        async with jetstream_client(hub.server) as at_hub:
            await at_hub.api("STREAM.MSG.DELETE.TRIMMED", seq=KEPT)
            await at_hub.api("STREAM.PURGE.PURGED")
            await leaf.start()
            async with jetstream_client(leaf.server, "near") as js:
                await expect_difference(js, "OF_SHORTER")
                for name in names[1:]:

                    async def is_connected(name: str = name) -> bool:
                        return bool((await link_info(js, f"OF_{name}"))["active"] >= 0)

                    await eventually(is_connected, within_s=WAIT_S)
                    await publish(at_hub, name, "new", 1)
                    await expect_content(js, f"OF_{name}", payloads("kept", KEPT) + payloads("new", 1))
                    assert "error" not in await link_info(js, f"OF_{name}")


async def test_origin_is_restored_from_a_backup_or_recreated(fleet: Deployment):
    fleet.start("n1", fleet.jetstream("n1"))
    async with jetstream_client(fleet["n1"]) as js:
        for origin in ("RESTORED", "RECREATED"):
            await js.create_stream(origin)
            await js.create_stream(f"FROM_{origin}", sources=[{"name": origin}])
            await js.api(f"STREAM.CREATE.OF_{origin}", name=f"OF_{origin}", mirror={"name": origin})
            await publish(js, origin, "kept", KEPT)
        backup = await take_snapshot(js, "RESTORED")
        for origin in ("RESTORED", "RECREATED"):
            await publish(js, origin, "lost", LOST)
            for copy in (f"FROM_{origin}", f"OF_{origin}"):
                await js.wait_for_messages(copy, KEPT + LOST)
            await js.api(f"STREAM.DELETE.{origin}")
        assert "error" not in await restore(js, backup.archive, backup)
        await js.create_stream("RECREATED")
        for origin in ("RESTORED", "RECREATED"):
            await publish(js, origin, "new", NEW)
        for origin in ("RESTORED", "RECREATED"):
            everything = payloads("kept", KEPT) + payloads("lost", LOST) + payloads("new", NEW)
            await expect_content(js, f"FROM_{origin}", everything)
        await expect_difference(js, "OF_RESTORED")
        await expect_difference(js, "OF_RECREATED", "differs from its origin from sequence 1 on")


@pytest.mark.parametrize("policy", ["explicit", "all"])
async def test_ack_of_a_lost_message_does_not_acknowledge_its_successor(policy: str, tmp_path: Path):
    site = Site(ServerKind.NATSFLEET, tmp_path / "store", "HUB", "")
    try:
        async with jetstream_client(site.server) as js:
            await js.create_stream("JOBS", retention="limits")
            await js.create_consumer("JOBS", "WORKER", ack_policy=policy)
        await site.back_up()
        async with jetstream_client(site.server) as js:
            await js.publish("JOBS.a", b"lost")
            await js.pull("JOBS", "WORKER")
            lost = await js.next_delivery()
        await site.go_back()
        async with jetstream_client(site.server) as js:
            await js.publish("JOBS.a", b"new")
            await js.pull("JOBS", "WORKER")
            new = await js.next_delivery()
            assert (new.payload, new.reply.split(".")[:7]) == (b"new", lost.reply.split(".")[:7])
            for kind in (b"+ACK", b"+TERM"):
                await js.ack(lost, kind)
                assert (await js.api("CONSUMER.INFO.JOBS.WORKER"))["num_ack_pending"] == 1
        await site.stop()
        await site.start()
        async with jetstream_client(site.server) as js:
            await js.ack(lost)
            assert (await js.api("CONSUMER.INFO.JOBS.WORKER"))["num_ack_pending"] == 1
            await js.ack(new)
            assert (await js.api("CONSUMER.INFO.JOBS.WORKER"))["num_ack_pending"] == 0
    finally:
        site.server.discard()


async def test_mqtt_session_gets_the_message_that_took_a_lost_sequence(fleet: Deployment, tmp_path: Path):
    """The router and its sessions keep running while the jetstream_node returns with an older store."""
    fleet.start("n1", fleet.jetstream("n1") + mqtt_block('ack_wait: "1s"'))
    server, store = fleet["n1"], tmp_path / "n1" / "jetstream"
    async with raw_mqtt(server, version=5) as device, raw_mqtt(server, version=5) as sender:
        await device.connect("device")
        await device.subscribe("commands", 1)
        await sender.connect("sender")
        shutil.copytree(store, tmp_path / "old")
        await sender.send(sender.publish_packet("commands", b"lost", qos=1, id=1))
        lost = await device.next_publish()

        role = server.role_pid("nf-jetstream")
        server.signal(signal.SIGSTOP)
        os.kill(role, signal.SIGKILL)
        await eventually(lambda: role not in server.descendants())
        shutil.rmtree(store)
        (tmp_path / "old").rename(store)
        server.signal(signal.SIGCONT)
        async with jetstream_client(server) as js:
            await js.wait_for_messages("$MQTT_msgs", 0)
            await sender.send(sender.publish_packet("commands", b"new", qos=1, id=2))

            async def is_pending() -> bool:
                consumers = (await js.api("CONSUMER.LIST.$MQTT_msgs"))["consumers"]
                return [consumer["num_ack_pending"] for consumer in consumers] == [1]

            await eventually(is_pending, within_s=WAIT_S)
        await device.send(ack(PUBACK, lost.id))
        assert (await device.next_publish(within_s=WAIT_S)).payload == b"new"
