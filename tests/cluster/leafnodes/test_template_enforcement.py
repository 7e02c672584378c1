"""The hub holds a site to the filters, the subjects and the limits of its template, whatever the site does."""

from __future__ import annotations

import json
import os
import random
import re
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from natsfleet.router.edge.site_connections import CONNECTIONS_MAX
from natsfleet.shared.wire import edge
from tests.cluster.leafnodes.test_enrolment import REVOKED
from tests.cluster.leafnodes.test_site_rights import CONSUMER_REQUEST, ScriptedSite
from tests.kit.deployments import Deployment
from tests.kit.edge_hub import Device, EdgeHub
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, jetstream_client
from tests.kit.monitoring import get
from tests.kit.servers import Server
from tests.kit.site_matrix import ACCOUNT_HASH, DOWN, NEIGHBOUR, SITE, Case

LIMIT_BYTES = 256 << 10
MESSAGE_BYTES = 8 << 10
GROWTH_BYTES_MAX = 48 << 20
STEPS = 120
SECRET = "secret-of-others"
TEMPLATE = """
max_copy_bytes: 256KB
streams {
  EVENTS { subjects: ["events.{{site()}}.>"], hub {} }
  COMMANDS {
    mirror {
      name: COMMANDS
      subject_transforms: [{ src: "cmd.{{site()}}.>", dest: "own.>" }, { src: "cmd.all.*", dest: "all.$1" }]
    }
    hub { subjects: ["cmd.>"] }
  }
  ALERTS { mirror { name: COMMANDS, filter_subject: "cmd.alert.{{site()}}" } }
}
buckets { codes { mirror { name: codes, filter_subject: "$KV.codes.{{site()}}.>" }, hub {} } }
"""
OWN = (f"cmd.{SITE}.open", "cmd.all.open", f"cmd.alert.{SITE}", f"$KV.codes.{SITE}.door")
FOREIGN = (f"cmd.{NEIGHBOUR}.open", "cmd.all.open.safe", f"cmd.alert.{NEIGHBOUR}", f"$KV.codes.{NEIGHBOUR}.door")


async def publish_commands(center: JetStreamClient) -> None:
    for subject in FOREIGN:
        assert "seq" in await center.publish(subject, SECRET.encode())
    for subject in OWN:
        assert "seq" in await center.publish(subject, b"granted")


async def list_subjects(js: JetStreamClient, stream: str) -> set[str]:
    return set((await js.api(f"STREAM.INFO.{stream}", subjects_filter=">"))["state"].get("subjects") or ())


async def is_at_limit(center: JetStreamClient) -> bool:
    (source,) = (await center.api(f"STREAM.INFO.EVENTS_{SITE}"))["sources"]
    return "max_copy_bytes" in source.get("error", {}).get("description", "")


def request_mirror(stream: str, *, reply: str = "mirror", padding: int = 0, **config: Any) -> Case:
    body = json.dumps({"stream_name": stream, "config": {"deliver_subject": f"{DOWN}.mirror", **config}})
    return Case(f"{edge.MIRROR_API}.CONSUMER.CREATE.{stream}", body + " " * padding, reply)


