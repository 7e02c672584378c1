"""Gateway discovery, gossip and validation."""

from __future__ import annotations

import json
from typing import Any

import pytest

from natsfleet.shared.cluster.gateways.protocol import GatewayInfo, LocalGateway
from natsfleet.shared.cluster.gateways.remote_clusters import (
    CLUSTERS_MAX,
    Action,
    ClusterPeer,
    Connection,
    Reject,
    RemoteClusters,
    SendLine,
    Solicit,
    SwitchInterestMode,
)
from natsfleet.shared.cluster.links.handshake import ServerConnect
from natsfleet.shared.cluster.reply_hashes import gateway_reply_prefix
from natsfleet.shared.wire.close_reasons import CloseReason

LOCAL = LocalGateway(
    server_id="AID",
    server_name="A1",
    version="2.15.1",
    go="",
    host="127.0.0.1",
    port=7222,
    headers=True,
    max_payload_bytes=1024,
    name="GA",
    auth_required=False,
)


def clusters(*, reject_unknown: bool = False, **configured: str) -> RemoteClusters:
    urls = {name: (url,) for name, url in configured.items()}
    return RemoteClusters(LOCAL, configured=urls, reject_unknown=reject_unknown)


def outbound(cid: int = 5, name: str = "GB", *urls: str) -> Connection:
    info = GatewayInfo(server_id=f"{name}ID", gateway=name, urls=urls)
    return Connection(cid=cid, name=name, outbound=True, info=info, ip="127.0.0.1", port=1)


def inbound(cid: int = 6, name: str = "GB", *urls: str) -> Connection:
    info = GatewayInfo(server_id=f"{name}ID", gateway=name, urls=urls)
    return Connection(cid=cid, name=name, outbound=False, info=info, ip="127.0.0.1", port=1)


def sent_infos(actions: list[Action]) -> list[tuple[int, dict[str, Any]]]:
    return [(action.cid, json.loads(action.line[5:])) for action in actions if isinstance(action, SendLine)]


def test_local_cluster_is_ignored_in_config() -> None:
    assert clusters(GA="nats://h:1", GB="nats://h:2").names == ("GB",)


def test_inbound_gateway_triggers_outbound() -> None:
    remotes = clusters()
    assert remotes.join(inbound(6, "GB", "h:1", "h:2", "no port")) == [Solicit(name="GB")]
    assert (remotes.urls("GB"), remotes.is_configured("GB"), remotes.has_inbound("GB")) == (("h:1", "h:2"), False, True)
    assert remotes.join(inbound(7, "GB", "h:3")) == []
    assert remotes.addresses("GB") == ("h:1", "h:2", "h:3")


def test_inbound_gateway_receives_gossip() -> None:
    remotes = clusters(GB="nats://u:p@h:1", GC="nats://h:2")
    [(cid, info)] = sent_infos(remotes.join(inbound(6, "GC")))
    assert (cid, info["gateway"], info["gateway_urls"], info["gateway_cmd"]) == (6, "GB", ["h:1"], 1)


def test_peers_receive_gossip_after_outbound_connects() -> None:
    remotes = clusters(GB="nats://h:1")
    assert remotes.update_peer("A2ID", ClusterPeer(cid=1, server_name="A2", url="")) == []
    [(cid, info)] = sent_infos(remotes.join(outbound(5, "GB", "h:2")))
    assert (cid, info["server_id"], info["gateway"], info["gateway_urls"]) == (1, "GWAID", "GB", ["h:1", "h:2"])
    assert [
        cid for cid, _ in sent_infos(remotes.update_peer("A3ID", ClusterPeer(cid=2, server_name="A3", url="")))
    ] == [2]


def test_unchanged_peer_receives_gossip_once() -> None:
    remotes = clusters(GB="nats://h:1")
    remotes.join(outbound(5))
    assert [
        cid for cid, _ in sent_infos(remotes.update_peer("A2ID", ClusterPeer(cid=1, server_name="A2", url="")))
    ] == [1]
    assert remotes.update_peer("A2ID", ClusterPeer(cid=1, server_name="A2", url="")) == []
    # The route used for gossip was replaced.
    assert [
        cid for cid, _ in sent_infos(remotes.update_peer("A2ID", ClusterPeer(cid=2, server_name="A2", url="")))
    ] == [2]


def test_local_urls_are_announced_to_gateways() -> None:
    remotes = clusters(GB="nats://h:1")
    remotes.join(inbound(6))
    [(cid, info)] = sent_infos(remotes.update_peer("A2ID", ClusterPeer(cid=1, server_name="A2", url="h:9")))
    assert (cid, info["gateway"], info["gateway_urls"]) == (6, "GA", ["127.0.0.1:7222", "h:9"])
    assert remotes.update_peer("A2ID", ClusterPeer(cid=1, server_name="A2", url="h:9")) == []
    [(_, info)] = sent_infos(remotes.remove_peer("A2ID"))
    assert info["gateway_urls"] == ["127.0.0.1:7222"]
    assert remotes.remove_peer("A2ID") == []


