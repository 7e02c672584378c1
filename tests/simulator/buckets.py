"""Clients write the hub's buckets, which every site mirrors. Once the faults end, each mirror must equal its bucket."""

from __future__ import annotations

import itertools
import re

from tests.kit.jetstream import header_block
from tests.simulator.cluster import Cluster
from tests.simulator.edge import Site, read_stream
from tests.simulator.marks import action
from tests.simulator.nodes import Node
from tests.simulator.streams import BUCKETS, OFFERS, SETTINGS

KEYS = 4
_DELETION = header_block("KV-Operation: DEL")


async def read_bucket(node: Node, bucket: str) -> dict[str, str] | None:
    """Return the keys that have a value, or None unless the read was complete."""
    if (messages := await read_stream(node, f"KV_{bucket}")) is None:
        return None
    values = {}
    for message in messages:
        subject = re.search(rb"Nats-Subject: (\S+)", message.header)[1].decode()
        values[subject.rpartition(".")[2]] = message.payload.decode()
    return {key: value for key, value in values.items() if value}


class Buckets:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._values = itertools.count(1)

    @action
    async def put(self, via: Node, key: int) -> None:
        await self.write_value(via.name, SETTINGS, str(key))

    @action
    async def put_expiring(self, via: Node, key: int) -> None:
        await self.write_value(via.name, OFFERS, str(key))

    @action
    async def delete_key(self, via: Node, key: int) -> None:
        await self._write(via.name, f"$KV.{SETTINGS}.{key}", b"", headers=_DELETION)

    @action
    async def compact_key(self, via: Node, key: int) -> None:
        """Delete a key, and remove its marker as `nats kv compact` does."""
        await self.delete_key(via, key)
        await self.purge_key(via, key)

    @action
    async def purge_key(self, via: Node, key: int) -> None:
        """Remove a key without a marker."""
        await self._cluster.change(via.name, f"STREAM.PURGE.KV_{SETTINGS}", {"filter": f"$KV.{SETTINGS}.{key}"})

    @action
    async def purge_bucket(self, via: Node) -> None:
        await self._cluster.change(via.name, f"STREAM.PURGE.KV_{SETTINGS}")

    async def write_value(self, via: str, bucket: str, key: str) -> bool:
        """No two values are the same."""
        return await self._write(via, f"$KV.{bucket}.{key}", b"%d" % next(self._values))

    async def _write(self, via: str, subject: str, value: bytes, *, headers: bytes = b"") -> bool:
        error = (await self._cluster.request(via, subject, value, headers=headers)).get("error")
        outcome = error["description"] if error else "ok"
        self._cluster.log.write("client", f"{subject} = {value.decode() or 'deleted'} through {via}: {outcome}")
        return not error

    async def fill(self, via: str) -> bool:
        return all([await self.write_value(via, SETTINGS, str(key)) for key in range(KEYS)])

    async def find_difference(self, site: Site, via: str) -> str:
        for bucket in BUCKETS:
            at_hub, at_site = await read_bucket(self._cluster.servers[via], bucket), await read_bucket(site, bucket)
            if at_hub is None or at_site is None:
                return f"{bucket} cannot be read at {'the hub' if at_hub is None else site.name}"
            if at_hub != at_site:
                return f"{bucket} has {at_hub} at the hub, and {at_site} at {site.name}"
        return ""