def measure_memory(node: Server) -> int:
    pages = [int(Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in node.descendants()]
    return sum(pages) * os.sysconf("SC_PAGE_SIZE")


def measure_disk(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())


class GeneratedSite:
    """A site that ignores its template. `rng` chooses what it does next."""

    def __init__(self, node: Server, device: Device, stack: AsyncExitStack, rng: random.Random) -> None:
        self._node, self._device, self._stack, self._rng = node, device, stack, rng
        self._connections: list[ScriptedSite] = []
        self._answered: set[str] = set()
        self._consumer_seqs: dict[str, int] = {}
        self._seq = 0
        self._requests = 0

    @property
    def link(self) -> ScriptedSite:
        return self._connections[-1]

    def list_received(self) -> list[bytes]:
        return [item for each in self._connections for item in each.received]

    async def take_step(self) -> None:
        await self._rng.choice((self.reconnect, self.ask_for_mirror, self.ask_for_mirror, self.flood, self.deliver))()

    async def reconnect(self) -> None:
        """The earlier connection mostly stays open."""
        if self._connections and self._rng.random() < 0.2:
            await self.link.aclose()
        self._connections.append(ScriptedSite(self._node, self._device))
        self._stack.push_async_callback(self.link.aclose)
        await self.link.log_in()

    def _vary(self, subject: str) -> str:
        tokens = subject.split(".")
        at = self._rng.randrange(len(tokens))
        widened = ([*tokens[:at], ">"], [*tokens[:at], "*", *tokens[at + 1 :]])
        return ".".join(self._rng.choice((tokens, *widened)))

    async def ask_for_mirror(self) -> None:
        stream, prefix = self._rng.choice((("COMMANDS", "cmd."), ("KV_codes", "$KV.")))
        subjects = [each for each in (*OWN, *FOREIGN) if each.startswith(prefix)]
        own, other = subjects[0], self._vary(self._rng.choice(subjects))
        configs: list[dict[str, Any]] = [
            {},
            {"filter_subject": other},
            {"filter_subjects": [own, other]},
            {"filter_subjects": [own, ""]},
            {"filter_subject": own, "filter_subjects": [other]},
            {"filter_subject": f"{own} {other}"},
        ]
        await self.open_mirror(stream, **self._rng.choice(configs))

    async def open_mirror(self, stream: str, **config: Any) -> None:
        """A request is dropped while too many others wait, so it is repeated."""
        self._requests += 1
        request = request_mirror(stream, reply=f"mirror.{self._requests}", **config)
        response = re.compile(rf"[LH]MSG mirror\.{self._requests} ".encode())

        async def is_answered() -> bool:
            await self.link.send([b""])
            if any(map(response.match, self.link.received)):
                return True
            await self.link.send([request])
            return False

        await eventually(is_answered, within_s=20)

    async def flood(self) -> None:
        small, large = request_mirror("COMMANDS"), request_mirror("COMMANDS", padding=1_000_000)
        await self.link.send([small] * 12 + [large] * 4)
        await self.reconnect()

    async def deliver(self) -> None:
        """Answer the hub's source, and send it messages without regard to flow control."""
        await self.link.send([b""])
        pattern = re.compile(CONSUMER_REQUEST.encode(), re.DOTALL)
        requests = list(filter(None, map(pattern.match, self.link.received)))
        if not requests:
            return
        config = json.loads(requests[-1][2])["config"]
        to = config["deliver_subject"]
        if to not in self._answered:
            self._answered.add(to)
            await self.link.send([Case(requests[-1][1].decode(), json.dumps({"config": config}))])
        if to not in self.link.list_interest():
            return
        foreign = [self._vary(f"events.{NEIGHBOUR}.door") for _ in range(8)]
        for subject in (*foreign, *FOREIGN, *[f"events.{SITE}.door"] * 20):
            self._seq += 1
            consumer_seq = self._consumer_seqs[to] = self._consumer_seqs.get(to, 0) + 1
            ack = f"$JS.ACK.{SITE}.{ACCOUNT_HASH}.EVENTS.source.1.{self._seq}.{consumer_seq}.{self._seq}.0"
            await self.link.send([Case(to, "x" * MESSAGE_BYTES, f"{ack}@{subject}")])


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 12))])
async def test_site_that_ignores_its_template_stays_within_its_rights_and_limits(fleet: Deployment, seed: int) -> None:
    hub = EdgeHub(fleet, edge=TEMPLATE)
    node, device = fleet["n1"], Device((await hub.add(SITE))["token"])
    async with AsyncExitStack() as stack:
        center = await stack.enter_async_context(jetstream_client(node))
        await publish_commands(center)
        site = GeneratedSite(node, device, stack, random.Random(seed))
        await site.reconnect()
        memory_bytes, disk_bytes = measure_memory(node), measure_disk(fleet.folder / "n1")
        for _ in range(STEPS):
            await site.take_step()
        await publish_commands(center)

        async def is_full() -> bool:
            await site.deliver()
            return await is_at_limit(center)

        await eventually(is_full, within_s=30)
        await site.open_mirror("COMMANDS", filter_subjects=list(OWN[:3]))
        await site.link.expect(rf"LMSG {re.escape(DOWN)}\.mirror .*@cmd\.alert\.{SITE} .*granted")

        assert [item for item in site.list_received() if SECRET.encode() in item] == []
        assert await list_subjects(center, f"EVENTS_{SITE}") == {f"events.{SITE}.door"}
        assert (await center.state(f"EVENTS_{SITE}"))["bytes"] < LIMIT_BYTES + 2 * MESSAGE_BYTES
        assert "has a subject that its site may not use" in node.log_text()
        assert 1 < (await get(node, "/leafz")).json()["leafnodes"] <= CONNECTIONS_MAX
        assert measure_memory(node) - memory_bytes < GROWTH_BYTES_MAX
        assert measure_disk(fleet.folder / "n1") - disk_bytes < GROWTH_BYTES_MAX

        await hub.run("revoke", SITE)

        async def is_disconnected() -> bool:
            return bool((await get(node, "/leafz")).json()["leafnodes"] == 0)

        await eventually(is_disconnected)
        assert await device.try_login(node) == REVOKED


