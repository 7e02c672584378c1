"""What the console's requests find and change, where a browser adds nothing to the test."""

import json
import random
from base64 import b64decode, b64encode, urlsafe_b64encode

import httpx
import pytest
import trio

from tests.kit.console import LOGIN, ConsoleClient, column, load_page
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.monitoring import get
from tests.kit.raw_client import raw_client
from tests.topology.layouts import Operator


@pytest.fixture
async def console(fleet):
    fleet.start("n1", LOGIN + fleet.jetstream("n1"), monitoring=True)
    return await ConsoleClient(fleet["n1"]).log_in()


@pytest.fixture
async def js(fleet, console):
    async with jetstream_client(fleet["n1"]) as client:
        yield client


async def test_paging_in_both_directions_finds_each_match_once(console, js):
    rng, messages = random.Random(1), []
    await js.create_stream("S", storage="memory")
    for _ in range(14):  # runs of a frequent subject, and single messages of a rare one
        messages += [rng.choice(("S.a", "S.b"))] * rng.choice((1, 3, 40, 300)) + ["S.rare"]
    for seq, subject in enumerate(messages, 1):
        await js.publish(subject, b"Needle" if seq % 37 == 0 else b"hay", *["Tag: x"] * (seq % 101 == 0))
    for filters, is_match in (
        ({"subject": "S.rare"}, lambda seq, subject: subject == "S.rare"),
        ({"subject": "S.a"}, lambda seq, subject: subject == "S.a"),
        ({"subject": "S.b", "text": "needle"}, lambda seq, subject: subject == "S.b" and seq % 37 == 0),
        ({"header": "tag:X"}, lambda seq, subject: seq % 101 == 0),
        ({"subject": "S.none"}, lambda seq, subject: False),
    ):
        backward, forward, position = [], [], {}
        while not position or position["before"]:
            page = await console.ask("read_messages", stream="S", **filters, **position)
            backward, position = [each["seq"] for each in page["messages"]] + backward, {"before": page["before"]}
        page = {"has_more": True, "newer": 1}
        while page["has_more"]:
            page = await console.ask("read_messages", stream="S", start=page["newer"], **filters)
            forward += [each["seq"] for each in page["messages"]]
        assert backward == forward == [seq for seq, subject in enumerate(messages, 1) if is_match(seq, subject)], (
            filters
        )


async def test_keys_are_listed_past_deleted_ones_and_in_a_mirror(console, js):
    await console.ask("create_stream", kind="keys", name="b", confirmed=True)
    for number in range(2500):
        await js.publish(f"$KV.b.gone.{number}", b"", "KV-Operation: DEL")
    for key in ("gone.2000x", "live"):
        await js.publish(f"$KV.b.{key}", b"value")
    await js.api("STREAM.CREATE.KV_copy", name="KV_copy", mirror={"name": "KV_b"})
    await js.wait_for_messages("KV_copy", 2502)
    for stream in ("KV_b", "KV_copy"):
        page, keys = {"is_partial": True, "newer": 0}, []
        while page["is_partial"]:
            page = await console.ask("read_keys", stream=stream, start=page["newer"])
            keys += [each["key"] for each in page["messages"]]
        assert keys == ["gone.2000x", "live"]
    [deleted] = (await console.ask("read_keys", stream="KV_b", subject="gone.7", find_deleted=True))["messages"]
    assert deleted["is_deleted"]
    assert "change the key in KV_b" in await console.refusal(
        "put_key", stream="KV_copy", key="live", revision=71, confirmed=True
    )


async def test_keys_are_read_one_by_one_if_direct_gets_are_denied(fleet):
    users = 'authorization { users: [{user: a, password: a, permissions: {publish: {deny: "$JS.API.DIRECT.>"}}}] }'
    fleet.start("n1", f"{LOGIN}debug: true\n{users}\n{fleet.jetstream('n1')}", monitoring=True)
    console = await ConsoleClient(fleet["n1"]).log_in(user="a", password="a")
    await console.ask("create_stream", kind="keys", name="b", confirmed=True)
    async with jetstream_client(fleet["n1"], "a") as js:
        for number in range(100):
            await js.publish(f"$KV.b.gone.{number}", b"", "KV-Operation: DEL")
        await js.publish("$KV.b.live", b"value")
    line = "Console: a direct get from KV_b failed, so its entries are read one by one: Permissions Violation"

    async def is_listed_and_logged():
        page = await console.ask("read_keys", stream="KV_b")
        return [each["key"] for each in page["messages"]] == ["live"] and line in fleet["n1"].log_text()

    await eventually(is_listed_and_logged, within_s=30)


