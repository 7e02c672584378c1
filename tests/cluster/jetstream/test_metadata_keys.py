"""New unknown `natsfleet.` metadata keys are refused, and existing ones are kept."""

import pytest

from tests.conformance.jetstream.test_snapshots import restore, take_snapshot
from tests.kit.jetstream import jetstream_client
from tests.kit.servers import ServerKind, running_server

OLD = {"natsfleet.owner": "shop"}


@pytest.fixture
def server(fleet):
    fleet.start("n1", fleet.jetstream("n1"))
    return fleet["n1"]


async def test_a_create_or_update_cannot_add_an_unknown_key(server):
    async with jetstream_client(server) as js:
        await js.create_stream("S", metadata={"natsfleet.stale_reads": "deny", "natsfleet": "a", "my.natsfleet.b": "c"})
        known = "natsfleet.sync_interval, natsfleet.reads, natsfleet.stale_reads, natsfleet.tier, "
        known += "natsfleet.tier.keep_local and natsfleet.migrating"
        for key, advice in [
            ("natsfleet.stale_read", f"the known keys are {known}"),
            ("Natsfleet.stale_reads", "the known keys are"),
            (" natsfleet.stale_reads", "the known keys are"),
            ("natsfleet.dead_letter.stream", "set it on a consumer"),
        ]:
            for call, name in (("CREATE", "NEW"), ("UPDATE", "S")):
                error = await js.expect_api_error(f"STREAM.{call}.{name}", 10052, name=name, metadata={key: "deny"})
                assert f'unknown key "{key}"; {advice}' in error
        config = {"metadata": {"natsfleet.stale_reads": "deny"}}
        assert "set it on a stream" in await js.expect_api_error(
            "CONSUMER.CREATE.S.C", 10012, stream_name="S", config=config
        )


async def test_restored_keys_survive_restarts_updates_and_repeated_creates(fleet, server, tmp_path):
    config = f'jetstream {{ store_dir: "{tmp_path}/origin" }}'
    async with running_server(ServerKind.NATS_SERVER, config=config) as origin, jetstream_client(origin) as js:
        await js.create_stream("S", metadata=OLD)
        await js.create_consumer("S", "C", metadata=OLD)
        snapshot = await take_snapshot(js, "S")
    async with jetstream_client(server) as js:
        assert "error" not in await restore(js, snapshot.archive, snapshot)
    fleet.restart("n1")
    async with jetstream_client(fleet["n1"]) as js:
        stream = (await js.api("STREAM.INFO.S"))["config"]
        await js.api("STREAM.CREATE.S", **stream)
        updated = (await js.api("STREAM.UPDATE.S", **stream | {"max_msgs": 5}))["config"]
        assert (updated["max_msgs"], updated["metadata"]["natsfleet.owner"]) == (5, "shop")
        await js.create_consumer("S", "C", metadata=OLD)
        updated = (await js.create_consumer("S", "C", metadata=OLD, max_deliver=5))["config"]
        assert (updated["max_deliver"], updated["metadata"]["natsfleet.owner"]) == (5, "shop")

        more = {"metadata": OLD | {"natsfleet.team": "red"}}
        assert "natsfleet.team" in await js.expect_api_error("STREAM.UPDATE.S", 10052, **stream | more)
        consumer = updated | more
        assert "natsfleet.team" in await js.expect_api_error(
            "CONSUMER.CREATE.S.C", 10012, stream_name="S", config=consumer
        )
        await js.api("STREAM.UPDATE.S", **stream | {"metadata": {}})
        await js.expect_api_error("STREAM.UPDATE.S", 10052, **stream)
