"""A user can do over HTTP exactly what it can do over NATS.

Each user is denied one of the subjects that the operations need, or is allowed only those of one operation.
"""

import asyncio
import json
from contextlib import suppress
from typing import NamedTuple

import nats

from tests.kit.http_api import LISTENER, ApiClient

API = "$JS.API"
INBOX = "_INBOX.>"
DESCRIPTION = "$O.o.M.YQ=="


class Operation(NamedTuple):
    """Over NATS, a client library sends to all subjects of one of the `ways`."""

    method: str
    path: str
    ways: list
    subscribes: str = INBOX


def gets(stream, direct_suffix, *more):
    return [[f"{API}.DIRECT.GET.{stream}{direct_suffix}", *more], [f"{API}.STREAM.MSG.GET.{stream}", *more]]


def reads(stream, subject=""):
    return [[f"{API}.CONSUMER.CREATE.{stream}.*{subject}", f"{API}.CONSUMER.MSG.NEXT.{stream}.*"]]


OPERATIONS = {
    "publish": Operation("POST", "subjects/core?ack=never", [["core"]], subscribes=""),
    "publish without an ack": Operation("POST", "subjects/S.a?ack=never", [["S.a"]], subscribes=""),
    "store": Operation("POST", "subjects/S.a", [["S.a"]]),
    "request": Operation("POST", f"requests/{API}.INFO", [[f"{API}.INFO"]]),
    "subscribe": Operation("GET", "subjects/core?wait=0.001", [[]], subscribes="core"),
    "read a message": Operation("GET", "streams/S/messages/1", gets("S", "")),
    "delete a message": Operation("DELETE", "streams/S/messages/999999", [[f"{API}.STREAM.MSG.DELETE.S"]]),
    "follow": Operation("GET", "streams/S/messages?limit=1", reads("S")),
    "get a key": Operation("GET", "kv/b/k", gets("KV_b", ".$KV.b.k")),
    "put a key": Operation("PUT", "kv/b/k", [["$KV.b.k"]]),
    "delete a key": Operation("DELETE", "kv/b/gone", [["$KV.b.gone"]]),
    "list keys": Operation("GET", "kv/b?filter=k", reads("KV_b", ".$KV.b.k")),
    "fetch": Operation("POST", "streams/S/consumers/C/fetch?wait=0", [[f"{API}.CONSUMER.MSG.NEXT.S.C"]]),
    "ack": Operation("POST", "streams/S/consumers/C/ack/{token}", [["$JS.ACK.S.C.*.*.*.*.*"]]),
    "put an object": Operation("PUT", "objects/o/a", gets("OBJ_o", f".{DESCRIPTION}", "$O.o.C.*", DESCRIPTION)),
    "get an object": Operation(
        "GET",
        "objects/o/a",
        [[f"{API}.DIRECT.GET.OBJ_o.{DESCRIPTION}", f"{API}.DIRECT.GET.OBJ_o"], [f"{API}.STREAM.MSG.GET.OBJ_o"]],
    ),
}


def generate_permissions():
    subjects = sorted({subject for each in OPERATIONS.values() for way in each.ways for subject in way})
    for subject in [*subjects, f"{API}.>"]:
        yield {"publish": {"deny": [subject]}}
    for subject in INBOX, "core":
        yield {"subscribe": {"deny": [subject]}}
    for each in OPERATIONS.values():
        for way in each.ways:
            yield {"publish": way or {"deny": ">"}, "subscribe": each.subscribes or {"deny": ">"}}


async def list_allowed_over_nats(server, user):
    """Try each subject without a reply subject or a payload, and see whether the server objects."""
    violations = []

    async def note(error):
        violations.append(error)

    async def is_allowed(send):
        violations.clear()
        await send
        await client.flush()
        await client.flush()  # nats-py can send a PING ahead of what it has queued.
        return not violations

    client = await nats.connect(f"nats://{user}:{user}@127.0.0.1:{server.client_port}", error_cb=note)
    allowed = set()
    for name, each in OPERATIONS.items():
        if each.subscribes and not await is_allowed(client.subscribe(each.subscribes.replace(">", "a.1"))):
            continue
        for way in each.ways:
            if all([await is_allowed(client.publish(subject.replace("*", "1"))) for subject in way]):
                allowed.add(name)
    with suppress(nats.errors.Error):
        await client.close()
    return allowed


def test_user_has_the_same_rights_over_http_and_nats(fleet):
    users = {f"u{number}": permissions for number, permissions in enumerate(generate_permissions())}
    entries = [{"user": name, "password": name, "permissions": permissions} for name, permissions in users.items()]
    entries.append({"user": "app", "password": "app"})
    fleet.start("n1", LISTENER + fleet.jetstream("n1") + f"authorization {{ users: {json.dumps(entries)} }}")
    server = fleet["n1"]
    with ApiClient(server) as api:
        api.create_stream("S", storage="memory", allow_direct=True)
        api.create_consumer("S", "C")
        api.create_bucket("b", storage="memory")
        api.create_object_store("o", storage="memory")
        api.post("subjects/S.a")
        api.put("kv/b/k")
        api.put("objects/o/a", content=b"a")
        token = api.post("streams/S/consumers/C/fetch").json()["messages"][0]["token"]
        over_http = {user: set() for user in users}
        for user in users:
            for name, each in OPERATIONS.items():
                response = api.request(each.method, each.path.format(token=token), content=b"a", auth=(user, user))
                assert response.is_success or response.status_code in (403, 404), (users[user], name, response.text)
                if response.status_code != 403:
                    over_http[user].add(name)
    for user, permissions in users.items():
        assert over_http[user] == asyncio.run(list_allowed_over_nats(server, user)), permissions
    for name in OPERATIONS:
        assert 0 < sum(name in allowed for allowed in over_http.values()) < len(users), name
