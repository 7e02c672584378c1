"""A node's monitoring port: role restarts, reloads, HTTPS, base paths and concurrent clients."""

from __future__ import annotations

import json
import os
import signal
import ssl
from contextlib import suppress
from typing import Any

import pytest
import trio

from natsfleet.shared.linux.usage import NodeUsage
from tests.kit.certificates import CertificateAuthority
from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually
from tests.kit.monitoring import get
from tests.kit.raw_client import RawClient, open_connection, raw_client
from tests.kit.servers import Server, ServerKind, running_server

OURS = ServerKind.NATSFLEET
CLIENTS = 1_200


async def has_restarted(server: Server, role: str, *, old_pid: int) -> bool:
    return server.find_role_pid(f"nf-{role}") not in (None, old_pid)


async def send_raw(server: Server, data: bytes) -> bytes:
    """Send `data` to the monitoring port and read until EOF or reset."""
    response = b""
    stream = await open_connection(server, port=server.monitor_port)
    with trio.fail_after(15), suppress(trio.BrokenResourceError):
        await stream.send_all(data)
        await stream.send_eof()
        while chunk := await stream.receive_some():
            response += chunk
    return response


async def test_varz_is_available_at_startup() -> None:
    async with running_server(OURS, monitoring=True) as server:
        page = await get(server, "/varz")
        assert page.status == 200
        assert page.json()["port"] == server.client_port
        assert page.json()["http_req_stats"] == {"/varz": 1}


async def test_varz_counts_the_memory_of_all_roles() -> None:
    async with running_server(OURS, monitoring=True) as server:
        lines = (await get(server, "/metrics")).text.splitlines()
        sizes = [float(line.split()[-1]) for line in lines if line.startswith("natsfleet_process_resident_memory")]
        assert len(sizes) == 3
        assert (await get(server, "/varz")).json()["mem"] == pytest.approx(sum(sizes), rel=0.2)


async def test_varz_counts_the_memory_of_roles_that_run_separately(fleet: Deployment) -> None:
    roles = ("router", "jetstream_node", "monitor")
    fleet.start_roles(roles, f'http: "127.0.0.1:-1"\n{fleet.jetstream("n1")}')

    async def has_all_roles() -> bool:
        page = await get(fleet["monitor"], "/varz")
        actual = sum(NodeUsage(fleet.servers[role].pid).memory_bytes() for role in roles)
        return page.status == 200 and bool(page.json()["mem"] == pytest.approx(actual, rel=0.1))

    await eventually(has_all_roles, within_s=20)


async def test_monitor_is_not_started_without_port() -> None:
    async with running_server(OURS) as server:
        assert server.find_role_pid("nf-monitor") is None


async def test_requests_are_counted_per_endpoint() -> None:
    async with running_server(OURS, monitoring=True) as server:
        for path in ("/", "/connz", "/connz?subs=x", "/subscriptionsz", "/subsz", "/nope", "/varz", "/healthz"):
            await get(server, path)
        counted = (await get(server, "/varz")).json()["http_req_stats"]
        assert counted == {"/": 1, "/connz": 2, "/healthz": 1, "/subsz": 2, "/varz": 2}


@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE", "OPTIONS"])
async def test_other_methods_behave_like_get(method: str) -> None:
    async with running_server(OURS, monitoring=True) as server:
        page = await get(server, "/healthz", method=method)
        assert (page.status, page.text) == (200, '{"status":"ok"}')


async def test_head_has_no_body() -> None:
    async with running_server(OURS, monitoring=True) as server:
        page = await get(server, "/varz", method="HEAD")
        assert (page.status, page.text) == (200, "")


async def test_double_slash_redirects() -> None:
    async with running_server(OURS, monitoring=True) as server:
        page = await get(server, "//varz?a=b")
        assert (page.status, page.headers["location"]) == (307, "/varz?a=b")


