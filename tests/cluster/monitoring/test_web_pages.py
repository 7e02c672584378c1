"""Which web pages can read the HTTP ports through a browser."""

from __future__ import annotations

import httpx

from tests.kit.ports import free_ports
from tests.kit.servers import ServerKind, running_server

BROWSER = {"user-agent": "Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101 Firefox/140.0", "accept-language": "en"}
FETCH = BROWSER | {"sec-fetch-mode": "cors", "sec-fetch-site": "cross-site"}
SCRIPT = BROWSER | {"sec-fetch-mode": "no-cors", "sec-fetch-site": "cross-site"}
LISTED = '["https://dash.example.com", "http://nats.example.com:8222"]'

SERVED = (
    {},
    {"host": "n1.example.com:8222"},
    {"host": "n1.example.com:8222", "accept-language": "*", "sec-fetch-mode": "cors"},  # Node.js
    FETCH | {"origin": "http://localhost:3000"},
    FETCH | {"origin": "http://[::1]:3000"},
    FETCH | {"origin": "https://dash.example.com"},
    SCRIPT | {"referer": "http://127.0.0.1:3000/"},
    SCRIPT | {"referer": "https://dash.example.com/board?id=1"},
    BROWSER | {"sec-fetch-mode": "navigate", "sec-fetch-site": "cross-site", "referer": "https://wiki.example.com/"},
    BROWSER | {"sec-fetch-mode": "cors", "sec-fetch-site": "same-origin", "host": "ops.example.com"},
    BROWSER | {"host": "10.0.0.5:8222", "origin": "http://10.0.0.5:8222"},
    BROWSER | {"host": "n1:8222"},
    BROWSER | {"host": "nats-0.nats-headless.nats.svc.cluster.local:8222"},
    BROWSER | {"host": "nats.example.com:8222"},
)
REFUSED = (
    FETCH | {"origin": "https://other.example.com"},
    FETCH | {"origin": "http://dash.example.com"},
    FETCH | {"origin": "http://localhost.example.com"},
    FETCH | {"origin": "null", "referer": "http://localhost/"},
    FETCH | {"origin": "http://[bad"},
    SCRIPT,
    SCRIPT | {"referer": "https://other.example.com/"},
    SCRIPT | {"sec-fetch-site": "same-site"},
    # Over plain HTTP, a browser sends no `Sec-Fetch` headers to another host.
    BROWSER | {"host": "10.0.0.5:8222", "origin": "http://other.example.com"},
    BROWSER | {"host": "10.0.0.5:8222", "referer": "http://other.example.com/"},
    # These follow DNS rebinding.
    BROWSER | {"host": "rebound.example.com:8222"},
    {"host": "rebound.example.com:8222", "user-agent": "curl/8", "accept-language": ""},
    BROWSER | {"host": "rebound.example.com:8222", "referer": "http://localhost/"},
)


def web_client(port: int) -> httpx.AsyncClient:
    return httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}", verify=False, trust_env=False, timeout=30)


async def test_only_local_and_listed_pages_are_served() -> None:
    [profile_port] = free_ports(1)
    config = f"prof_port: {profile_port}\nfleet {{ console {{ allowed_origins: {LISTED} }} }}\n"
    async with (
        running_server(ServerKind.NATSFLEET, config=config, monitoring=True) as server,
        web_client(server.monitor_port) as monitor,
        web_client(profile_port) as profiler,
    ):
        for headers in SERVED:
            page = await monitor.get("/connz?callback=show", headers=headers)
            assert page.text.startswith("show({"), headers
            assert page.headers["access-control-allow-origin"] == "*", headers
        for headers in REFUSED:
            for web, path in ((monitor, "/connz"), (monitor, "/metrics"), (profiler, "/debug/vars")):
                page = await web.get(f"{path}?callback=show", headers=headers)
                assert page.status_code == 403 and "allowed_origins" in page.json()["error"], (path, headers)
                assert "access-control-allow-origin" not in page.headers

        unnamed = await monitor.get("/connz?callback=show", headers=BROWSER | {"host": "10.0.0.5:8222"})
        assert unnamed.headers["cross-origin-resource-policy"] == "same-origin"
        assert "Origin" in unnamed.headers["vary"]
        named = await monitor.get("/connz?callback=show", headers=SCRIPT | {"referer": "http://localhost:3000/"})
        assert "cross-origin-resource-policy" not in named.headers


async def test_all_pages_can_be_allowed() -> None:
    config = 'fleet { console { allowed_origins: "*" } }\n'
    async with (
        running_server(ServerKind.NATSFLEET, config=config, monitoring=True) as server,
        web_client(server.monitor_port) as monitor,
    ):
        for headers in REFUSED:
            page = await monitor.get("/connz?callback=show", headers=headers)
            assert page.status_code == 200 and "cross-origin-resource-policy" not in page.headers, headers
