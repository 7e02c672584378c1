"""Reads, writes, deletes, lists and watches the keys of a bucket."""

from __future__ import annotations

import hashlib
from datetime import datetime
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct
from msgspec.structs import replace

from natsfleet.http_api.handlers.streams import MESSAGE_HEADERS, encode_message_fields
from natsfleet.http_api.web.call import Call, Query
from natsfleet.http_api.web.endpoint import Endpoint, Response
from natsfleet.http_api.web.events import Encoding, EventsQuery, follow, read_last_event_id, to_content
from natsfleet.http_api.web.preconditions import encode_etag, read_condition, read_digest, refuse_fragment
from natsfleet.http_api.web.problems import Problem, ProblemType
from natsfleet.shared.client.redrive.letters import StoredMessage
from natsfleet.shared.operations import keys
from natsfleet.shared.wire.lines import printable

CONDITION_HEADERS: Final = ("If-Match", "If-None-Match")


class DeleteQuery(Query, frozen=True, kw_only=True):
    purge: Annotated[bool, Meta(description="Also remove the key's history.")] = False


class ListQuery(EventsQuery, frozen=True, kw_only=True):
    filter: Annotated[str, Meta(description="Only the keys that match this, such as `users.*`.")] = ""
    watch: Annotated[bool, Meta(description="Send events in place of a list. Only they have a limit or a wait.")] = (
        False
    )
    start: Annotated[Literal["current", "new"], Meta(description="Whether a watch sends the values first.")] = "current"


class Revision(Struct, frozen=True):
    """The revision that the change has got."""

    revision: int


class ListedKey(Struct, frozen=True):
    key: str
    revision: int
    time: datetime


class KeyList(Struct, frozen=True):
    """The keys that exist, in order."""

    keys: list[ListedKey]


class KeyChange(Struct, frozen=True, kw_only=True):
    """A revision of a key. `data` is its value, in the given `encoding`."""

    key: str
    revision: int
    time: datetime
    operation: keys.Operation
    data: str
    encoding: Encoding


def _open(call: Call) -> keys.Bucket:
    return keys.Bucket(call.client, call.path("bucket"))


async def get_key(call: Call) -> None:
    """Return a key's value. Its revision is the `ETag`."""
    call.query(Query)
    condition = read_condition(call.headers)
    stored = await _open(call).find_last(call.path("key"))
    if stored is None or keys.is_marker(stored):
        raise Problem(ProblemType.NOT_FOUND, f"{call.path('bucket')} has no key {call.path('key')}")
    condition.check_required(stored.seq)
    if condition.excludes(stored.seq):
        call.respond(304, encode_etag(stored.seq))
    else:
        call.respond(200, encode_message_fields(stored) + encode_etag(stored.seq), stored.data)


async def put_key(call: Call) -> None:
    """Set a key. With `If-Match` it must have that revision, and with `If-None-Match: *` it must not exist."""
    call.query(Query)
    condition = read_condition(call.headers)
    headers = call.message_headers()
    for line in headers:
        if line.startswith(("Nats-", "KV-")) and not line.startswith("Nats-TTL:"):
            raise Problem(ProblemType.INVALID, f"a value cannot have the header {line.partition(':')[0]}")
    refuse_fragment(call.headers, "a value")
    sha256 = read_digest(call.headers)
    value = await call.read_payload()
    if sha256 is not None and sha256 != hashlib.sha256(value).digest():
        raise Problem(ProblemType.INVALID, "the value does not match the digest that the request states")
    revision = await _open(call).write_if(condition, call.path("key"), value, headers)
    is_new = condition.excluded is not None and condition.excluded.is_any
    call.respond_json(201 if is_new else 200, Revision(revision), encode_etag(revision))


async def delete_key(call: Call) -> None:
    """Delete a key, whether or not it exists."""
    headers = keys.PURGE_HEADERS if call.query(DeleteQuery).purge else keys.DELETE_HEADERS
    await _open(call).write_if(read_condition(call.headers), call.path("key"), b"", headers)
    call.respond(204)


async def list_keys(call: Call) -> None:
    """List the keys of a bucket, or watch their changes.

    A watch that returns with `Last-Event-ID` misses no change that is still stored. It gets 409 if the bucket has another
    history by then.
    """
    query = call.query(ListQuery)
    bucket = _open(call)
    if query.watch:
        selection = replace(await bucket.select(query.filter), after=read_last_event_id(call, None))
        await follow(call, query, replace(selection, start="new") if query.start == "new" else selection, _describe)
        return
    call.connection.cancel_if_closed()
    latest = await bucket.list_keys(query.filter)
    call.respond_json(200, KeyList([ListedKey(printable(keys.key_of(each)), each.seq, each.time) for each in latest]))


def _describe(stored: StoredMessage) -> KeyChange:
    content = to_content(stored.data)
    return KeyChange(
        key=printable(keys.key_of(stored)),
        revision=stored.seq,
        time=stored.time,
        operation=keys.find_operation(stored),
        data=content.data,
        encoding=content.encoding,
    )


_KEY_PATH: Final = "/kv/{bucket}/{key:path}"
_GET: Final = Endpoint(
    method="GET",
    path=_KEY_PATH,
    handle=get_key,
    headers=CONDITION_HEADERS,
    responses={
        200: Response(text="The value.", has_bytes=True, headers=("ETag", *MESSAGE_HEADERS)),
        304: Response(text="The key still has a revision of `If-None-Match`.", headers=("ETag",)),
    },
)
ENDPOINTS: Final = (
    _GET,
    replace(_GET, method="HEAD"),
    Endpoint(
        method="PUT",
        path=_KEY_PATH,
        handle=put_key,
        headers=(*CONDITION_HEADERS, "Content-Digest"),
        takes_bytes=True,
        responses={
            200: Response(text="The value is stored.", json=Revision, headers=("ETag",)),
            201: Response(text="The key is created, after `If-None-Match: *`.", json=Revision, headers=("ETag",)),
        },
    ),
    Endpoint(
        method="DELETE",
        path=_KEY_PATH,
        handle=delete_key,
        query=DeleteQuery,
        headers=CONDITION_HEADERS,
        responses={204: Response(text="The key is deleted.")},
    ),
    Endpoint(
        method="GET",
        path="/kv/{bucket}",
        handle=list_keys,
        query=ListQuery,
        headers=("Last-Event-ID",),
        responses={200: Response(text="The keys, or one event for each change.", json=KeyList, events=KeyChange)},
    ),
)
