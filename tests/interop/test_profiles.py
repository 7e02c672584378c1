"""Check that `go tool pprof` can read the profiles of a router under load."""

from __future__ import annotations

import subprocess
from pathlib import Path

import httpx
import trio

from tests.kit.eventually import eventually
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server, ServerKind, running_server

TIMEOUT_S = 60.0


async def pprof(path: Path, *flags: str) -> str:
    """Run `go tool pprof` on a file and return its output."""
    result = await trio.run_process(
        ["go", "tool", "pprof", *flags, str(path)], capture_stdout=True, stderr=subprocess.STDOUT
    )
    return result.stdout.decode()


async def poll_varz_forever(server: Server) -> None:
    """Generate load for the Python control plane."""
    async with httpx.AsyncClient() as http:
        while True:
            await http.get(f"http://127.0.0.1:{server.monitor_port}/varz")


async def publish_forever(server: Server) -> None:
    """Generate load for the engine."""
    async with raw_client(server) as client:
        await client.connect()
        while True:
            await client.send(b"PUB load 5\r\nhello\r\n" * 20_000)
            await client.ping_pong()


async def test_profile_includes_engine_and_python_frames(tmp_path: Path) -> None:
    async with running_server(ServerKind.NATSFLEET, monitoring=True, config="prof_port: -1") as server:
        url = f"http://127.0.0.1:{server.port('profile')}/debug/pprof"
        async with trio.open_nursery() as nursery, httpx.AsyncClient(timeout=TIMEOUT_S) as http:
            nursery.start_soon(poll_varz_forever, server)
            nursery.start_soon(publish_forever, server)

            async def shows_both() -> bool:
                response = await http.get(f"{url}/profile?seconds=1")
                (tmp_path / "cpu").write_bytes(response.content)
                report = await pprof(tmp_path / "cpu", "-top", "-nodecount=2000")
                return "natsfleet_core::" in report and "natsfleet.router." in report

            await eventually(shows_both, within_s=TIMEOUT_S)

            memory = await http.get(f"{url}/allocs")
            assert memory.headers["content-disposition"] == 'attachment; filename="allocs"'
            (tmp_path / "allocs").write_bytes(memory.content)
            assert "inuse_space" in await pprof(tmp_path / "allocs", "-top")

            stacks = (await http.get(f"{url}/goroutine?debug=2")).text
            assert "native thread nf-forward" in stacks
            assert "natsfleet/router/server.py" in stacks

            assert (await http.get(f"{url}/nope")).status_code == 404
            assert (await http.get(f"{url}/")).text.count("<li>") == 6
            nursery.cancel_scope.cancel()
