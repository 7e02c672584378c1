"""The connections between the JetStream roles, and the relay through the routers that replaces them."""

import os
import re
import signal
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio

from tests.kit.deployments import ROUTE_PASSWORD, deployment
from tests.kit.eventually import eventually
from tests.kit.fault_proxy import fault_proxy_to
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster
from tests.kit.monitoring import count_cluster_bytes, get
from tests.kit.servers import ServerKind

PAYLOAD = b"a secret order" * 4000
MESSAGES = 20
REQUEST = b'"requests_raft":true'


class ProxiedCluster(JetStreamCluster):
    """The nodes reach each other only through proxies, and need a password."""

    def __init__(self, fleet, *, has_tls, more):
        super().__init__(fleet)
        self.proxies, self.has_tls, self.more = {}, has_tls, more
        self.certified_host = "127.0.0.1"

    def _cluster_block(self, name):
        urls = ", ".join(f'"nats://route:{ROUTE_PASSWORD}@127.0.0.1:{proxy.port}"' for proxy in self.proxies.values())
        return f"""cluster {{
            name: C, listen: "{self.routes[name]}", advertise: "127.0.0.1:{self.proxies[name].port}", routes: [{urls}]
            authorization {{ user: route, password: "{ROUTE_PASSWORD}", timeout: 10 }}
            {self.fleet.tls(name, host=self.certified_host) if self.has_tls else ""}
            {self.more}
        }}
        """

    def reload(self, name):
        config = self._config(name, jetstream="", more="") + self._cluster_block(name)
        self.fleet.reload(name, f"server_name: {name}\n{config}")

    def count_events(self, name, peer, event):
        return self.fleet[name].log_text().count(f"Raft connection to {peer} {event}")

    async def wait_connected(self, name="n1", *, times=1):
        for peer in set(self.names) - {name}:
            await eventually(lambda peer=peer: self.count_events(name, peer, "created") >= times, within_s=RECOVERY_S)

    async def is_relayed(self):
        """Publish at the leader n1, and return whether its routes have carried the payloads."""

        async def count_bytes():
            return sum(route["out_bytes"] for route in (await get(self.fleet["n1"], "/routez")).json()["routes"])

        await self.transfer_leadership("ORDERS", to="n1", via="n1")
        before = await count_bytes()
        async with self.client("n1") as js:
            for _ in range(MESSAGES):
                assert "seq" in await js.publish("ORDERS.new", PAYLOAD)
        return await count_bytes() - before > MESSAGES * len(PAYLOAD) / 2

    async def wait_direct(self):
        async def is_direct():
            return not await self.is_relayed()

        await eventually(is_direct, within_s=RECOVERY_S)


@asynccontextmanager
async def proxied_cluster(folder, *, has_tls=False, more=""):
    with deployment(ServerKind.NATSFLEET, folder) as fleet:
        async with AsyncExitStack() as stack:
            cluster = ProxiedCluster(fleet, has_tls=has_tls, more=more)
            for name, address in cluster.routes.items():
                cluster.proxies[name] = await stack.enter_async_context(fault_proxy_to(int(address.partition(":")[2])))
                cluster.proxies[name].record()
            await cluster.start()
            await cluster.seed(num_replicas=3)
            await cluster.transfer_leadership("ORDERS", to="n1", via="n1")
            yield cluster


@pytest.mark.parametrize("has_tls", [False, True])
async def test_packets_bypass_the_routers_with_the_protection_of_a_route(tmp_path, has_tls):
    async with proxied_cluster(tmp_path, has_tls=has_tls) as cluster:
        await cluster.wait_connected()
        await cluster.wait_direct()
        assert await count_cluster_bytes(cluster.fleet["n1"], "sent") > MESSAGES * len(PAYLOAD)
        for name in cluster.names:  # The proxies record only what the dialers send.
            await cluster.transfer_leadership("ORDERS", to=name, via=name)
            async with cluster.client(name) as js:
                await js.publish("ORDERS.new", PAYLOAD)
        await cluster.wait_caught_up("ORDERS", via="n1")
        assert any(proxy.has_carried(PAYLOAD[:100]) for proxy in cluster.proxies.values()) != has_tls


async def test_reload_with_a_new_certificate_authenticates_the_connections_again(tmp_path):
    async with proxied_cluster(tmp_path, has_tls=True) as cluster:
        await cluster.wait_connected()
        cluster.reload("n1")
        await eventually(lambda: cluster.count_events("n2", "n1", "closed"), within_s=RECOVERY_S)
        await cluster.wait_connected(times=2)
        await cluster.wait_direct()