def test_gossip_discovers_clusters() -> None:
    remotes = clusters(GB="nats://h:1")
    remotes.join(outbound())
    gossip = GatewayInfo(gateway="GC", urls=("h:7",), command=1)
    assert remotes.handle_info(5, gossip) == [Solicit(name="GC")]
    assert (
        remotes.handle_info(5, gossip) == []
        and remotes.discover("GA", ["h:7"]) == []
        and remotes.discover("GD", []) == []
    )
    remotes.forget("GC")
    assert remotes.names == ("GB",)
    remotes.forget("GB")
    assert remotes.names == ("GB",)


def test_reject_unknown_cluster() -> None:
    remotes = clusters(reject_unknown=True, GB="nats://h:1")
    assert remotes.discover("GC", ["h:7"]) == []
    rejection = remotes.validate_connect(ServerConnect(gateway="GC", user="", password=""))
    assert rejection is not None and rejection.text == 'Connection to gateway "GA" rejected'
    assert remotes.validate_connect(ServerConnect(gateway="GB", user="", password="")) is None


def test_local_cluster_name_is_rejected() -> None:
    rejection = clusters().validate_connect(ServerConnect(gateway="GA", user="", password=""))
    assert rejection is not None and rejection.reason == CloseReason.WRONG_GATEWAY


def test_discovered_clusters_are_bounded() -> None:
    remotes = clusters()
    for index in range(CLUSTERS_MAX + 10):
        remotes.discover(f"G{index}", ["h:1"])
    assert len(remotes.names) == CLUSTERS_MAX


@pytest.mark.parametrize(
    ("info", "reason", "text"),
    [
        (GatewayInfo(), CloseReason.INCORRECT_PORT, 'Attempt to connect to gateway "GB" using wrong port'),
        (
            GatewayInfo(gateway="GX"),
            CloseReason.WRONG_GATEWAY,
            'Connection from "GA" rejected, wanted to connect to "GB", this is "GX"',
        ),
        (GatewayInfo(gateway="GB", server_name="A1"), CloseReason.DUPLICATE_SERVER_NAME, ""),
        (GatewayInfo(gateway="GB", server_name="A2"), CloseReason.DUPLICATE_SERVER_NAME, ""),
    ],
)
def test_outbound_peer_is_validated(info: GatewayInfo, reason: CloseReason, text: str) -> None:
    remotes = clusters(GB="nats://h:1")
    remotes.update_peer("A2ID", ClusterPeer(cid=1, server_name="A2", url=""))
    rejection = remotes.validate_outbound(info, expected="GB")
    assert rejection is not None and (rejection.reason, rejection.text) == (reason, text)


def test_duplicate_outbound_is_rejected() -> None:
    remotes, info = clusters(GB="nats://h:1"), GatewayInfo(gateway="GB")
    assert remotes.validate_outbound(info, expected="GB") is None
    remotes.join(outbound())
    rejection = remotes.validate_outbound(info, expected="GB")
    assert rejection is not None and rejection.duplicate_of == "GB"
    assert remotes.leave(5) == outbound() and remotes.leave(5) is None
    assert remotes.validate_outbound(info, expected="GB") is None


def test_interest_mode_commands() -> None:
    remotes = clusters(GB="nats://h:1")
    remotes.join(outbound())
    remotes.join(inbound())
    start = GatewayInfo(gateway="GB", command=2, account=b"X")
    assert remotes.handle_info(5, start) == [SwitchInterestMode(cid=5, account=b"X", complete=False)]
    assert remotes.handle_info(5, GatewayInfo(gateway="GB", command=3, account=b"X")) == [
        SwitchInterestMode(cid=5, account=b"X", complete=True)
    ]
    assert remotes.handle_info(6, start) == [] and remotes.handle_info(5, GatewayInfo(gateway="GB", command=77)) == []
    [action] = remotes.handle_info(5, GatewayInfo(gateway="GB", command=3))
    assert isinstance(action, Reject)
    assert action.text == "Account absent from receive-all-subscriptions-complete command"


def test_cluster_name_change_is_rejected() -> None:
    remotes = clusters(GB="nats://h:1")
    remotes.join(outbound())
    [action] = remotes.handle_info(5, GatewayInfo(gateway="GX"))
    assert isinstance(action, Reject) and action.reason == CloseReason.WRONG_GATEWAY


def test_reply_prefix_matches_nats_server() -> None:
    server_id = "NCVWILZDXTX4HA6IOC4VEBGMKDPPWFQWXL2P2SAN5UBGLKCSJUGR2XWC"
    assert gateway_reply_prefix(cluster="GA", server_id=server_id) == b"_GR_.F2cAWZ.oWbmdX."


def test_addresses_that_a_cluster_no_longer_advertises_are_forgotten() -> None:
    remotes = clusters(GB="nats://10.0.0.1:7222")
    remotes.join(outbound(5, "GB", "10.0.0.2:7222", "10.0.0.3:7222"))
    remotes.handle_info(5, outbound(5, "GB", "10.0.0.3:7222", "10.0.0.4:7222").info)
    assert remotes.addresses("GB") == ("10.0.0.1:7222", "10.0.0.3:7222", "10.0.0.4:7222")