async def test_redirect_keeps_the_path_escaped() -> None:
    async with running_server(OURS, monitoring=True) as server:
        page = await get(server, "//%00%0d%0a%e2%82%ac%5c%3f?a=%0a")
        assert (page.status, page.headers["location"]) == (307, "/%00%0D%0A%E2%82%AC%5C%3F?a=%0a")


async def test_jsonp_callback() -> None:
    async with running_server(OURS, monitoring=True) as server:
        page = await get(server, "/connz?callback=show")
        assert page.headers["content-type"] == "application/javascript"
        assert json.loads(page.text.removeprefix("show(").removesuffix(")"))["total"] == 0


async def test_http_base_path() -> None:
    async with running_server(OURS, config='http_base_path: "mon/"\n', monitoring=True) as server:
        statuses = {path: (await get(server, path)).status for path in ("/mon", "/mon/varz", "/mon/", "/varz", "/")}
        assert statuses == {"/mon": 200, "/mon/varz": 200, "/mon/": 404, "/varz": 404, "/": 404}
        assert (await get(server, "/mon/varz")).json()["http_base_path"] == "mon/"


async def test_https_needs_no_client_certificate(authority: CertificateAuthority) -> None:
    served = authority.issue_server()
    config = f"""
        https: "127.0.0.1:-1"
        tls {{
          cert_file: "{served.cert_file}", key_file: "{served.key_file}", ca_file: "{authority.ca_file}", verify: true
        }}
    """
    async with running_server(OURS, config=config) as server:
        context = authority.client_context()
        context.check_hostname = False
        page = await get(server, "/varz", tls=context)
        assert page.status == 200
        assert page.json()["tls_cert_not_after"].endswith("Z")
        response = await send_raw(server, b"GET /varz HTTP/1.1\r\nHost: x\r\n\r\n")
        assert response == b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n"
        for garbage in (b"\x00\x01\x02\x03\x04", b"\x16\x03\x01\x00\x05hello", b"x", b""):
            await send_raw(server, garbage)
        assert (await get(server, "/healthz", tls=context)).status == 200


async def test_reload_rotates_certificate(authority: CertificateAuthority) -> None:
    first, second = authority.issue_server("monitor-first"), authority.issue_server("monitor-second")
    certificate = (first.cert_file.read_text(), first.key_file.read_text())
    config = 'https: "127.0.0.1:-1"\ntls { cert_file: "$FOLDER/cert.pem", key_file: "$FOLDER/key.pem" }\n'
    files = dict(zip(("cert.pem", "key.pem"), certificate, strict=True))
    async with running_server(OURS, config=config, files=files) as server:

        async def served() -> str:
            address = ("127.0.0.1", server.monitor_port)
            return await trio.to_thread.run_sync(ssl.get_server_certificate, address)

        assert await served() == first.cert_file.read_text()
        (server.folder / "cert.pem").write_text(second.cert_file.read_text())
        (server.folder / "key.pem").write_text(second.key_file.read_text())
        server.signal(signal.SIGHUP)

        async def is_replaced() -> bool:
            return await served() == second.cert_file.read_text()

        await eventually(is_replaced)


async def test_monitor_survives_router_restart() -> None:
    async with running_server(OURS, monitoring=True) as server:
        assert (await get(server, "/healthz")).status == 200
        monitor, router = server.role_pid("nf-monitor"), server.role_pid("nf-router")
        os.kill(router, signal.SIGKILL)
        await eventually(lambda: has_restarted(server, "router", old_pid=router))
        assert (await get(server, "/varz")).status == 200
        assert server.role_pid("nf-monitor") == monitor


async def test_clients_survive_monitor_restart() -> None:
    async with running_server(OURS, monitoring=True) as server, raw_client(server) as client:
        await client.connect(name="stays")
        await get(server, "/varz")
        monitor = server.role_pid("nf-monitor")
        os.kill(monitor, signal.SIGKILL)
        await eventually(lambda: has_restarted(server, "monitor", old_pid=monitor))
        connections = (await get(server, "/connz")).json()["connections"]
        assert [connection["name"] for connection in connections] == ["stays"]
        await client.ping_pong()


