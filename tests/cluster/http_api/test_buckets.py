"""Keys and objects over HTTP, and what a client library makes of them."""

import asyncio
import hashlib
import random
import re
from base64 import b64encode
from pathlib import Path

import httpx
import nats
import pytest

from tests.kit.eventually import eventually_blocking
from tests.kit.http_api import LISTENER, ApiClient, only_messages, problem_type


def with_jetstream(server, use):
    async def run():
        async with await nats.connect(f"nats://app:app@127.0.0.1:{server.client_port}") as client:
            return await use(client.jetstream())

    return asyncio.run(run())


@pytest.mark.parametrize("is_direct", [True, False])
def test_key_changes_only_at_the_expected_revision(api, is_direct):
    api.create_bucket(f"b{is_direct}", allow_direct=is_direct)
    path = f"kv/b{is_direct}/a/b.c"
    assert problem_type(api.put(path, headers={"If-Match": "*"})) == "412 condition-failed"
    assert problem_type(api.put(path, headers={"If-Match": '"0"'})) == "412 condition-failed"
    assert api.put(path, content=b"1", headers={"If-None-Match": "*", "Nats-Header-Tag": "x"}).status_code == 201
    assert problem_type(api.put(path, headers={"If-None-Match": "*"})) == "412 condition-failed"
    read = api.get(path)
    assert (read.content, read.headers["ETag"]) == (b"1", '"1"')
    assert [name for name in read.headers if name.startswith("nats-header-")] == [
        "nats-header-tag",
        "nats-header-nats-expected-stream",
        "nats-header-nats-expected-last-subject-sequence",
    ]
    assert api.get(path, headers={"If-None-Match": '"1"'}).status_code == 304
    assert api.put(path, content=b"2", headers={"If-Match": '"1"'}).json() == {"revision": 2}
    assert api.put(path, content=b"3", headers={"If-Match": '"1", "2"'}).json() == {"revision": 3}
    assert problem_type(api.delete(path, headers={"If-Match": '"1"'})) == "412 condition-failed"
    assert problem_type(api.put(path, headers={"Nats-Header-kv-operation": "DEL"})) == "400 invalid"
    assert api.delete(path).status_code == 204
    assert problem_type(api.get(path)) == "404 not-found"
    assert api.put(path, headers={"If-None-Match": "*"}).status_code == 201
    assert api.delete(f"{path}?purge=true").status_code == 204
    assert api.count_messages(f"KV_b{is_direct}") == 1


def test_missing_bucket_is_not_found(api):
    for path in "kv/none/a", "objects/none/a":
        for method in "GET", "PUT", "DELETE":
            assert problem_type(api.request(method, path)) == "404 not-found", (method, path)


def test_keys_are_listed_and_watched_also_in_a_mirror(api):
    api.create_bucket("listed")
    for key in "b", "a.1", "a.2", "b":
        api.put(f"kv/listed/{key}", content=key)
    api.delete("kv/listed/a.2")
    api.create_stream("KV_copy", subjects=[], mirror={"name": "KV_listed"}, allow_direct=True)
    eventually_blocking(lambda: api.count_messages("KV_copy") == 5, poll_s=0.02)
    for bucket in "listed", "copy":
        assert [(each["key"], each["revision"]) for each in api.get(f"kv/{bucket}").json()["keys"]] == [
            ("a.1", 2),
            ("b", 4),
        ]
        assert api.get(f"kv/{bucket}/b").content == b"b"
    assert problem_type(api.put("kv/copy/b")) == "409 conflict"
    with api.events("kv/listed?watch=true&filter=a.*&limit=3") as events:
        api.put("kv/listed/a.3")
        changes = [(event.seq, event.data["key"], event.data["operation"]) for event in only_messages(events)]
    assert changes == [(2, "a.1", "put"), (5, "a.2", "delete"), (6, "a.3", "put")]


