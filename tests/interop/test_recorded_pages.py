"""Check that monitoring responses have the same fields and types as those recorded from nats-server."""

from __future__ import annotations

import signal
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any

import pytest

from tests.kit.certificates import CertificateAuthority
from tests.kit.clusters import connected_client
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import CONVERGE_TIMEOUT_S
from tests.kit.json_shape import differences
from tests.kit.monitoring import get
from tests.kit.raw_client import open_connection, raw_client
from tests.kit.recorded_pages import GOLDEN_DIR, load_recorded_page
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.system_client import SystemClient
from tests.kit.topologies import (
    CLIENT,
    STORE,
    Servers,
    accounts,
    cluster,
    gateways,
    operator_mode,
    replicated,
    single,
    wait_for_closed_connections,
)
from tests.kit.websocket_client import websocket_client

Topology = Callable[[ServerKind], AbstractAsyncContextManager[Servers]]

RECORDED_REQUESTS: Mapping[Topology, Mapping[str, Mapping[str, str]]] = {
    single: {
        "n1": {
            "varz-single": "/varz",
            "connz-single": "/connz",
            "connz-single-subsdetail-auth": "/connz?subs=detail&auth=1",
            "connz-single-closed": "/connz?state=closed&subs=1",
            "subsz-single": "/subsz",
            "subsz-single-detail": "/subsz?subs=1&limit=3",
            "accountz-single": "/accountz",
            "accountz-single-G": "/accountz?acc=$G",
            "accstatz-single": "/accstatz",
            "accstatz-single-unused": "/accstatz?unused=1",
            "jsz-single": "/jsz",
            "jsz-single-consumers-config-raft": "/jsz?consumers=1&config=1&raft=1",
            "healthz-single": "/healthz",
            "healthz-single-details": "/healthz?details=1",
            "healthz-400-no-account": "/healthz?stream=S",
            "healthz-404-account": "/healthz?account=NOPE",
            "healthz-404-account-details": "/healthz?account=NOPE&details=1",
            "routez-single": "/routez",
            "gatewayz-single": "/gatewayz",
            "leafz-single": "/leafz",
            "ipqueuesz-single-all": "/ipqueuesz?all=1",
        }
    },
    accounts: {
        "full": {
            "varz-single-full": "/varz",
            "connz-full-auth-all": "/connz?state=all&auth=1",
            "accountz-full-APP": "/accountz?acc=APP",
            "accountz-full-OTH": "/accountz?acc=OTH",
        }
    },
    operator_mode: {"op": {"accountz-operator-jwt": "/accountz?acc=SYSTEM"}},
    cluster: {
        "c1": {
            "connz-cluster": "/connz",
            "routez-cluster": "/routez",
            "routez-cluster-subsdetail": "/routez?subs=detail",
            "leafz-cluster-hub": "/leafz",
            "leafz-cluster-hub-subs": "/leafz?subs=1",
            "healthz-cluster": "/healthz",
            "healthz-cluster-details": "/healthz?details=1",
            "sys-idz-cluster": "$SYS.REQ.SERVER.ID.IDZ",
            "sys-connz-cluster": "$SYS.REQ.SERVER.ID.CONNZ",
            "sys-healthz-cluster": "$SYS.REQ.SERVER.ID.HEALTHZ",
            "sys-account-statz-cluster": "$SYS.REQ.ACCOUNT.APP.STATZ",
            "sys-account-conns-cluster": "$SYS.REQ.ACCOUNT.APP.CONNS",
        },
        "leaf": {"varz-leaf": "/varz", "connz-leaf": "/connz", "leafz-leaf-spoke": "/leafz"},
    },
    replicated: {
        "c1": {
            "varz-cluster": "/varz",
            "jsz-cluster": "/jsz",
            "jsz-cluster-consumers-config-raft": "/jsz?consumers=1&config=1&raft=1",
            "sys-jsz-cluster": "$SYS.REQ.SERVER.ID.JSZ",
            "raftz-cluster": "/raftz",
            "raftz-cluster-APP": "/raftz?acc=APP",
        },
        "c3": {"sys-statsz-cluster": "$SYS.REQ.SERVER.ID.STATSZ"},
    },
    gateways: {
        "GB": {"varz-gw": "/varz"},
        "GA": {
            "jsz-gw-disabled": "/jsz",
            "gatewayz-gw": "/gatewayz",
            "gatewayz-gw-accs": "/gatewayz?accs=1",
            "gatewayz-gw-acc-subsdetail": "/gatewayz?acc_name=APP&subs=detail",
        },
    },
}
"""The HTTP path or system request behind each recording, by topology and server."""

