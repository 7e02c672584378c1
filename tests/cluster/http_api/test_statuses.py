"""A status is true also where a stream, a consumer or a request is unusual."""

from base64 import b64encode
from hashlib import sha256

from tests.kit.http_api import LISTENER, ApiClient, only_messages, problem_type


def test_id_beyond_the_end_of_a_stream_is_refused(api):
    api.create_stream("ANEW")
    for subject in "a", "b":
        api.post(f"subjects/ANEW.{subject}")
    for path in "streams/ANEW/messages?wait=0.01", "streams/ANEW/messages?wait=0.01&subject=ANEW.a":
        assert api.get(path, headers={"Last-Event-ID": "2"}).status_code == 200
        assert problem_type(api.get(path, headers={"Last-Event-ID": "3"})) == "409 conflict"


def test_reader_that_replaces_its_consumer_notices_a_stream_that_began_anew(fleet):
    fleet.start("n1", LISTENER + fleet.jetstream("n1") + "authorization { user: app, password: app }")
    # The response to a client that does not read stops among the large messages, so no pull waits meanwhile.
    large = bytes(1 << 20)
    with ApiClient(fleet["n1"]) as api:
        for name in "KEPT", "RESET":
            api.create_stream(name)
            for _ in range(6):
                api.post(f"subjects/{name}.a", content=large)
        with api.events("streams/KEPT/messages?limit=6") as kept, api.events("streams/RESET/messages?limit=6") as reset:
            [consumer] = api.jetstream("CONSUMER.NAMES.KEPT")["consumers"]
            api.jetstream(f"CONSUMER.DELETE.KEPT.{consumer}")
            api.jetstream("STREAM.DELETE.RESET")
            api.create_stream("RESET")
            for _ in range(6):
                api.post("subjects/RESET.a")
            assert [event.seq for event in only_messages(kept)] == [1, 2, 3, 4, 5, 6]
            *_, last = reset
    assert (last.name, last.data["status"]) == ("problem", 409)


def test_refusal_that_no_retry_cures_is_not_503(api):
    api.create_stream("STRICT")
    assert problem_type(api.post("subjects/STRICT.a", headers={"Nats-Header-Nats-Rollup": "sub"})) == "400 invalid"
    expecting = {"Nats-Header-Nats-Expected-Last-Msg-Id": "1"}
    assert problem_type(api.post("subjects/STRICT.a", headers=expecting)) == "412 condition-failed"
    api.create_stream("QUEUE", retention="workqueue")
    assert problem_type(api.get("streams/QUEUE/messages")) == "409 conflict"


def test_repeated_parameter_is_refused(api):
    api.create_stream("TWICE")
    assert problem_type(api.get("streams/TWICE/messages?wait=0.01&subject=TWICE.a&subject=TWICE.b")) == "400 invalid"


def test_stream_that_limits_its_consumers_can_be_followed(api):
    api.create_stream("BRIEF", consumer_limits={"inactive_threshold": 5 * 10**9})
    api.post("subjects/BRIEF.a")
    with api.events("streams/BRIEF/messages?limit=1") as events:
        assert [event.seq for event in only_messages(events)] == [1]


def test_atomic_batch_is_accepted_and_then_acknowledged(api):
    api.create_stream("BATCH", allow_atomic=True)

    def send(batch, number, **more):
        headers = {"Id": batch, "Sequence": str(number), **more}
        fields = {f"Nats-Header-Nats-Batch-{name}": value for name, value in headers.items()}
        return api.post("subjects/BATCH.a?timeout=3", headers=fields)

    assert [send("a", number).status_code for number in (1, 2)] == [202, 202]
    assert problem_type(send("b", 2)) == "400 invalid"
    assert send("a", 3, Commit="1").json() == {"stream": "BATCH", "seq": 3}


def test_pinned_caller_keeps_fetching(api):
    api.create_stream("PINNED")
    api.create_consumer("PINNED", "C", priority_groups=["g"], priority_policy="pinned_client")
    for _ in range(3):
        api.post("subjects/PINNED.a")
    path = "streams/PINNED/consumers/C/fetch?group=g&wait=3"
    [first] = api.post(path).json()["messages"]
    [pin] = first["headers"]["Nats-Pin-Id"]
    assert [each["seq"] for each in api.post(f"{path}&pin={pin}").json()["messages"]] == [2]
    assert problem_type(api.post(f"{path}&pin=other")) == "409 conflict"


def test_key_takes_neither_a_fragment_nor_a_damaged_value(api):
    api.create_bucket("whole")
    digest = {"Content-Digest": f"sha-256=:{b64encode(sha256(b'value').digest()).decode()}:"}
    assert api.put("kv/whole/a", content=b"value", headers=digest).status_code == 200
    for headers in digest, {"Content-Range": "bytes 2-4/5"}:
        assert problem_type(api.put("kv/whole/a", content=b"lue", headers=headers)) == "400 invalid"
    assert api.get("kv/whole/a").content == b"value"


def test_upload_fails_if_the_store_has_dropped_its_start(api):
    api.create_stream("OBJ_small", subjects=["$O.small.>"], allow_rollup_hdrs=True, max_bytes=300_000, discard="old")
    assert problem_type(api.put("objects/small/a", content=bytes(600_000))) == "409 conflict"
    assert problem_type(api.get("objects/small/a")) == "404 not-found"


def test_download_waits_for_a_rate_that_refuses(api, server):
    api.create_object_store("paced")
    content = bytes(2 << 20)
    api.put("objects/paced/a", content=content)
    with ApiClient(server, "paced") as paced:
        assert paced.get("objects/paced/a").content == content
