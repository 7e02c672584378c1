"""Uploads, downloads, deletes and lists the objects of an object store."""

from __future__ import annotations

import re
from datetime import datetime
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.http_api.handlers.keys import CONDITION_HEADERS
from natsfleet.http_api.web.call import BYTES_FIELD, Call, Query
from natsfleet.http_api.web.endpoint import Endpoint, Response
from natsfleet.http_api.web.headers import encode_message_headers, group_headers
from natsfleet.http_api.web.preconditions import encode_etag, read_condition, read_digest, read_range, refuse_fragment
from natsfleet.shared.client.redrive.letters import Header
from natsfleet.shared.operations.downloads import Download
from natsfleet.shared.operations.object_info import ObjectInfo, StoredObject
from natsfleet.shared.operations.objects import ObjectStore, Upload

_DIGEST: Final = re.compile(r"SHA-256=([-_A-Za-z0-9]{43})=?")
_DOWNLOAD_FIELDS: Final = BYTES_FIELD + b"Content-Disposition: attachment\r\nAccept-Ranges: bytes\r\n"


class StoredUpload(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The object as it is stored. `warning` says why the content that it replaces still takes space."""

    name: str
    revision: int
    size: int
    digest: str
    warning: str = ""


class ListedObject(Struct, frozen=True, kw_only=True):
    name: str
    revision: int
    time: datetime
    size: int
    digest: str


class ObjectList(Struct, frozen=True):
    """The objects that exist, in the order of their names."""

    objects: list[ListedObject]


def _open(call: Call) -> ObjectStore:
    call.query(Query)
    return ObjectStore(call.client, call.path("store"))


def _encode_fields(found: StoredObject) -> bytes:
    fields = _DOWNLOAD_FIELDS + encode_etag(found.message.seq) + encode_message_headers(_list_headers(found.info))
    if digest := _DIGEST.fullmatch(found.info.digest or ""):
        fields += b"Repr-Digest: sha-256=:%b=:\r\n" % digest[1].replace("-", "+").replace("_", "/").encode()
    return fields


def _list_headers(info: ObjectInfo) -> list[tuple[str, str]]:
    pairs = []
    for name, values in (info.headers or {}).items():
        for value in [values] if isinstance(values, str) else values:
            pairs.append((name, value))
    return pairs


async def get_object(call: Call) -> None:
    """Return an object, or one range of it. Its revision is the `ETag`.

    The last bytes are sent only if the whole object matches its digest. Otherwise the connection breaks.
    """
    condition = read_condition(call.headers)
    found = await _open(call).find(call.path("name"))
    revision = found.message.seq
    condition.check_required(revision)
    if condition.excludes(revision):
        call.respond(304, encode_etag(revision))
        return
    download = Download(call.client, found)
    fields = _encode_fields(found)
    if call.scope["method"] == "HEAD":
        call.respond(200, fields, length=download.size)
        return
    wanted = read_range(call.headers, size=download.size, revision=revision)
    if wanted is not None:
        fields += b"Content-Range: bytes %d-%d/%d\r\n" % (wanted.start, wanted.stop - 1, download.size)
    part = range(download.size) if wanted is None else wanted
    call.connection.cancel_if_closed()
    pieces = download.read(part)
    first = await anext(pieces)
    call.start_response(200 if wanted is None else 206, fields, length=len(part))
    await call.write(first)
    async for piece in pieces:
        await call.write(piece)
    call.finish()


async def put_object(call: Call) -> None:
    """Store the body as an object. An object of that name stays until the new one is complete."""
    refuse_fragment(call.headers, "an object")
    upload = Upload(
        name=call.path("name"),
        content=call.read_pieces(),
        headers=dict(group_headers(map(Header, call.message_headers()))),
        sha256=read_digest(call.headers),
        condition=read_condition(call.headers),
    )
    uploaded = await _open(call).upload(upload)
    info = uploaded.info
    stored = StoredUpload(
        name=info.name,
        revision=uploaded.revision,
        size=info.size or 0,
        digest=info.digest or "",
        warning=uploaded.warning,
    )
    call.respond_json(201 if uploaded.is_new else 200, stored, encode_etag(uploaded.revision))


async def delete_object(call: Call) -> None:
    """Delete an object."""
    await _open(call).delete(call.path("name"), read_condition(call.headers))
    call.respond(204)


async def list_objects(call: Call) -> None:
    """List the objects of a store."""
    call.connection.cancel_if_closed()
    call.respond_json(200, ObjectList([_describe(each) for each in await _open(call).list_objects()]))


def _describe(found: StoredObject) -> ListedObject:
    return ListedObject(
        name=found.info.name,
        revision=found.message.seq,
        time=found.message.time,
        size=found.info.size or 0,
        digest=found.info.digest or "",
    )


_OBJECT_PATH: Final = "/objects/{store}/{name:path}"
_GET: Final = Endpoint(
    method="GET",
    path=_OBJECT_PATH,
    handle=get_object,
    headers=(*CONDITION_HEADERS, "Range", "If-Range"),
    responses={
        200: Response(text="The object.", has_bytes=True, headers=("ETag", "Repr-Digest")),
        206: Response(text="The range.", has_bytes=True, headers=("ETag", "Repr-Digest", "Content-Range")),
        304: Response(text="The object still has a revision of `If-None-Match`.", headers=("ETag",)),
    },
)
ENDPOINTS: Final = (
    _GET,
    replace(_GET, method="HEAD"),
    Endpoint(
        method="PUT",
        path=_OBJECT_PATH,
        handle=put_object,
        headers=(*CONDITION_HEADERS, "Content-Digest"),
        takes_bytes=True,
        responses={
            200: Response(text="The object has replaced another.", json=StoredUpload, headers=("ETag",)),
            201: Response(text="The object is new.", json=StoredUpload, headers=("ETag",)),
        },
    ),
    Endpoint(
        method="DELETE",
        path=_OBJECT_PATH,
        handle=delete_object,
        headers=CONDITION_HEADERS,
        responses={204: Response(text="The object is deleted.")},
    ),
    Endpoint(
        method="GET",
        path="/objects/{store}",
        handle=list_objects,
        responses={200: Response(text="The objects.", json=ObjectList)},
    ),
)