LEADERLESS = {
    "healthz-503-no-meta-leader": "/healthz",
    "healthz-503-no-meta-leader-details": "/healthz?details=1",
}
OVER_HTTPS = {"varz-tls-ws-mqtt": "/varz", "connz-tls-ws-mqtt": "/connz?state=all&auth=1"}

IGNORED_FIELDS = {
    # This response lists an arbitrary subset of the subscriptions.
    "subsz-single-detail": ("subscriptions_list[].max?", "subscriptions_list[].qgroup?"),
    "varz-single-full": ("mqtt", "jetstream.config.unique_tag?", "jetstream.limits.max_ha_assets?"),
    "varz-cluster": ("leaf", "jetstream.meta.snapshot.last_duration?"),
    "sys-statsz-cluster": ("statsz.jetstream.meta.snapshot.last_duration?", "statsz.jetstream.meta.replicas?"),
    "sys-jsz-cluster": ("data.meta_cluster.snapshot.last_duration?",),
    "jsz-cluster": ("meta_cluster.snapshot.last_duration?",),
    # Only the leader reports these fields, and a different server was leader in the recording.
    "jsz-cluster-consumers-config-raft": (
        "streams_leader?",
        "consumers_leader?",
        "meta_cluster.snapshot.last_duration?",
        "account_details[].stream_detail[].cluster.leader_since?",
        "account_details[].stream_detail[].consumer_detail[].cluster.leader_since?",
    ),
    # The recording was trimmed to rows of pooled routes.
    "routez-cluster-subsdetail": ("routes[].account?", "routes[].subscriptions_list_detail?"),
}
"""Fields to ignore per recording, because the recorded server's configuration or state differed."""
ALWAYS_IGNORED = ("git_commit?", "http_req_stats", "routes[].rtt?", "leafs[].rtt?", "connections[].rtt?")
"""Fields that only nats-server has, that depend on earlier requests, or that may not be measured yet."""
NATSFLEET_FIELDS = tuple(f"{path}config.sync_always?" for path in ("", "jetstream.", "statsz.jetstream.", "data."))
"""Fields that appear because natsfleet fsyncs by default."""


# These fields depend on which node is leader and on which nodes voted.
LEADER_FIELDS = ("[].leader_since?", "[].voted_for?", "[].peers[].last_seen?", "[].peers[].last_replicated_index?")
PER_GROUP_WAL_FIELDS = tuple(
    f"[].{name}?"
    for name in (
        "ipq_proposal_len",
        "ipq_entry_len",
        "ipq_resp_len",
        "ipq_apply_len",
        "wal.bytes",
        "wal.first_ts",
        "wal.last_ts",
        "wal.consumer_count",
    )
)
"""Fields for per-group WALs and internal queues, which natsfleet does not have."""


def list_groups(page: Any, *, consumers: bool) -> list[Any]:
    """Return the Raft groups in a response without their names, with stream groups before the meta group."""
    groups = {name: group for account in page.values() for name, group in account.items()}
    return [
        group | {"peers": list(group["peers"].values())}
        for name, group in sorted(groups.items())
        if consumers or not name.startswith("C-")
    ]


async def fetch_responses(server: Server, requests: Mapping[str, str]) -> dict[str, Any]:
    """Return a server's responses, keyed by recording name."""
    responses = {}
    for name, path in requests.items():
        if path.startswith("/"):
            if path.endswith("=SYSTEM"):
                path = path.removesuffix("SYSTEM") + (await get(server, "/accountz")).json()["system_account"]
            responses[name] = (await get(server, path)).json()
    if len(responses) < len(requests):
        async with connected_client(server, name="asks", user="sys", **{"pass": "sys"}, **CLIENT) as client:
            system = await SystemClient(client).open()
            for name in requests.keys() - responses.keys():
                responses[name] = await system.request(requests[name])
    return responses