async def test_sites_get_their_filtered_mirrors_and_lose_nothing_at_their_limit(fleet: Deployment) -> None:
    hub = EdgeHub(fleet, edge=TEMPLATE)
    async with AsyncExitStack() as stack:
        shop = await stack.enter_async_context(jetstream_client(await hub.enrol(SITE)))
        north = await stack.enter_async_context(jetstream_client(await hub.enrol(NEIGHBOUR)))
        center = await stack.enter_async_context(jetstream_client(fleet["n1"]))
        await publish_commands(center)
        for stream, subjects in {
            "COMMANDS": {"own.open", "all.open"},
            "ALERTS": {OWN[2]},
            "KV_codes": {OWN[3]},
        }.items():
            await shop.wait_for_messages(stream, len(subjects))
            assert await list_subjects(shop, stream) == subjects

        count, stored = 48, LIMIT_BYTES // MESSAGE_BYTES
        for _ in range(count):
            await shop.publish(f"events.{SITE}.door", b"x" * MESSAGE_BYTES)
        await eventually(lambda: is_at_limit(center))
        await center.wait_for_messages(f"EVENTS_{SITE}", stored)
        await north.publish(f"events.{NEIGHBOUR}.door")
        await center.wait_for_messages(f"EVENTS_{NEIGHBOUR}", 1)
        await center.api(f"STREAM.PURGE.EVENTS_{SITE}")
        await center.wait_for_messages(f"EVENTS_{SITE}", count - stored)


async def test_consumer_from_before_a_narrower_filter_is_deleted(fleet: Deployment) -> None:
    hub = EdgeHub(fleet, edge=f"{TEMPLATE}\nmirror: COMMANDS")
    site = ScriptedSite(fleet["n1"], Device((await hub.add(SITE))["token"]))
    async with AsyncExitStack() as stack:
        center = await stack.enter_async_context(jetstream_client(fleet["n1"]))
        stack.push_async_callback(site.aclose)
        await publish_commands(center)
        await site.log_in()
        await site.send([request_mirror("COMMANDS")])
        await site.expect(f"LMSG .*{SECRET}")
        hub.reload(TEMPLATE)
        await site.log_in()

        async def is_deleted() -> bool:
            await site.send([b""])
            return not await center.try_api(f"CONSUMER.INFO.COMMANDS.{edge.format_mirror_consumer(SITE)}")

        await eventually(is_deleted, within_s=8)
        await site.send([request_mirror("COMMANDS", reply="again")])
        assert b"only these subjects" in (await site.expect("[LH]MSG again .*"))[0]