async def test_key_that_has_changed_is_not_saved(console, js):
    await console.ask("create_stream", kind="keys", name="b", confirmed=True)
    for value in (b"shown", b"newer"):
        await js.publish("$KV.b.key", value)
    for action in ("put_key", "delete_key"):
        refusal = await console.refusal(action, stream="KV_b", key="key", revision=1, confirmed=True)
        assert refusal.endswith("wrong last sequence: 2; the key has changed since it was shown")


async def test_redrive_counts_what_it_has_sent_and_skipped(console, js):
    await js.create_stream("DEAD")
    await js.create_stream("JOBS")
    await js.create_consumer("JOBS", "C", metadata={"natsfleet.dead_letter.stream": "DEAD"})
    for subject in ("JOBS.a", "JOBS.b", "JOBS.a"):
        await js.publish(subject)
        await js.pull("JOBS", "C")
        await js.ack(await js.next_delivery(), b"+TERM")
    await js.wait_for_messages("DEAD", 3)
    await js.api("STREAM.UPDATE.JOBS", name="JOBS", subjects=["JOBS.a"])
    refusal = await console.refusal("redrive_all", stream="DEAD", sent=5, confirmed=True)
    assert refusal.startswith("7 messages are back in their origin streams. 1 could not be sent and stays. skipped 2 (")
    assert "JOBS does not listen on" in await console.refusal("redrive", stream="DEAD", seq=2, confirmed=True)
    await js.api("STREAM.UPDATE.DEAD", name="DEAD", subjects=["DEAD.>"], deny_delete=True)
    refusal = await console.refusal("redrive_all", stream="DEAD", sent=5, confirmed=True)
    assert refusal.startswith("after 5 messages were sent back: DEAD does not allow deletes")


async def test_publish_reports_what_the_stream_answered(console, js, fleet):
    await js.create_stream("FULL", max_msgs=1, discard="new")
    await js.create_stream("QUIET", no_ack=True)
    message = {"subject": "FULL.a", "headers": "Nats-Msg-Id: 1", "confirmed": True}
    assert "as sequence 1" in (await console.ask("publish", payload="0d 00", encoding="hex", **message))["outcome"]
    assert "duplicate of sequence 1" in (await console.ask("publish", **message))["outcome"]
    assert "maximum messages" in await console.refusal("publish", subject="FULL.a", confirmed=True)
    assert b64decode((await js.api("STREAM.MSG.GET.FULL", seq=1))["message"]["data"]) == b"\r\0"
    assert "No stream has acknowledged" in (await console.ask("publish", subject="QUIET.a", confirmed=True))["outcome"]
    async with raw_client(fleet["n1"]) as subscriber:
        await subscriber.connect()
        await subscriber.subscribe("core")
        await console.ask("publish", subject="core", confirmed=True)
        assert (await subscriber.expect_message()).reply == ""


async def test_purge_removes_no_more_than_it_announced(console, js):
    await js.create_stream("S")
    for subject in ("S.a", "S.a", "S.b"):
        await js.publish(subject)
    impact = (await console.ask("purge", stream="S", subject="S.a", preview=True))["impact"]
    await js.publish("S.a")
    assert "removes 2 messages of 3" in impact["text"]
    await console.ask("purge", stream="S", subject="S.a", confirmed=True, **impact["fields"])
    assert (await js.state("S"))["messages"] == 2


async def test_damaged_object_is_not_downloaded_whole(console, js):
    await console.ask("create_stream", kind="objects", name="M", confirmed=True)
    for chunk in (b"one", b"two"):
        await js.publish("$O.M.C.id", chunk)
    for size, digest in ((6, f"SHA-256={b64encode(bytes(32)).decode()}"), (9, "")):
        info = json.dumps({"name": "f", "nuid": "id", "size": size, "digest": digest}).encode()
        seq = (await js.publish(f"$O.M.M.{urlsafe_b64encode(b'f').decode()}", info))["seq"]
        response = await console.post("request", action="download_object", stream="OBJ_M", seq=seq)
        assert len(response.content) < int(response.headers["Natsfleet-Object-Size"]) == size


