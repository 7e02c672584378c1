"""Encryption at rest: stream files are unreadable without the key."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.kit.clusters import connected_client
from tests.kit.jetstream import JetStreamClient
from tests.kit.monitoring import get
from tests.kit.servers import Server, ServerKind, running_server

BEFORE = b"from before there was a key"
SECRET = b"a text that nobody else may read"
HEADER = "Secret: a header that nobody else may read"
KEY = 'key: "6dYfBV0zzEkR3vxZCNjxmnVh/aIqgid1"'


class StoreDir:
    """A store directory that persists across server restarts."""

    def __init__(self, kind: ServerKind, directory: Path) -> None:
        self._kind = kind
        self._directory = directory / "js"

    @asynccontextmanager
    async def server(self, *settings: str) -> AsyncIterator[tuple[Server, JetStreamClient]]:
        """Yield a server with these `jetstream` settings, and an API client."""
        lines = "\n".join((f'store_dir: "{self._directory}"', *settings))
        config = f"server_name: n1\njetstream {{\n{lines}\n}}\n"
        async with (
            running_server(self._kind, config=config, monitoring=True) as server,
            connected_client(server, headers=True, no_responders=True) as client,
        ):
            yield server, await JetStreamClient(client).open()

    def contains(self, text: bytes) -> bool:
        """Return whether any file contains `text` in plaintext."""
        return any(text in path.read_bytes() for path in self._directory.rglob("*") if path.is_file())


@pytest.fixture
def store(server_kind: ServerKind, tmp_path: Path) -> StoreDir:
    return StoreDir(server_kind, tmp_path)


async def get_payload(js: JetStreamClient, stream: str, seq: int) -> bytes:
    reply = await js.request(f"$JS.API.DIRECT.GET.{stream}", f'{{"seq":{seq}}}'.encode())
    return reply.payload


async def has_stream(js: JetStreamClient, name: str) -> bool:
    return bool(await js.try_api(f"STREAM.INFO.{name}"))


@pytest.mark.parametrize("cipher", ["", "cipher: chachapoly", "cipher: aes"], ids=["default", "chachapoly", "aes"])
async def test_store_contains_no_plaintext(store: StoreDir, cipher: str) -> None:
    async with store.server(KEY, cipher) as (_, js):
        await js.create_stream("S", allow_direct=True, metadata={"about": SECRET.decode()})
        await js.create_consumer("S", "C", description=SECRET.decode())
        await js.publish("S.subject-of-a-message", SECRET, HEADER)
    async with store.server(KEY, cipher) as (_, js):
        assert await get_payload(js, "S", 1) == SECRET
        assert (await js.api("STREAM.INFO.S"))["config"]["metadata"]["about"] == SECRET.decode()
        await js.publish("S.b", SECRET)
    assert not any(store.contains(text) for text in (SECRET, HEADER.encode(), b"subject-of-a-message"))


async def test_encryption_can_be_enabled_on_existing_store(store: StoreDir) -> None:
    async with store.server() as (_, js):
        await js.create_stream("S", allow_direct=True)
        await js.publish("S.a", BEFORE)
    assert store.contains(BEFORE)
    async with store.server(KEY) as (_, js):
        assert await get_payload(js, "S", 1) == BEFORE
        await js.publish("S.a", SECRET)
    async with store.server(KEY) as (_, js):
        assert [await get_payload(js, "S", seq) for seq in (1, 2)] == [BEFORE, SECRET]
    assert not store.contains(SECRET)


@pytest.mark.parametrize("settings", ["key: other", ""], ids=["another-key", "no-key"])
async def test_wrong_key_leaves_core_nats_running(store: StoreDir, settings: str) -> None:
    async with store.server(KEY) as (_, js):
        await js.create_stream("S", allow_direct=True)
        await js.publish("S.a", SECRET)
    async with store.server(settings) as (server, js):
        assert not await has_stream(js, "S")
        await js.client.subscribe("core", sid="core")
        await js.client.send(b"PUB core 5\r\nthere\r\n")
        assert (await js.client.expect_message()).payload == b"there"
        page = await get(server, "/healthz")
        assert (page.status, page.json()["status"]) == (503, "unavailable")
        assert "JetStream" in page.json()["error"]
    async with store.server(KEY) as (_, js):
        assert await get_payload(js, "S", 1) == SECRET


async def test_key_and_cipher_rotation(store: StoreDir) -> None:
    async with store.server(KEY) as (_, js):
        await js.create_stream("S", allow_direct=True)
        await js.publish("S.a", b"%s 1" % SECRET)
    starts = [
        (KEY, "cipher: aes"),
        ("key: other", KEY.replace("key", "prev_key"), "cipher: aes"),
        ("key: other", "cipher: aes"),
    ]
    for count, settings in enumerate(starts, start=1):
        async with store.server(*settings) as (_, js):
            assert [await get_payload(js, "S", seq + 1) for seq in range(count)] == [
                b"%s %d" % (SECRET, seq + 1) for seq in range(count)
            ]
            await js.publish("S.a", b"%s %d" % (SECRET, count + 1))
    assert not store.contains(SECRET)
