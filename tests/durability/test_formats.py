"""Stores of released formats open whole; unknown formats are refused untouched."""

import subprocess
from pathlib import Path

import pytest

from tests.durability.operated import ACCOUNTS, Operated
from tests.durability.write_stores import STORES
from tests.kit.servers import ServerKind, refused_start
from tests.kit.tools import Tool

FORMAT_1 = Path(__file__).parent / "stores/format-1.tar.xz"


def unpack(name, folder):
    subprocess.run(["tar", "-xf", FORMAT_1, "-C", folder, "--strip-components=1", name], check=True)


@pytest.mark.parametrize("name", STORES)
async def test_a_store_of_format_1_opens_whole(fleet, name):
    unpack(name, fleet.folder)
    count, jetstream = STORES[name]
    cluster = Operated(fleet, count).start(jetstream=jetstream)
    await cluster.healthy()
    async with cluster.asker() as js:
        await js.until_stored("ORDERS", 20)
        await js.pull("ORDERS", "worker", 19)
        expected = [*(b"order %d" % number for number in range(3, 21)), b"after 20"]
        assert [(await js.received()).payload for _ in expected] == expected
        assert (await js.publish("ORDERS.new"))["seq"] == 22
    assert "quarantine" not in fleet.logs()


async def test_a_resolver_directory_of_format_1_admits_its_users(fleet):
    unpack("resolver", fleet.folder)
    fleet.start("n1", (fleet.folder / "nats.conf").read_text().replace("@STORE@", str(fleet.folder)))
    nats = Tool(
        "nats", home=fleet.folder, before=["-s", f"127.0.0.1:{fleet['n1'].client_port}", "--creds", "app.creds"]
    )
    assert "Published" in (await nats.run("publish", "a", "b")).text


def test_an_unknown_wal_version_stops_the_start_and_changes_nothing(fleet):
    unpack("plain", fleet.folder)
    paths = [path for path in fleet.folder.glob("n1/jetstream/*/**/*") if path.is_file()]
    for path in paths:
        path.write_bytes(path.read_bytes().replace(b"nfwal 01", b"nfwal 02"))
    before = [hash(path.read_bytes()) for path in paths]
    code, log = refused_start(ServerKind.OURS, config="server_name: n1\n" + ACCOUNTS + fleet.jetstream("n1"))
    assert (code, "has format version 02" in log) == (1, True), log
    assert [hash(path.read_bytes()) for path in paths] == before


async def test_a_store_of_nats_server_is_refused(fleet):
    fleet.kind = ServerKind.REAL
    await Operated(fleet, 1).start().seed()
    fleet.kill("n1")
    code, log = refused_start(ServerKind.OURS, config=fleet.jetstream("n1"))
    assert (code, "1 stream(s) in nats-server's format" in log) == (1, True), log
