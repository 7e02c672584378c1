"""The simulated cluster. Its clients are those of the test kit."""

from __future__ import annotations

import json
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any

import trio

from natsfleet.jetstream_node.meta import state_machine
from natsfleet.jetstream_node.storage import meta_store
from natsfleet.shared.engine.operations import META
from natsfleet.shared.process.role_plan import JETSTREAM_ROLE
from tests.faults.history.clients import CONNECTION_ERRORS
from tests.faults.history.records import Stream
from tests.kit.jetstream import JetStreamClient, jetstream_client
from tests.kit.jetstream_clusters import ENCRYPTED_NODE, FAST_PING_CONFIG, node_names
from tests.simulator.edge import Hub, format_hub_config, site_names
from tests.simulator.marks import LeftOutError
from tests.simulator.nodes import MQTT_PORT, ROUTE_PORT, Node, Surroundings
from tests.simulator.scripts import Script
from tests.simulator.streams import (
    OFFERS_TEMPLATE,
    SYNC_INTERVAL_S,
    Setting,
    configure,
    format_tier_config,
    format_tiered_template,
)

TIMEOUT_S = 2.0
ACCOUNT, TENANT_ACCOUNT, TENANT_USER = "APP", "TENANT", "tenant"
LEADER_OF, META_NAME = "@", "meta"
"""A script names a leader as `@ORDERS` or `@meta`."""
FOLLOWERS = ("/1", "/2")
"""`@ORDERS/1` is the first of the other nodes that host the stream."""
SHORT_META_LOG = 3


def encode_body(body: object) -> bytes:
    return body if isinstance(body, bytes) else json.dumps(body).encode()