async def test_upload_needs_its_type_a_confirmation_and_the_revision_that_it_replaces(console, js, fleet):
    async def upload(content_type="application/octet-stream", **fields):
        url = f"http://127.0.0.1:{fleet['n1'].monitor_port}/ui/upload"
        headers = console.headers | {"content-type": content_type}
        async with httpx.AsyncClient(trust_env=False, timeout=60) as client:
            return await client.post(
                url, params={"stream": "OBJ_b", "name": "f", **fields}, content=b"new", headers=headers
            )

    await console.ask("create_stream", kind="objects", name="b", confirmed=True)
    assert (await upload("text/plain", confirmed=True)).status_code == 403
    assert (await upload()).status_code == 400
    assert "/ui/upload" in await console.refusal("upload_object", stream="OBJ_b", name="f", confirmed=True)
    assert (await js.state("OBJ_b"))["messages"] == 0
    assert (await upload(confirmed=True)).json()["outcome"] == "f is stored, with 3 B."
    assert "has changed since the preview" in (await upload(confirmed=True)).json()["error"]
    shown = (await console.ask("delete_object", stream="OBJ_b", name="f", preview=True))["impact"]["fields"]
    assert (await upload(confirmed=True, **shown)).status_code == 200
    assert "has changed" in await console.refusal("delete_object", stream="OBJ_b", name="f", confirmed=True, **shown)


async def test_forbidden_action_is_refused_whatever_its_subject(fleet):
    permissions = '{publish: {deny: ">"}, subscribe: {deny: "a.>"}}'
    users = f"authorization {{ users: [{{user: a, password: a, permissions: {permissions}}}] }}\n"
    fleet.start("n1", LOGIN + users + 'mappings { "a.mapped": "b" }', monitoring=True)
    console = await ConsoleClient(fleet["n1"]).log_in(user="a", password="a")
    for subject in (
        "a.b",
        "a.mapped",
        'a."b"',
        "a.\\b",
        "a.b'",
        "a.größe",
        "a.\x01",
        "a.\u200b",
        "a.\U0001fae8",
        "a.\u00a0",
    ):
        for action, fields in (
            ("publish", {"subject": subject, "confirmed": True}),
            ("publish", {"subject": subject, "stream": "S", "confirmed": True}),
            ("request", {"subject": subject, "confirmed": True}),
            ("watch", {"subject": subject}),
        ):
            assert "Permissions Violation" in await console.refusal(action, **fields), (action, subject)
    assert "Permissions Violation" in await console.refusal("purge", stream='S"', preview=True)


async def test_watch_samples_a_busy_subject_and_survives_a_denied_one(fleet):
    users = 'authorization { users: [{user: a, password: a, permissions: {subscribe: {deny: "secret"}}}] }'
    fleet.start("n1", LOGIN + users, monitoring=True)
    console = await ConsoleClient(fleet["n1"]).log_in(user="a", password="a")
    assert "Permissions Violation" in await console.refusal("watch", subject="secret")
    async with raw_client(fleet["n1"]) as publisher:
        await publisher.connect(user="a", verbose=False, **{"pass": "a"})
        await console.ask("watch", subject="busy")
        for sent, shown, has_skipped in ((40, 40, False), (40, 40, False), (5000, 50, True), (1, 1, False)):
            await publisher.send(b"PUB busy 1\r\nx\r\n" * sent)
            await publisher.ping_pong()
            watched = await console.ask("watch", subject="busy")
            assert (len(watched["messages"]), watched["has_skipped"]) == (shown, has_skipped)


async def test_accounts_have_their_names_in_operator_mode(fleet):
    operator = Operator(fleet.folder)
    fleet.start("n1", LOGIN + operator.config("n1") + fleet.jetstream("n1"), monitoring=True)
    creds = await trio.Path(operator.login(operator.app)["user_credentials"]).read_text()
    console = await ConsoleClient(fleet["n1"]).log_in(creds=creds)
    await console.ask("create_stream", name="ORDERS", confirmed=True)

    async def is_found_by_name():
        return column((await load_page(fleet["n1"], "streams", search="app"))["Streams"], 1) == ["APP"]

    await eventually(is_found_by_name, within_s=40)
    assert column((await load_page(fleet["n1"], "connections", search="APP"))["Open connections"], 2) == ["APP"]
    assert "APP" in column((await load_page(fleet["n1"], "storage"))["Accounts, with all replicas"])


async def test_address_with_a_slash_leads_to_the_console(fleet):
    fleet.start("n1", "", monitoring=True)
    response = await get(fleet["n1"], "/ui/?page=servers")
    assert (response.status, response.headers["location"]) == (307, "../ui?page=servers")


