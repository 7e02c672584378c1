"""The engine answers repeated API reads as the control plane would, and shares them fairly between accounts."""

from __future__ import annotations

import json
import signal
from collections import Counter

import pytest
import trio

from tests.kit.engine_reads import ask_control_plane, ask_engine, expect_same_answers, without_times
from tests.kit.eventually import eventually
from tests.kit.jetstream import JETSTREAM, header_block, jetstream_client
from tests.kit.paused_thread import paused_thread
from tests.kit.servers import ServerKind, running_server

ACCOUNTS = """
accounts {
    A { jetstream: enabled, users: [{user: a, password: a}] }
    B { jetstream: enabled, users: [{user: b, password: b}] }
}
"""
TEXT = '<é & "\u2028">'
FUTURE = "2200-01-01T00:00:00Z"


@pytest.mark.parametrize(("domain", "storage"), [("", "file"), (", domain: hub", "memory")])
async def test_stream_info_and_message_get(domain: str, storage: str) -> None:
    config = f"jetstream {{ store_dir: $FOLDER/js{domain} }}"
    async with running_server(ServerKind.NATSFLEET, config=config) as server, jetstream_client(server) as js:
        await js.create_stream("S", storage=storage, description=TEXT)
        await expect_same_answers(js, server, "STREAM.INFO.S")
        await js.api("STREAM.PURGE.S")
        await expect_same_answers(js, server, "STREAM.INFO.S")
        for subject in ("S.a", "S.<é>", "S.a", "S.b"):
            await js.publish(subject, b"" if subject == "S.b" else b"data", "Key: value")
        await js.api("STREAM.MSG.DELETE.S", seq=3)
        await js.create_consumer("S", "C")
        assert b'"num_deleted":1' in await expect_same_answers(js, server, "STREAM.INFO.S", b"{}")
        for body in (b'{"seq":2}', b'{"last_by_subj":"S.a","seq":null}', b'{"seq":2,"next_by_subj":"S.b"}'):
            await expect_same_answers(js, server, "STREAM.MSG.GET.S", body)
        for body in (b'{"seq":3}', b'{"seq":1,"last_by_subj":"S.a"}', b'{"seq":1,"x":1}', b"[1,null,null]", b""):
            response = await js.request("$JS.API.STREAM.MSG.GET.S", body)
            assert response.payload == await ask_control_plane(js, "STREAM.MSG.GET.S", body)
        await js.api("STREAM.UPDATE.S", name="S", subjects=["other"], storage=storage)
        assert b'["other"]' in await expect_same_answers(js, server, "STREAM.INFO.S")
        await js.api("STREAM.DELETE.S")
        await js.expect_api_error("STREAM.INFO.S", 10059)
        await js.create_stream("S", first_seq=7)
        assert b'"first_seq":7' in await expect_same_answers(js, server, "STREAM.INFO.S")


async def test_consumer_info() -> None:
    async with running_server(ServerKind.NATSFLEET, config=JETSTREAM) as server, jetstream_client(server) as js:
        await js.create_stream("S")
        await js.create_consumer("S", "C", priority_groups=["g"], priority_policy="pinned_client")
        await expect_same_answers(js, server, "CONSUMER.INFO.S.C")
        for _ in range(3):
            await js.publish("S.a")
        await js.pull("S", "C", {"batch": 2, "group": "g"})
        first, _ = await js.next_delivery(), await js.next_delivery()
        await js.ack(first)
        assert b"pinned_client_id" in await expect_same_answers(js, server, "CONSUMER.INFO.S.C")
        await js.api("CONSUMER.PAUSE.S.C", pause_until=FUTURE)
        assert FUTURE.encode() in await expect_same_answers(js, server, "CONSUMER.INFO.S.C")
        await js.api("CONSUMER.DELETE.S.C")
        await js.expect_api_error("CONSUMER.INFO.S.C", 10014)
        await js.client.subscribe("out", sid="out")
        config = {"name": "C", "deliver_subject": "out", "deliver_policy": "new", "inactive_threshold": 10**12}
        for subject, description in (("S.C", "created"), ("S.C", "updated"), ("S", "named in the body")):
            await js.api(f"CONSUMER.CREATE.{subject}", stream_name="S", config=config | {"description": description})

            async def is_bound() -> bool:
                return "push_bound" in await js.api("CONSUMER.INFO.S.C")

            await eventually(is_bound, what="the consumer to see its subscriber")
            assert description.encode() in await expect_same_answers(js, server, "CONSUMER.INFO.S.C")


