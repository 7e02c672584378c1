"""Builds the OpenAPI document from the declarations of the endpoints and from the types that they name."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterable, Sequence
from typing import Any, Final, TypeAlias

import msgspec

from natsfleet.http_api.web.endpoint import BASE_PATH, Endpoint, Response
from natsfleet.http_api.web.problems import PROBLEM_MEDIA_TYPE, ProblemDetails, ProblemType
from natsfleet.shared.telemetry.release import PRODUCT_VERSION

Json: TypeAlias = dict[str, Any]

_SCHEMAS: Final = "#/components/schemas/{name}"
_PATH_PARAMETER: Final = re.compile(r"\{(\w+)(?::path)?\}")
_BYTES: Final = {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}
_TEXT: Final = {"type": "string"}
_DESCRIPTION: Final = (
    "A caller is an ordinary NATS user. The HTTP header `Nats-Header-NAME` is the header `NAME` of a message, in both "
    "directions. Errors are RFC 9457 problems, whose `outcome` says whether the request may have changed something."
)
_PATH_PARAMETERS: Final = {
    "subject": "A subject. Only a subscription may have wildcards.",
    "stream": "The name of a stream.",
    "seq": "The sequence of a message.",
    "consumer": "The name of a pull consumer.",
    "token": "The `token` of a fetched message.",
    "bucket": "The name of a key-value bucket.",
    "key": "A key, which may have slashes.",
    "store": "The name of an object store.",
    "name": "The name of an object, which may have slashes.",
}
_HEADERS: Final = {
    "Idempotency-Key": "The message ID. A stream stores each only once within its duplicate window.",
    "Last-Event-ID": "Resume after the event with this ID, or after this sequence.",
    "If-Match": 'The revision that is required, such as `"7"`, or `*` for any.',
    "If-None-Match": "The revisions that are not wanted, or `*` for all.",
    "Range": "One range, such as `bytes=0-1023`.",
    "If-Range": "Return the range only if this is the revision, and otherwise the whole object.",
    "Content-Digest": "The digest that the body must have, as `sha-256=:BASE64:`.",
    "Nats-Inbox-Prefix": "Replaces `_INBOX`, for a user who may subscribe only to another prefix.",
    "ETag": "The revision, in quotes.",
    "Repr-Digest": "The digest of the whole object.",
    "Content-Range": "The range, and the size of the object.",
    "Nats-Subject": "The subject of the message.",
    "Nats-Sequence": "Its sequence in the stream.",
    "Nats-Time-Stamp": "When it was stored.",
}


def build_document(endpoints: Sequence[Endpoint]) -> Json:
    paths: dict[str, Json] = {}
    for endpoint in endpoints:
        path = BASE_PATH + _PATH_PARAMETER.sub(r"{\1}", endpoint.path)
        paths.setdefault(path, {})[endpoint.method.lower()] = _describe_operation(endpoint)
    _, schemas = msgspec.json.schema_components([ProblemDetails, *_list_types(endpoints)], ref_template=_SCHEMAS)
    return {
        "openapi": "3.1.0",
        "info": {"title": "natsfleet HTTP API", "version": PRODUCT_VERSION, "description": _DESCRIPTION},
        "security": [{"bearer": []}, {"basic": []}],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": {f"Problem{status}": _describe_problem(status) for status in _list_problem_statuses()},
            "securitySchemes": {scheme: {"type": "http", "scheme": scheme} for scheme in ("bearer", "basic")},
        },
    }


def _list_types(endpoints: Sequence[Endpoint]) -> Iterable[type]:
    for endpoint in endpoints:
        for response in endpoint.responses.values():
            yield from (kind for kind in (response.json, response.events) if kind is not None)


def _list_problem_statuses() -> list[int]:
    return sorted({kind.status for kind in ProblemType})


def _refer_to(kind: type) -> Json:
    return {"$ref": _SCHEMAS.format(name=kind.__name__)}


def _describe_problem(status: int) -> Json:
    kinds = [f"`{kind.slug}`: {kind.title}." for kind in ProblemType if kind.status == status]
    return {"description": " ".join(kinds), "content": {PROBLEM_MEDIA_TYPE: {"schema": _refer_to(ProblemDetails)}}}


def _describe_operation(endpoint: Endpoint) -> Json:
    summary, _, details = (inspect.getdoc(endpoint.handle) or "").partition("\n\n")
    name = endpoint.handle.__name__
    responses = {str(status): _describe_response(each) for status, each in endpoint.responses.items()}
    for status in _list_problem_statuses():
        responses[str(status)] = {"$ref": f"#/components/responses/Problem{status}"}
    if endpoint.method == "HEAD":
        name = name.replace("get_", "head_")
        responses = {status: {"description": "As for GET, without the body."} for status in responses}
    operation: Json = {
        "operationId": name,
        "summary": summary,
        "description": details or summary,
        "parameters": list(_list_parameters(endpoint)),
        "responses": responses,
    }
    if endpoint.takes_bytes:
        operation["requestBody"] = {"description": "Any bytes, whatever the Content-Type.", "content": _BYTES}
    return operation


def _list_parameters(endpoint: Endpoint) -> Iterable[Json]:
    for name in _PATH_PARAMETER.findall(endpoint.path):
        schema = {"type": "integer", "minimum": 1} if name == "seq" else {"type": "string", "minLength": 1}
        yield {"name": name, "in": "path", "required": True, "description": _PATH_PARAMETERS[name], "schema": schema}
    _, definitions = msgspec.json.schema_components([endpoint.query])
    for name, schema in definitions[endpoint.query.__name__]["properties"].items():
        yield {"name": name, "in": "query", "description": schema.pop("description"), "schema": schema}
    for name in (*endpoint.headers, "Nats-Inbox-Prefix"):
        yield {"name": name, "in": "header", "description": _HEADERS[name], "schema": _TEXT}


def _describe_response(response: Response) -> Json:
    content: Json = dict(_BYTES) if response.has_bytes else {}
    if response.json is not None:
        content["application/json"] = {"schema": _refer_to(response.json)}
    if response.events is not None:
        content["text/event-stream"] = {"x-data-schema": _refer_to(response.events)}
    described: Json = {"description": response.text}
    if content:
        described["content"] = content
    if response.headers:
        described["headers"] = {name: {"description": _HEADERS[name], "schema": _TEXT} for name in response.headers}
    return described