async def test_each_setting_that_removes_messages_is_announced(console, js):
    async def impact(action, **fields):
        return ((await console.ask(action, stream="S", preview=True, **fields))["impact"] or {}).get("text", "")

    await js.create_stream("S", retention="interest", discard="new")
    await js.create_consumer("S", "C", filter_subject="S.a")
    for _ in range(10):
        await js.publish("S.a")
    for settings in ({"filter_subjects": "S.b"}, {"inactive_threshold": "1s"}):
        assert "10 waiting messages" in await impact("update_consumer", consumer="C", settings=settings)
    assert "can then remove" in await impact("rewind", consumer="C", seq=5)
    assert await impact("update_stream", settings={"max_msgs": "4"}) == ""
    await console.ask("update_stream", stream="S", settings={"max_msgs": "4"}, confirmed=True)
    assert (await js.state("S"))["messages"] == 10
    assert "the oldest 6 messages" in await impact("update_stream", settings={"discard": "old"})


async def test_confirmation_does_not_cover_a_new_stream_of_that_name(console, js):
    await js.create_stream("S")
    fields = (await console.ask("delete_stream", stream="S", preview=True))["impact"]["fields"]
    await js.api("STREAM.DELETE.S")
    await js.create_stream("S")
    for action in ("delete_stream", "purge"):
        assert "created anew" in await console.refusal(action, stream="S", confirmed=True, **fields)


async def test_change_without_an_answer_has_an_unknown_outcome(fleet):
    fleet.start("n1", LOGIN, monitoring=True)
    console = await ConsoleClient(fleet["n1"]).log_in()
    async with raw_client(fleet["n1"]) as silent:
        await silent.connect()
        await silent.subscribe("slow")
        assert "outcome is unknown" in await console.refusal("request", subject="slow", confirmed=True)
    assert "no responders" in await console.refusal("request", subject="nobody", confirmed=True)


async def test_odd_fields_get_an_answer_and_forge_no_line_of_the_log(console, js, fleet):
    await js.create_stream("S")
    await js.publish("S.a")
    for body in (
        '{"action": "read_messages", "stream": "S", "text": "\\ud800", "header": "\\udfff"}',
        '{"action": "read_messages", "stream": "S", "since": "0001-01-01T00:00:00+14:00"}',
        '{"action": "read_messages", "stream": "S", "until": "9999-12-31T23:59:59-14:00"}',
        '{"action": "publish", "subject": "\\ud800", "payload": "\\ud800", "confirmed": true}',
        '{"action": "update_stream", "stream": "S", "settings": {"max_age": "290000d"}, "preview": true}',
        '{"action": "delete_stream", "stream": "S\\n[1] forged", "confirmed": true}',
    ):
        async with httpx.AsyncClient(trust_env=False, timeout=60) as client:
            url, headers = (
                f"http://127.0.0.1:{fleet['n1'].monitor_port}/ui/request",
                {"content-type": "application/json"},
            )
            assert (await client.post(url, content=body, headers=console.headers | headers)).status_code < 500, body

    async def is_logged():
        return "forged" in fleet["n1"].log_text()

    await eventually(is_logged)
    assert "\n[1] forged" not in fleet["n1"].log_text()


async def test_ttl_that_the_bucket_would_not_keep_is_refused(console, js):
    await console.ask("create_stream", kind="keys", name="b", settings={"max_age": "1h"}, confirmed=True)
    new_key = {"stream": "KV_b", "key": "k", "revision": 0, "confirmed": True}
    assert "removes every key after 1 hour" in await console.refusal("put_key", ttl="2h", **new_key)
    await console.ask("put_key", stream="KV_b", key="kept", revision=0, ttl="never", confirmed=True)
    await console.ask("put_key", ttl="1h", **new_key)
    await console.ask("update_stream", stream="KV_b", settings={"max_age": "1s"}, confirmed=True)

    async def has_only_the_lasting_key():
        return [each["key"] for each in (await console.ask("read_keys", stream="KV_b"))["messages"]] == ["kept"]

    await eventually(has_only_the_lasting_key)

    await js.create_stream("KV_plain", subjects=["$KV.plain.>"], max_msgs_per_subject=5)
    await js.publish("$KV.plain.k")
    refusal = await console.refusal("put_key", stream="KV_plain", key="k", revision=1, ttl="1h", preview=True)
    assert "does not allow a time to live" in refusal


async def test_stream_keeps_a_subject_unless_it_has_an_origin(console, js):
    await js.create_stream("S", max_msgs=5)
    await js.create_stream("ALL", sources=[{"name": "S"}])
    no_subjects = {"settings": {"subjects": ""}, "confirmed": True}
    assert "needs at least one" in await console.refusal("update_stream", stream="S", **no_subjects)
    await console.ask("update_stream", stream="ALL", **no_subjects)
    await console.ask("update_stream", stream="S", settings={"max_msgs": "no limit"}, confirmed=True)
    config = (await js.api("STREAM.INFO.S"))["config"]
    assert (config["subjects"], config["max_msgs"]) == (["S.>"], -1)


