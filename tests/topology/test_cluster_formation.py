"""A JetStream cluster forms over the configured ports only, among JetStream nodes with the same protocol version."""

import subprocess
import sys

from tests.kit.clusters import cluster_config
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.network_namespaces import network_namespaces
from tests.kit.route_peer import route_peer
from tests.kit.servers import netns_prefix

NODES = ("n1", "n2", "n3")


def connect_error(networks, port):
    """Return the error that n1 gets when it connects to a port of n2."""
    program = f"import socket; socket.create_connection(('{networks.address('n2')}', {port}), 5)"
    command = [*netns_prefix(networks.namespace("n1")), sys.executable, "-c", program]
    return subprocess.run(command, capture_output=True, text=True, check=False).stderr


async def test_r3_survives_a_node_loss_behind_a_firewall(fleet):
    with network_namespaces(NODES) as networks:
        networks.allow_only([4222, 6222, 8222])
        assert "ConnectionRefusedError" in connect_error(networks, 6222)
        assert "OSError" in connect_error(networks, 6223)
        routes = {name: f"{networks.address(name)}:6222" for name in NODES}
        for name in NODES:
            config = fleet.secured_cluster(name, cluster="C", listen=routes[name], routes=routes.values())
            fleet.start(
                name,
                config + fleet.jetstream(name) + "http: 8222",
                listen=f"{networks.address(name)}:4222",
                network=networks.namespace(name),
            )
        async with jetstream_client(fleet["n1"]) as js:
            await js.create_stream_when_ready("S", num_replicas=3)
            assert (await js.publish("S.a"))["seq"] == 1
            fleet.kill((await js.api("STREAM.INFO.S"))["cluster"]["leader"])
        async with jetstream_client(fleet[next(iter(fleet.servers))]) as js:
            await js.wait_for_messages("S", 1)
            assert (await js.publish("S.a"))["seq"] == 2


async def test_servers_without_jetstream_do_not_count_towards_quorum(fleet):
    routes = fleet.addresses(*NODES, "n4", "n5", "n6")
    for name, listen in routes.items():
        config = fleet.secured_cluster(name, cluster="C", listen=listen, routes=routes.values())
        fleet.start(name, config + (fleet.jetstream(name) if name in NODES else ""))
    async with jetstream_client(fleet["n6"]) as js:
        await js.create_stream_when_ready("S", num_replicas=3)
        assert (await js.publish("S.a"))["seq"] == 1


async def test_cluster_protocol_1_peer_is_rejected(fleet):
    fleet.start("n1", cluster_config())
    async with route_peer(fleet["n1"]) as peer:
        await peer.send_handshake("OLD", node_id="ROUTER", keeps_streams=True)
        assert b"JetStream cluster protocol mismatch" in b"".join(await peer.read_until_closed())
    await eventually(lambda: "JetStream cluster protocol mismatch" in fleet["n1"].log_text())
