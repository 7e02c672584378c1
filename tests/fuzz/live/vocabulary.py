"""Names that are read from the server's source, so that a new header, option or path is fuzzed without being listed."""

from __future__ import annotations

import importlib
import re
from functools import cache

from natsfleet.shared.system.requests import RequestOptions
from natsfleet.shared.wire.go_json.fields import Uint64, list_fields
from tests.kit.warm_starts import REPOSITORY


def _find(pattern: bytes, *globs: str) -> list[bytes]:
    paths = (path for glob in globs for path in REPOSITORY.glob(glob))
    found = {match for path in paths for match in re.findall(pattern, path.read_bytes())}
    assert found, f"nothing in {globs} matches {pattern!r}"
    return sorted(found)


@cache
def header_names() -> list[bytes]:
    pattern = rb'(?i)"((?:nats|natsfleet|nmqtt)-[a-z-]*[a-z]|accept-encoding|traceparent|uber-trace-id|x-b3-[a-z]+)[:"]'
    return _find(pattern, "engine/*/src/**/*.rs", "services/**/*.py")


@cache
def request_options() -> list[tuple[str, str]]:
    """Return the name and Go type of each option of a `$SYS.REQ` request."""
    for module in ("router.monitoring.endpoints", "shared.system.jetstream_status"):
        importlib.import_module(f"natsfleet.{module}")
    names = {str: "string", bool: "bool", int: "int", list: "[]string", tuple: "[]string", dict: "map"}
    fields = (each for kind in RequestOptions.__subclasses__() for each in list_fields(kind))
    return sorted({(each.key, "uint64" if each.annotation == Uint64 else names[type(each.omitted)]) for each in fields})


@cache
def monitor_paths() -> list[bytes]:
    return _find(rb'"(/[a-z/-]*)"', "services/monitor/**/*.py")


@cache
def query_parameters() -> list[bytes]:
    pattern = rb'(?:\(query, |(?:query|params)\.get\()"([\w-]+)"'
    return _find(pattern, "services/monitor/**/*.py", "services/resolver/account_server/*.py")