def test_objects_are_those_of_the_client_libraries(api, server):
    api.create_object_store("files")
    content = random.Random(1).randbytes(300_000)
    assert api.put("objects/files/dir/ä b", content=b"old").status_code == 201
    assert api.put("objects/files/dir/ä b", content=content, headers={"Nats-Header-Tag": "x"}).status_code == 200
    assert api.put("objects/files/empty").status_code == 201
    assert api.count_messages("OBJ_files") == 3 + 1 + 1, "the replaced chunk is gone"

    async def copy(js):
        store = await js.object_store("files")
        assert (await store.get("empty")).info.size == 0
        await store.put("copy", (await store.get("dir/ä b")).data)

    with_jetstream(server, copy)
    read = api.get("objects/files/copy")
    assert read.content == content
    assert read.headers["Repr-Digest"] == f"sha-256=:{b64encode(hashlib.sha256(content).digest()).decode()}:"
    assert api.head("objects/files/dir/ä b").headers["Nats-Header-Tag"] == "x"
    assert api.get("objects/files/empty").content == b""
    for text, part in ("0-0", content[:1]), ("131000-262200", content[131000:262201]), ("-5", content[-5:]):
        ranged = api.get("objects/files/copy", headers={"Range": f"bytes={text}"})
        assert (ranged.status_code, ranged.content) == (206, part)
    assert (
        problem_type(api.get("objects/files/copy", headers={"Range": "bytes=300000-"})) == "416 range-not-satisfiable"
    )
    assert api.delete("objects/files/copy").status_code == 204
    assert [each["name"] for each in api.get("objects/files").json()["objects"]] == ["dir/ä b", "empty"]


def test_failed_upload_leaves_the_old_object_and_no_chunks(api):
    api.create_object_store("kept")
    api.put("objects/kept/a", content=b"old")
    wrong = {"Content-Digest": f"sha-256=:{b64encode(bytes(32)).decode()}:"}
    assert problem_type(api.put("objects/kept/a", content=bytes(300_000), headers=wrong)) == "400 invalid"
    assert problem_type(api.put("objects/kept/a", headers={"If-None-Match": "*"})) == "412 condition-failed"

    def break_off():
        yield bytes(300_000)
        eventually_blocking(lambda: api.count_messages("OBJ_kept") == 4, poll_s=0.02)
        raise InterruptedError

    eventually_blocking(lambda: api.count_messages("OBJ_kept") == 2, poll_s=0.02)
    with pytest.raises((InterruptedError, httpx.WriteError)):
        api.put("objects/kept/a", content=break_off())
    eventually_blocking(lambda: api.count_messages("OBJ_kept") == 2, poll_s=0.02)
    assert api.get("objects/kept/a").content == b"old"


def test_damaged_object_never_arrives_whole(api):
    api.create_object_store("damaged")
    api.put("objects/damaged/a", content=bytes(300_000))
    chunk_subject = api.get("streams/OBJ_damaged/messages/3").headers["Nats-Subject"]
    size = len(api.get("streams/OBJ_damaged/messages/3").content)
    api.delete("streams/OBJ_damaged/messages/3")
    api.post(f"subjects/{chunk_subject}", content=b"x" * size)
    with pytest.raises((httpx.RemoteProtocolError, httpx.ReadError)):
        api.get("objects/damaged/a")
    assert problem_type(api.get("objects/damaged/a", headers={"Range": "bytes=0-9"})) == "502 damaged"


def read_memory_mib(pid, field):
    return int(re.search(rf"{field}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) / 1024


@pytest.mark.parametrize("size_mib", [64, pytest.param(2048, marks=[pytest.mark.long, pytest.mark.disk])])
def test_object_goes_up_and_down_in_bounded_memory(fleet, size_mib):
    fleet.start("n1", LISTENER + fleet.jetstream("n1") + "authorization { user: app, password: app }")
    block = random.Random(1).randbytes((1 << 20) - 8)
    sent, received = hashlib.sha256(), hashlib.sha256()

    def generate():
        for number in range(size_mib):
            data = number.to_bytes(8) + block
            sent.update(data)
            yield data

    with ApiClient(fleet["n1"]) as api:
        api.create_object_store("large")
        pid = fleet["n1"].role_pid("nf-http")
        before_mib = read_memory_mib(pid, "VmRSS")
        assert api.put("objects/large/a", content=generate()).json()["size"] == size_mib << 20
        with api.stream("GET", "objects/large/a") as response:
            for data in response.iter_raw():
                received.update(data)
    assert received.digest() == sent.digest()
    assert read_memory_mib(pid, "VmHWM") - before_mib < 50