async def test_mirror_progress_and_api_level_are_not_skipped() -> None:
    async with running_server(ServerKind.NATSFLEET, config=JETSTREAM) as server, jetstream_client(server) as js:
        await js.create_stream("S")
        await js.create_stream("M", subjects=[], mirror={"name": "S"})
        await js.publish("S.a")
        await js.wait_for_messages("M", 1)
        await expect_same_answers(js, server, "STREAM.MSG.GET.M", b'{"seq":1}')
        assert (await js.api("STREAM.INFO.M"))["mirror"]["name"] == "S"
        response = await js.request(
            "$JS.API.STREAM.MSG.GET.M", b'{"seq":1}', headers=header_block("Nats-Required-Api-Level: 99")
        )
        assert response.json()["error"]["code"] == 412


async def test_read_follows_unconfirmed_publish() -> None:
    async with running_server(ServerKind.NATSFLEET, config=JETSTREAM) as server, jetstream_client(server) as js:
        await js.create_stream("S", storage="memory")
        await js.state("S")
        for count in range(1, 20):
            await js.client.publish("S.a")
            assert (await js.state("S"))["messages"] == count


async def test_reads_are_counted_and_audited() -> None:
    async with (
        running_server(ServerKind.NATSFLEET, config=JETSTREAM) as server,
        jetstream_client(server) as js,
        jetstream_client(server) as auditor,
    ):
        await js.create_stream("S", description=TEXT)
        await js.publish("S.a")
        await js.state("S")
        await ask_engine(js, server, "STREAM.INFO.S")
        before = (await js.api("INFO"))["api"]["total"]
        await js.api("STREAM.MSG.GET.S", seq=1)
        await auditor.client.subscribe("$JS.EVENT.ADVISORY.API")
        responses = [await ask_control_plane(js, "STREAM.INFO.S", b"{}")]
        responses.append((await js.request("$JS.API.STREAM.INFO.S", b"{}")).payload)
        audits = [(await auditor.client.expect_message()).json() for _ in responses]
        assert [audit.pop("response").encode() for audit in audits] == responses
        assert len({(audit.pop("id"), audit.pop("timestamp"), audit["client"].pop("rtt", 0)) for audit in audits}) == 2
        assert audits[0] == audits[1]
        assert (audits[0]["request"], audits[0]["client"]["id"]) == ("{}", js.client.info["client_id"])
        assert (await js.api("INFO"))["api"]["total"] == before + 3


async def test_reload_that_disables_the_account_stops_reads() -> None:
    async with (
        running_server(ServerKind.NATSFLEET, config=JETSTREAM + ACCOUNTS) as server,
        jetstream_client(server, "a") as js,
    ):
        await js.create_stream("S")
        await expect_same_answers(js, server, "STREAM.INFO.S")
        server.write_config(JETSTREAM + ACCOUNTS.replace("A { jetstream: enabled,", "A {"))
        server.signal(signal.SIGHUP)
        await eventually(lambda: "Reloaded server configuration" in server.log_text(), what="the reload")
        assert not await js.try_api("STREAM.INFO.S")


async def test_full_engine_queue_rejects_only_its_account() -> None:
    config, burst = f"jetstream {{ store_dir: $FOLDER/js, info_queue_limit: 2 }}{ACCOUNTS}", 500
    async with (
        running_server(ServerKind.NATSFLEET, config=config) as server,
        jetstream_client(server, "a") as busy,
        jetstream_client(server, "b") as other,
    ):
        for js in (busy, other):
            await js.create_stream("S")
            answer = await expect_same_answers(js, server, "STREAM.INFO.S")
        await busy.client.subscribe("burst", sid="burst")
        await busy.client.send(b"PUB $JS.API.STREAM.INFO.S burst 0\r\n\r\n" * burst)
        assert without_times((await other.request("$JS.API.STREAM.INFO.S")).payload) == answer
        responses = [(await busy.client.expect_message()).json() for _ in range(burst)]
        codes = Counter(response.get("error", {}).get("err_code") for response in responses)
        assert codes.keys() == {None, 10167}
        assert {response["type"] for response in responses} == {json.loads(answer)["type"]}

        async def is_counted() -> bool:
            return bool((await busy.api("INFO"))["api"]["errors"] == codes[10167])

        await eventually(is_counted, what="the rejections to be counted")


async def test_flood_beyond_the_event_queue_is_answered() -> None:
    """Twenty connections outpace the throttle, and send more than the engine queues for a suspended control plane."""
    connections, each = 20, 4000
    async with running_server(ServerKind.NATSFLEET, config=JETSTREAM) as server:
        rejected = trio.Event()

        async def flood(number: int) -> None:
            async with jetstream_client(server) as js:
                await js.client.subscribe(f"r{number}", sid="flood")
                await js.client.send(f"PUB $JS.API.INFO r{number} 0\r\n\r\n".encode() * each)
                for _ in range(each):
                    if b"10167" in (await js.client.expect_message(within_s=60)).payload:
                        rejected.set()

        async with trio.open_nursery() as nursery:
            with paused_thread(server.role_pid("nf-jetstream")), trio.fail_after(60):
                for number in range(connections):
                    nursery.start_soon(flood, number)
                await rejected.wait()
        assert "arrived too fast" not in server.log_text()
