"""Compare monitoring output for clusters, leafnodes and gateways with nats-server's."""

from __future__ import annotations

import json
import signal
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any

import pytest

from tests.kit.certificates import CertificateAuthority
from tests.kit.clusters import connected_client
from tests.kit.eventually import eventually
from tests.kit.json_shape import differences
from tests.kit.monitoring import get
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.topologies import SYSTEM, Servers, cluster, gateways
from tests.kit.websocket_client import websocket_client

Topology = Callable[[ServerKind], AbstractAsyncContextManager[Servers]]

PAGES = (
    "/varz",
    "/connz",
    "/connz?auth=1&subs=detail&state=all",
    "/routez",
    "/routez?subs=1",
    "/routez?subs=detail",
    "/gatewayz",
    "/gatewayz?accs=1",
    "/gatewayz?acc_name=APP&subs=detail",
    "/leafz",
    "/leafz?subs=1",
    "/subsz",
    "/accountz",
    "/accountz?acc=APP",
    "/accstatz?unused=1",
    "/jsz",
    "/healthz",
    "/healthz?details=1",
    "/raftz",
    "/raftz?acc=APP&group=none",
    "/ipqueuesz",
    "/ipqueuesz?all=1&queues=none",
)
REQUESTS = ("PING.STATSZ", "PING.IDZ", "PING.VARZ", "PING.HEALTHZ", "PING.ROUTEZ", "PING.GATEWAYZ", "PING.LEAFZ")


async def fetch_pages(server: Server) -> dict[str, Any]:
    """Return the normalized response of every HTTP endpoint and system request, keyed by path or request name."""

    async def leafnodes_have_rtt() -> bool:
        return all("rtt" in leaf for leaf in (await get(server, "/leafz")).json().get("leafs", ()))

    await eventually(leafnodes_have_rtt, what="an RTT for every leafnode")
    responses = {}
    for path in PAGES:
        page = await get(server, path)
        responses[path] = page.json() if page.text[:1] in ("{", "[") else [page.status, page.text]
    identity = responses["/varz"]["server_id"]
    async with raw_client(server) as requester:
        await requester.connect(**SYSTEM)
        await requester.subscribe("_INBOX.>", sid="1")
        for request in REQUESTS:
            await requester.send(f"PUB $SYS.REQ.SERVER.{request.replace('PING', identity)} _INBOX.1 0\r\n\r\n".encode())
            responses[request] = (await requester.expect_message()).json()
    for page in responses.values():
        _normalize(page)
    return responses


def _normalize(value: Any) -> None:
    """Sort lists by stable keys, and drop inboxes and the subscriptions with which servers talk to each other."""
    if isinstance(value, dict):
        for name, child in value.items():
            if name in ("subscriptions_list", "subscriptions_list_detail"):
                child[:] = [row for row in child if not _subject(row).startswith(("$SYS.", "$NF.", "_INBOX."))]
            _normalize(child)
    elif isinstance(value, list):
        for entry in value:
            _normalize(entry)
        value.sort(key=_sort_key)


def _subject(row: Any) -> str:
    return str(row["subject"] if isinstance(row, dict) else row)


def _sort_key(row: Any) -> str:
    if not isinstance(row, dict):
        return str(row)
    keys = ("remote_name", "account", "name", "acc", "kind", "subject", "local_subject", "sid", "subscriptions")
    return json.dumps([row.get(key, "") for key in keys])


@pytest.mark.parametrize("topology", [cluster, gateways])
async def test_topology_response_shapes_match(topology: Topology) -> None:
    responses = []
    for kind in (ServerKind.NATSFLEET, ServerKind.NATS_SERVER):
        async with topology(kind) as servers:
            responses.append({name: await fetch_pages(server) for name, server in servers.items()})
    ours, theirs = responses
    mismatches = []
    for name, pages in theirs.items():
        for path, page in pages.items():
            # The RTT may not be measured yet. nats-server reports a standalone leafnode's own name as its cluster.
            ignore = ("routes[].rtt?", "data.routes[].rtt?", *(("server.cluster?",) if name == "leaf" else ()))
            mismatches += [f"{name} {path}: {text}" for text in differences(ours[name][path], page, ignore=ignore)]
    _assert_no_mismatches(mismatches)


def _assert_no_mismatches(mismatches: list[str]) -> None:
    if mismatches:
        pytest.fail("\n".join(mismatches))


async def test_tls_and_websocket_clients_match_over_https(authority: CertificateAuthority) -> None:
    server_cert, client_cert = authority.issue_server(), authority.issue("shown", subject=(("CN", "cli"), ("O", "Org")))
    files = f'cert_file: "{server_cert.cert_file}", key_file: "{server_cert.key_file}"'
    config = f"""
        server_name: full, server_tags: ["az:1", "disk:ssd"], server_metadata: {{ rack: r1 }}
        max_connections: 100, write_deadline: "5s", max_subscriptions: 50
        https: "127.0.0.1:-1", http_base_path: "/mon/"
        tls {{ {files}, ca_file: "{authority.ca_file}", verify: true, timeout: 3 }}
        websocket {{ listen: "127.0.0.1:-1", tls {{ {files} }} }}
    """
    https_context = authority.client_context()
    https_context.check_hostname = False
    responses = []
    for kind in (ServerKind.NATSFLEET, ServerKind.NATS_SERVER):
        async with (
            running_server(kind, config=config) as server,
            raw_client(server, tls=authority.client_context(client_cert)) as plain,
            websocket_client(server, tls=https_context) as other,
        ):
            await plain.connect(name="tlscli", lang="raw", version="1")
            await other.connect(name="wscli", lang="raw")
            paths = ("/varz", "/connz", "/connz?auth=1&subs=1", "/accstatz", "/nope", "/healthz")
            pages = {path: await get(server, f"/mon{path}", tls=https_context) for path in paths}
            responses.append({path: page.json() if page.text[:1] == "{" else page.text for path, page in pages.items()})
    ours, theirs = responses
    mismatches = []
    for path, page in theirs.items():
        mismatches += [f"{path}: {text}" for text in differences(ours[path], page, ignore=("git_commit?",))]
    _assert_no_mismatches(mismatches)
    for row, other_row in zip(ours["/connz"]["connections"], theirs["/connz"]["connections"], strict=True):
        assert [row[name] for name in ("name", "type", "tls_version")] == [
            other_row[name] for name in ("name", "type", "tls_version")
        ]


async def test_healthz_fails_in_lame_duck_mode() -> None:
    config = 'lame_duck_duration: 40s\nlame_duck_grace_period: 30s\nleafnodes { listen: "127.0.0.1:-1" }\n'
    responses = []
    for kind in (ServerKind.NATSFLEET, ServerKind.NATS_SERVER):
        async with running_server(kind, config=config, monitoring=True) as server, connected_client(server):
            server.signal(signal.SIGUSR2)

            async def is_unhealthy(server: Server = server) -> bool:
                return (await get(server, "/healthz")).status == 500

            await eventually(is_unhealthy)
            pages = [(await get(server, path)).json() for path in ("/healthz", "/healthz?details=1")]
            text = pages[0].pop("error")
            assert text == pages[1]["errors"][0].pop("error") or kind is ServerKind.NATS_SERVER, "error messages differ"
            before, _, names = text.partition(": ")
            responses.append((before, set(names.split(", ")), pages))
            # nats-server ignores SIGTERM in lame duck mode.
            server.signal(signal.SIGKILL)
    assert responses[0] == responses[1]