async def test_monitor_is_not_counted_as_client() -> None:
    async with running_server(OURS, monitoring=True) as server:
        for _ in range(3):
            await get(server, "/connz?state=all")
        varz = (await get(server, "/varz")).json()
        counters = ("connections", "total_connections", "in_msgs", "out_msgs", "in_bytes", "out_bytes")
        assert {counter: varz[counter] for counter in counters} == dict.fromkeys(counters, 0)
        assert (await get(server, "/accstatz")).json()["account_statz"] == []


@pytest.mark.parametrize(
    ("system", "name"), [("no_system_account: true", ""), ("accounts { A {}, S {} }\nsystem_account: S", "S")]
)
async def test_monitoring_is_independent_of_system_account(system: str, name: str) -> None:
    async with running_server(OURS, config=system + "\n", monitoring=True) as server:
        assert (await get(server, "/varz")).json().get("system_account", "") == name
        assert "" not in (await get(server, "/accountz")).json()["accounts"]


async def test_varz_reflects_reload() -> None:
    async with running_server(OURS, config="max_payload: 1000\n", monitoring=True) as server:
        before = (await get(server, "/varz")).json()
        assert before["config_load_time"] == before["start"]
        server.write_config("max_payload: 2000\n")
        server.signal(signal.SIGHUP)

        async def varz_after() -> Any:
            page = (await get(server, "/varz")).json()
            return page if page["max_payload"] == 2000 else None

        after = await eventually(varz_after)
        assert after["config_load_time"] > after["start"] == before["start"]
        assert after["config_digest"] != before["config_digest"]


async def test_connz_pagination() -> None:
    async with running_server(OURS, monitoring=True) as server, trio.open_nursery() as nursery:
        streams = [await open_connection(server) for _ in range(CLIENTS)]
        for stream in streams:
            await stream.send_all(b"CONNECT {}\r\nSUB a.b 1\r\nSUB c.d 2\r\nPING\r\n")
        for client in map(RawClient, streams):
            await client.read_initial_info()
            await client.expect(b"+OK\r\n" * 3 + b"PONG\r\n")
        pages = [(await get(server, f"/connz?subs=1&limit=500&offset={offset}")).json() for offset in (0, 500, 1000)]
        assert [page["num_connections"] for page in pages] == [500, 500, 200]
        seen = {connection["cid"] for page in pages for connection in page["connections"]}
        assert len(seen) == CLIENTS
        assert all(connection["subscriptions_list"] == ["a.b", "c.d"] for connection in pages[2]["connections"])
        nursery.cancel_scope.cancel()


async def test_concurrent_requests() -> None:
    async with running_server(OURS, monitoring=True) as server, trio.open_nursery() as nursery:

        async def get_varz() -> None:
            assert (await get(server, "/varz")).status == 200

        for _ in range(50):
            nursery.start_soon(get_varz)


async def test_malformed_requests_do_not_crash_roles() -> None:
    async with running_server(OURS, monitoring=True) as server:
        router, monitor = server.role_pid("nf-router"), server.role_pid("nf-monitor")
        for data in (b"\x00" * 1000, b"GET /" + b"a" * 100_000, b"GET /varz HTTP/9.9\r\n\r\n", b"\x16\x03\x01\x02\x00"):
            await send_raw(server, data)
        queries = (
            "/connz?user=" + "x" * 10_000,
            "/connz?acc=%00%ff",
            "/subsz?test=%F0%9F%98%80&subs=1",
            "/accountz?acc=*",
        )
        for path in queries:
            assert (await get(server, path)).status in (200, 400)
        assert (server.role_pid("nf-router"), server.role_pid("nf-monitor")) == (router, monitor)
        assert (await get(server, "/healthz")).status == 200
