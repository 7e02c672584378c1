"""Check that the reload table in `spec/config` matches nats-server's log lines and their order."""

from __future__ import annotations

import re
import signal

import pytest
import trio

from tests.kit.config_tables import FILE, ReloadRow, reload_rows, tls_files
from tests.kit.eventually import eventually
from tests.kit.servers import ServerKind, running_server

pytestmark = pytest.mark.real

CONCURRENCY = 2
DEADLINE_S = 20
_PREFIX = re.compile(r"^\[\d+\] (?:\S+ \S+ )?\[(\w+)\] ")
_WEBSOCKET_PORT = re.compile(r"\{127\.0\.0\.1 [1-9]\d* ")
_REJECTED = "Failed to reload server configuration: "
_ALWAYS = ("Reloaded: authorization users", "Reloaded: accounts")
_DONE = "Reloaded server configuration (sha256:"


async def _reload(row: ReloadRow) -> tuple[tuple[str, ...], str]:
    """Reload nats-server. Return its log lines, except those it always prints, and the rejection reason if any."""
    files = {name: content.decode() for name, content in tls_files().items()}
    async with running_server(ServerKind.NATS_SERVER, config=row.old, files=files) as server:
        before = len(server.log_text())

        def finished() -> str:
            text = server.log_text()[before:]
            return text if (_DONE in text or _REJECTED in text) and text.endswith("\n") else ""

        server.write_config(row.new)
        server.signal(signal.SIGHUP)
        text = await eventually(finished, within_s=DEADLINE_S, what="the reload to finish")
    text = text.replace("server.conf", FILE).replace(f"{server.folder}/", "")
    lines = [_PREFIX.sub("", line) for line in text.splitlines()]
    rejection = [line.removeprefix(_REJECTED) for line in lines if line.startswith(_REJECTED)]
    changes = [line for line in lines if line.startswith("Reload") and not line.startswith((_DONE, *_ALWAYS))]
    return tuple(changes), _WEBSOCKET_PORT.sub("{127.0.0.1 -1 ", rejection[0]) if rejection else ""


async def test_reload_table_matches_nats_server() -> None:
    mismatches: list[str] = []
    limiter = trio.CapacityLimiter(CONCURRENCY)

    async def reload(row: ReloadRow) -> None:
        async with limiter:
            lines, rejection = await _reload(row)
        if (lines, rejection) != (row.lines, row.rejection):
            mismatches.append(f"{row.source_line}\n    nats-server: {lines} {rejection!r}")

    async with trio.open_nursery() as nursery:
        for row in reload_rows():
            nursery.start_soon(reload, row)
    assert not mismatches, "\n".join(mismatches)
