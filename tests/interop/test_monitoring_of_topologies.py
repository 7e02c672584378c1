"""Clusters, leaf nodes and gateways look the same on all pages, whichever kind of server they are made of."""

from __future__ import annotations

import json
import signal
import ssl
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any

import pytest

from tests.kit.certificates import CertificateAuthority
from tests.kit.clusters import client_of
from tests.kit.eventually import eventually
from tests.kit.json_shape import differences
from tests.kit.monitoring import get
from tests.kit.rawclient import raw_client
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.topologies import SYSTEM, Servers, cluster, gateways
from tests.kit.wsclient import websocket_client

Topology = Callable[[ServerKind], AbstractAsyncContextManager[Servers]]

PAGES = (
    "/varz", "/connz", "/connz?auth=1&subs=detail&state=all", "/routez", "/routez?subs=1", "/routez?subs=detail",
    "/gatewayz", "/gatewayz?accs=1", "/gatewayz?acc_name=APP&subs=detail", "/leafz", "/leafz?subs=1", "/subsz",
    "/accountz", "/accountz?acc=APP", "/accstatz?unused=1", "/jsz", "/healthz", "/healthz?details=1", "/raftz",
    "/raftz?acc=APP&group=none", "/ipqueuesz", "/ipqueuesz?all=1&queues=none",
)  # fmt: skip
REQUESTS = ("PING.STATSZ", "PING.IDZ", "PING.VARZ", "PING.HEALTHZ", "PING.ROUTEZ", "PING.GATEWAYZ", "PING.LEAFZ")


async def pages_of(server: Server) -> dict[str, Any]:
    """Every page and every answer on the system account, by what was asked, with lists in an order."""

    async def leafs_are_measured() -> bool:
        return all("rtt" in leaf for leaf in (await get(server, "/leafz")).json().get("leafs", ()))

    await eventually(leafs_are_measured, what="the round trip of each leaf node")
    seen = {}
    for path in PAGES:
        page = await get(server, path)
        seen[path] = page.json() if page.text[:1] in ("{", "[") else [page.status, page.text]
    identity = seen["/varz"]["server_id"]
    async with raw_client(server) as asker:
        await asker.connect(**SYSTEM)
        await asker.subscribe("_INBOX.>", sid="1")
        for request in REQUESTS:
            await asker.send(f"PUB $SYS.REQ.SERVER.{request.replace('PING', identity)} _INBOX.1 0\r\n\r\n".encode())
            seen[request] = (await asker.expect_message()).json()
    for page in seen.values():
        _put_in_order(page)
    return seen


def _put_in_order(value: Any) -> None:
    """Sorts rows by what does not depend on chance, and leaves out what servers and those who ask here listen to."""
    if isinstance(value, dict):
        for name, member in value.items():
            if name in ("subscriptions_list", "subscriptions_list_detail"):
                member[:] = [row for row in member if not _subject(row).startswith(("$SYS.", "_INBOX."))]
            _put_in_order(member)
    elif isinstance(value, list):
        for entry in value:
            _put_in_order(entry)
        value.sort(key=_place)


def _subject(row: Any) -> str:
    return str(row["subject"] if isinstance(row, dict) else row)


def _place(row: Any) -> str:
    if not isinstance(row, dict):
        return str(row)
    keys = ("remote_name", "account", "name", "acc", "kind", "subject", "local_subject", "sid", "subscriptions")
    return json.dumps([row.get(key, "") for key in keys])


@pytest.mark.parametrize("topology", [cluster, gateways])
async def test_every_page_has_the_same_shape(topology: Topology) -> None:
    seen = []
    for kind in (ServerKind.OURS, ServerKind.REAL):
        async with topology(kind) as servers:
            seen.append({name: await pages_of(server) for name, server in servers.items()})
    ours, theirs = seen
    wrong = []
    for name, pages in theirs.items():
        for path, page in pages.items():
            # A round trip may not be measured yet. A leaf node without a cluster is called one after itself by nats-server.
            but = ("routes[].rtt?", "data.routes[].rtt?", *(("server.cluster?",) if name == "leaf" else ()))
            wrong += [f"{name} {path}: {text}" for text in differences(ours[name][path], page, but=but)]
    _expect_none(wrong)


def _expect_none(wrong: list[str]) -> None:
    if wrong:
        pytest.fail("\n".join(wrong))


async def test_secure_clients_of_all_kinds_look_the_same_over_https(authority: CertificateAuthority) -> None:
    served, known = authority.issue_server(), authority.issue("shown", subject=(("CN", "cli"), ("O", "Org")))
    files = f'cert_file: "{served.cert_file}", key_file: "{served.key_file}"'
    config = f"""
        server_name: full, server_tags: ["az:1", "disk:ssd"], server_metadata: {{ rack: r1 }}
        max_connections: 100, write_deadline: "5s", max_subscriptions: 50
        https: "127.0.0.1:-1", http_base_path: "/mon/"
        tls {{ {files}, ca_file: "{authority.ca_file}", verify: true, timeout: 3 }}
        websocket {{ listen: "127.0.0.1:-1", tls {{ {files} }} }}
    """
    web = ssl.create_default_context(cafile=str(authority.ca_file))
    web.check_hostname = False
    seen = []
    for kind in (ServerKind.OURS, ServerKind.REAL):
        async with (
            running_server(kind, config=config) as server,
            raw_client(server, tls=authority.client_context(known)) as plain,
            websocket_client(server, tls=web) as other,
        ):
            await plain.connect(name="tlscli", lang="raw", version="1")
            await other.connect(name="wscli", lang="raw")
            paths = ("/varz", "/connz", "/connz?auth=1&subs=1", "/accstatz", "/nope", "/healthz")
            pages = {path: await get(server, f"/mon{path}", tls=web) for path in paths}
            seen.append({path: page.json() if page.text[:1] == "{" else page.text for path, page in pages.items()})
    ours, theirs = seen
    wrong = []
    for path, page in theirs.items():
        wrong += [f"{path}: {text}" for text in differences(ours[path], page, but=("git_commit?",))]
    _expect_none(wrong)
    for row, other_row in zip(ours["/connz"]["connections"], theirs["/connz"]["connections"], strict=True):
        assert [row[name] for name in ("name", "type", "tls_version")] == [
            other_row[name] for name in ("name", "type", "tls_version")
        ]


async def test_a_server_in_lame_duck_mode_is_not_well() -> None:
    config = 'lame_duck_duration: 40s\nlame_duck_grace_period: 30s\nleafnodes { listen: "127.0.0.1:-1" }\n'
    seen = []
    for kind in (ServerKind.OURS, ServerKind.REAL):
        async with running_server(kind, config=config, monitoring=True) as server, client_of(server):
            server.signal(signal.SIGUSR2)

            async def is_unwell(server: Server = server) -> bool:
                return (await get(server, "/healthz")).status == 500

            await eventually(is_unwell)
            pages = [(await get(server, path)).json() for path in ("/healthz", "/healthz?details=1")]
            text = pages[0].pop("error")
            assert text == pages[1]["errors"][0].pop("error") or kind is ServerKind.REAL, "its order is random"
            before, _, names = text.partition(": ")
            seen.append((before, set(names.split(", ")), pages))
            # A real server in this mode does not stop when it is asked to.
            server.signal(signal.SIGKILL)
    assert seen[0] == seen[1]