class Cluster:
    """The node n1 has the tags `n1`, `not-n2`, `not-n3` and so on."""

    def __init__(self, surroundings: Surroundings, script: Script) -> None:
        self.network, self.log, self.settings = surroundings.network, surroundings.log, script.settings
        self.nursery = surroundings.nursery
        self.scheduler = surroundings.scheduler
        self.streams = {stream.name: configure(stream, script.settings) for stream in script.streams}
        self.servers = {name: Node(name, surroundings) for name in node_names(script.nodes)}
        self.hub = Hub(self.servers.values(), surroundings)
        for name in site_names(script.sites):
            self.hub.add_device(name)
        self._keys = {ENCRYPTED_NODE: "key: first, "} if Setting.ENCRYPTION in script.settings else {}
        for node in self.servers.values():
            node.configure(self._write_config(node))
        if Setting.FREQUENT_CHECKPOINTS in script.settings:
            meta_store.CHECKPOINT_ENTRIES = SHORT_META_LOG
            state_machine.STREAMS_PER_STEP = 1

    def _write_config(self, node: Node) -> str:
        def choose(setting: Setting, text: str) -> str:
            return f"{text}, " if setting in self.settings else ""

        routes = ", ".join(f'"nats://{each.host}:{ROUTE_PORT}"' for each in self.servers.values())
        tags = ", ".join(name if name == node.name else f"not-{name}" for name in self.servers)
        interval = choose(Setting.NODE_INTERVAL, f'sync_interval: "{SYNC_INTERVAL_S}s"')
        pool = choose(Setting.ONE_ROUTE, "pool_size: 1")
        routers = choose(Setting.TWO_ROUTERS, "routers: 2")
        mqtt = choose(Setting.MQTT, f'mqtt {{ listen: "{node.host}:{MQTT_PORT}" }}')
        domain, hub = "", ""
        if self.hub.sites:
            domain, hub = "domain: hub, ", format_hub_config(replicas=3, edge=OFFERS_TEMPLATE)
        tiers = ""
        if Setting.TIERS in self.settings:
            tiers = format_tier_config(self.settings, has_sites=bool(self.hub.sites))
            hub += format_tiered_template(self.settings) if self.hub.sites else ""
        granted = choose(Setting.TIERS, 'tiers: "*"')
        limits = f"{{ {granted} }}" if granted else "enabled"
        return f"""{hub}
            {tiers}
            {mqtt}server_tags: [{tags}]
            jetstream {{ {domain}{self._keys.get(node.name, "")}{interval}store_dir: "{node.directory}" }}
            cluster {{ {FAST_PING_CONFIG}{pool}name: C, listen: "{node.host}:{ROUTE_PORT}", routes: [{routes}] }}
            fleet {{ {routers}stream_workers: {2 if Setting.TWO_WORKERS in self.settings else 1} }}
            accounts {{
                {ACCOUNT} {{ jetstream: {limits}, users: [{{user: app, password: app}}] }}
                {TENANT_ACCOUNT} {{
                    jetstream {{ {granted}max_file: 40MB, max_mem: 20MB }}
                    users: [{{user: {TENANT_USER}, password: {TENANT_USER}}}]
                }}
                SYS {{ users: [{{user: sys, password: sys}}] }}
            }}
            system_account: SYS, no_auth_user: app"""

    def change_key(self, node: Node) -> None:
        """The node uses the new key from its next start on."""
        if "second" in (earlier := self._keys.get(node.name, "")):
            raise LeftOutError("the node may still need the key before its present one")
        self._keys[node.name] = f"key: second, {earlier and 'prev_'}{earlier}"
        node.configure(self._write_config(node))

    def build_config(self, stream: Stream) -> dict[str, Any]:
        return {"name": stream.name, "num_replicas": 3, "allow_direct": True, **stream.overrides}

    def find(self, name: str) -> Node | Stream:
        """Resolve a name of a script."""
        if not name.startswith(LEADER_OF):
            return self.servers.get(name) or self.hub.sites.get(name) or self.streams[name]
        group, _, place = name.removeprefix(LEADER_OF).partition("/")
        leader = self._find_leader(group)
        if not place:
            return leader
        hosts = leader.jetstream.meta.machine.assignments[ACCOUNT, group].hosts
        others = [node for node in self.servers.values() if node is not leader]
        followers = [node for node in others if node.jetstream.leaders.local_id in hosts]
        if len(followers) < int(place):
            raise LeftOutError(f"{group} has {len(followers)} follower(s)")
        return followers[int(place) - 1]

    def _find_leader(self, name: str) -> Node:
        """Of two nodes that consider themselves leader, the later term counts."""
        terms: dict[Node, int] = {}
        for node in self.servers.values():
            if JETSTREAM_ROLE in node.roles and (core := node.jetstream):
                assignment = core.meta.machine.assignments.get((ACCOUNT, name))
                group = META if name == META_NAME else assignment and assignment.group
                if group is not None and core.leaders.is_leader(group):
                    terms[node] = core.leaders.term(group)
        if not terms:
            raise LeftOutError(f"{name} has no leader")
        return max(terms, key=terms.__getitem__)

    def client(self, name: str, user: str = "app") -> AbstractAsyncContextManager[JetStreamClient]:
        return jetstream_client(self.servers[name], user)

    async def request(
        self, via: str, subject: str, body: object = b"", *, user: str = "app", headers: bytes = b""
    ) -> dict[str, Any]:
        """Send a request on a new connection. Without a response, return an error as the API would."""
        with suppress(*CONNECTION_ERRORS), trio.move_on_after(TIMEOUT_S):
            async with self.client(via, user) as js:
                response = await js.request(subject, encode_body(body), headers=headers)
                return response.json() if response.payload else {"error": {"description": "no responders"}}
        return {"error": {"description": "no answer"}}

    async def change(self, via: str, call: str, body: object = b"", *, user: str = "app") -> bool:
        """Call the JetStream API, log the outcome, and return whether the call has succeeded."""
        error = (await self.request(via, f"$JS.API.{call}", body, user=user)).get("error")
        self.log.write("client", f"{call} through {via}: {error['description'] if error else 'ok'}")
        return not error