async def test_list_is_not_taken_for_one_subject(console, js):
    await js.create_stream("S")
    for action in ("purge", "redrive_all"):
        for step in ("preview", "confirmed"):
            refusal = await console.refusal(action, stream="S", subject="S.a,S.b", **{step: True})
            assert "one at a time" in refusal


async def test_filter_beside_the_subjects_of_the_stream_gets_a_warning(console, js):
    await js.create_stream("S")
    await js.create_stream("ALL", sources=[{"name": "S"}])

    async def create(stream, name, filters):
        settings = {"filter_subjects": filters}
        return await console.ask("create_consumer", stream=stream, consumer=name, settings=settings, confirmed=True)

    outcome = await create("S", "typo", "S.a, Z.b")
    assert outcome["is_warning"]
    assert "S does not listen on Z.b, but only on S.>" in outcome["outcome"]
    assert "is_warning" not in await create("S", "right", "*.a")
    assert "is_warning" not in await create("ALL", "sourced", "S.a")


async def test_charts_of_a_server_are_named_for_all_its_roles(fleet, console):
    sections = await load_page(fleet["n1"], "server", server="n1")
    assert {"CPU of all roles", "Memory of all roles"} <= sections.keys()


async def test_interest_stream_says_when_it_drops_a_message(console, js):
    async def publish(subject):
        return await console.ask("publish", subject=subject, confirmed=True)

    await js.create_stream("S", retention="interest")
    await js.create_consumer("S", "C", filter_subject="S.read")
    dropped = await publish("S.unread")
    assert dropped["is_warning"] and "dropped it" in dropped["outcome"]
    assert await publish("S.read") == {"outcome": "S has accepted the message as sequence 2."}
    assert (await js.state("S"))["messages"] == 1

    await js.create_consumer("S", "quick", filter_subject="S.quick", ack_policy="none")
    await js.pull("S", "quick")
    assert await publish("S.quick") == {"outcome": "S has accepted the message as sequence 3."}
    await js.create_stream("T", retention="interest", subject_transform={"src": "T.>", "dest": "other.>"})
    assert "keeps only what a consumer reads" in (await publish("T.a"))["outcome"]


async def test_duplicate_window_that_follows_the_maximum_age_is_named(console, js):
    await js.create_stream("S")
    change = {"stream": "S", "settings": {"max_age": "30s"}}
    sentence = "The duplicate window shrinks from 2 minutes to 30 seconds"
    assert sentence in (await console.ask("update_stream", preview=True, **change))["impact"]["text"]
    outcome = await console.ask("update_stream", confirmed=True, **change)
    assert outcome["is_warning"] and sentence in outcome["outcome"]
    assert (await js.api("STREAM.INFO.S"))["config"]["duplicate_window"] == 30 * 10**9
    assert "is_warning" not in await console.ask("update_stream", confirmed=True, **change)
    created = await console.ask("create_stream", name="T", settings={"max_age": "30s"}, confirmed=True)
    assert "Its duplicate window is 30 seconds" in created["outcome"]


async def test_forms_read_what_people_type(console, js, fleet):
    await js.create_stream("S", subjects=["orders.>"])
    await js.create_stream("OTHER")
    assert "sequence 1" in (await console.ask("publish", stream="S", subject=" orders.new ", confirmed=True))["outcome"]
    impact = (await console.ask("purge", stream="S", subject="orders.new ", preview=True))["impact"]
    assert "removes 1 message" in impact["text"]
    assert "not a valid subject" in await console.refusal("purge", stream="S", subject=" ", confirmed=True)
    for search in ("orders.new", "orders.new ", "ORDERS"):
        assert column((await load_page(fleet["n1"], "streams", search=search))["Streams"]) == ["S"]

    refusal = await console.refusal("update_stream", stream="S", settings={"max_msg_size": "3GB"}, confirmed=True)
    assert refusal.startswith("Largest message: '3GB' is too large; the most is")

    consumer = {"stream": "S", "consumer": "C ", "confirmed": True}
    assert "is_warning" not in await console.ask("create_consumer", settings={"max_ack_pending": "-1"}, **consumer)
    assert (await js.api("CONSUMER.INFO.S.C"))["config"]["max_ack_pending"] == -1
    assert (await console.ask("pause", duration="2h", **consumer))["outcome"] == "The consumer is paused for 2 hours."