async def test_failing_dials_are_logged_once_with_their_cause(tmp_path):
    async with proxied_cluster(tmp_path, has_tls=True) as cluster:
        await cluster.wait_connected()
        cluster.certified_host = "127.0.0.9"
        for name in cluster.names:
            cluster.reload(name)
        warning = r"\[WRN\] The routers relay Raft packets for n\d: .*127\.0\.0\.1"
        await eventually(lambda: re.search(warning, cluster.fleet.logs()), within_s=RECOVERY_S)
        assert await cluster.is_relayed()
        assert len(re.findall(warning, cluster.fleet["n1"].log_text())) <= 2


async def test_compressed_routes_keep_the_relay(tmp_path):
    async with proxied_cluster(tmp_path, more="compression: s2_fast") as cluster:
        assert await cluster.is_relayed()
        assert not any(proxy.has_carried(REQUEST) for proxy in cluster.proxies.values())


async def test_silent_connections_are_closed_and_dialed_again(tmp_path):
    async with proxied_cluster(tmp_path) as cluster:
        await cluster.wait_connected()
        for proxy in cluster.proxies.values():
            proxy.blackhole(lambda sent: REQUEST in sent)
        await cluster.check_serving()
        assert "closed: Stale Connection" in cluster.fleet.logs()
        await cluster.wait_connected(times=2)


async def test_health_fails_while_the_connections_crawl_but_liveness_and_readiness_do_not(tmp_path):
    async def has_fault(name, reason):
        return reason in (await get(cluster.fleet[name], "/healthz?stream=ORDERS&account=APP")).json().get("error", "")

    async with proxied_cluster(tmp_path) as cluster, cluster.client("n1") as js:
        await cluster.wait_connected()
        await cluster.wait_direct()
        for proxy in cluster.proxies.values():
            proxy.crawl(lambda sent: REQUEST in sent)
        await js.send("ORDERS.new", PAYLOAD)
        await eventually(lambda: has_fault("n1", "its entries are not being committed"), within_s=RECOVERY_S)
        for name in ("n2", "n3"):
            await eventually(lambda name=name: has_fault(name, "does not receive its leader's"), within_s=RECOVERY_S)
        for server in cluster.servers.values():
            assert (await get(server, "/healthz")).status == 503
            assert (await get(server, "/healthz?js-enabled-only=true")).status == 200
            assert (await get(server, "/healthz?js-server-only=true")).status == 200

        for proxy in cluster.proxies.values():
            proxy.crawl(lambda sent: False)
        assert "seq" in (await js.client.expect_message()).json()
        await cluster.wait_healthy()


async def test_leader_with_a_hung_router_is_replaced(tmp_path):
    async with proxied_cluster(tmp_path) as cluster:
        await cluster.wait_connected()
        os.kill(cluster.fleet["n1"].role_pid("nf-router"), signal.SIGSTOP)
        await cluster.wait_for_new_leader("ORDERS", via="n2", excluding=["n1"])
        await cluster.check_serving(at="n2")


@pytest.mark.parametrize("role", ["nf-router", "nf-jetstream"])
async def test_connections_return_after_a_crash(tmp_path, role):
    async with proxied_cluster(tmp_path) as cluster:
        await cluster.wait_connected()
        os.kill(cluster.fleet["n1"].role_pid(role), signal.SIGKILL)
        await cluster.wait_connected(times=2)
        await cluster.wait_healthy()
        await cluster.wait_direct()


async def test_router_refuses_a_wrong_password_and_a_server_without_a_route(tmp_path):
    async with proxied_cluster(tmp_path) as cluster:
        await cluster.wait_connected()
        member = (await get(cluster.fleet["n2"], "/varz")).json()["server_id"]
        for password, server_id in (("wrong", member), (ROUTE_PASSWORD, "stranger")):
            async with await trio.open_tcp_stream("127.0.0.1", cluster.proxies["n1"].port) as stream:
                connect = f'CONNECT {{"user":"route","pass":"{password}","cluster":"C"}}\r\n'
                await stream.send_all(
                    b'%sINFO {"server_id":"%s",%s}\r\n' % (connect.encode(), server_id.encode(), REQUEST)
                )
                with trio.fail_after(RECOVERY_S):
                    received = b"".join([data async for data in stream])
            assert b"+OK" not in received and b"RS+" not in received
            assert (b"Authorization Violation" in received) == (password == "wrong")