def compare_with_recording(name: str, page: Any, kind: ServerKind) -> list[str]:
    """Return the shape differences between a response and the named recording."""
    recorded = load_recorded_page(name)
    if kind is ServerKind.NATSFLEET and name.startswith("ipqueuesz"):
        recorded = {}  # natsfleet has no such queues
    if name == "connz-tls-ws-mqtt":
        recorded["connections"] = [row for row in recorded["connections"] if "mqtt_client" not in row]
    if name.startswith("raftz"):
        is_natsfleet = kind is ServerKind.NATSFLEET
        page, recorded = (list_groups(response, consumers=not is_natsfleet) for response in (page, recorded))
        return [
            f"{name}: {text}"
            for text in differences(page, recorded, ignore=LEADER_FIELDS + PER_GROUP_WAL_FIELDS * is_natsfleet)
        ]
    ignore = (
        *ALWAYS_IGNORED,
        *IGNORED_FIELDS.get(name, ()),
        *(NATSFLEET_FIELDS if kind is ServerKind.NATSFLEET else ()),
    )
    return [f"{name}: {text}" for text in differences(page, recorded, ignore=ignore, in_order=False)]


def assert_no_mismatches(mismatches: list[str]) -> None:
    if mismatches:
        pytest.fail("\n".join(mismatches))


@pytest.mark.parametrize("topology", RECORDED_REQUESTS)
async def test_responses_match_recordings(server_kind: ServerKind, topology: Topology) -> None:
    async with topology(server_kind) as servers:
        responses = [
            await fetch_responses(servers[name], requests) for name, requests in RECORDED_REQUESTS[topology].items()
        ]
    assert_no_mismatches(
        [
            text
            for pages in responses
            for name, page in pages.items()
            for text in compare_with_recording(name, page, server_kind)
        ]
    )


async def test_healthz_without_meta_leader_matches_recording(server_kind: ServerKind) -> None:
    async with replicated(server_kind) as servers:
        for name in ("c2", "c3"):
            servers[name].signal(signal.SIGKILL)
        for name, path in LEADERLESS.items():

            async def matches_recording(name: str = name, path: str = path) -> bool:
                page = await get(servers["c1"], path)
                return page.status == 503 and page.json() == load_recorded_page(name)

            await eventually(matches_recording, within_s=CONVERGE_TIMEOUT_S, what=name)


async def test_tls_clients_match_recordings(server_kind: ServerKind, authority: CertificateAuthority) -> None:
    server_cert, client_cert = authority.issue_server(), authority.issue("cli", subject=(("CN", "cli"), ("O", "Org")))
    files = f'cert_file: "{server_cert.cert_file}", key_file: "{server_cert.key_file}"'
    config = f"""
        server_name: t1, https: "127.0.0.1:-1", http_base_path: "/mon/", {STORE % ""}
        tls {{ {files}, ca_file: "{authority.ca_file}", verify: true, timeout: 3 }}
        websocket {{ listen: "127.0.0.1:-1", tls {{ {files} }} }}
        mqtt {{ listen: "127.0.0.1:-1" }}
    """
    https_context = authority.client_context()
    https_context.check_hostname = False
    async with (
        running_server(server_kind, config=config) as server,
        raw_client(server, tls=authority.client_context(client_cert)) as plain,
        websocket_client(server, tls=https_context) as other,
    ):
        await plain.connect(name="tlscli", lang="raw", version="1")
        await other.connect(name="wscli", lang="raw")
        stream = await open_connection(server)
        await stream.send_all(b"\x16\x03\x01\x00\x05hello")
        await stream.aclose()
        await wait_for_closed_connections(server, 1, base="/mon", tls=https_context)
        pages = {
            name: (await get(server, f"/mon{path}", tls=https_context)).json() for name, path in OVER_HTTPS.items()
        }
    assert_no_mismatches(
        [text for name, page in pages.items() for text in compare_with_recording(name, page, server_kind)]
    )


def test_every_recording_is_used() -> None:
    covered = {page for servers in RECORDED_REQUESTS.values() for requests in servers.values() for page in requests}
    assert covered | set(OVER_HTTPS) | set(LEADERLESS) == {path.stem for path in GOLDEN_DIR.glob("*.json")}
