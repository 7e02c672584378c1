"""Builds the JetStream `HEALTHZ` response."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct, field

from services.jetstream_node.schema.fields import JsonObject
from services.jetstream_node.streams.registry import Account

FIELDS: Final = {
    "js-enabled": "bool",
    "js-enabled-only": "bool",
    "js-server-only": "bool",
    "js-meta-only": "bool",
    "account": "string",
    "stream": "string",
    "consumer": "string",
    "details": "bool",
}
"""Request options and their types."""
_LIVENESS: Final = ("js-enabled", "js-enabled-only")


class UnloadedStream(Struct, frozen=True):
    """A stream that is assigned to this node, but stays closed until its account is loaded."""

    account: str
    stream: str


class NodeHealth(Struct, frozen=True, kw_only=True):
    """Error messages for storage, the meta group and each assigned stream (by group). Empty if healthy."""

    is_lame_duck: bool = False
    storage: str = ""
    meta: str = ""
    streams: Mapping[int, str] = field(default_factory=dict)
    unloaded: Sequence[UnloadedStream] = ()


class _Fault(Struct, frozen=True):
    """A failed check. `target` names the affected account, stream and consumer."""

    code: int
    kind: str
    text: str
    target: Mapping[str, str] = field(default_factory=dict)


def is_local(options: Mapping[str, Any]) -> bool:
    """Return whether the request is a liveness or readiness probe, which depends only on this node."""
    return any(options.get(name) for name in (*_LIVENESS, "js-server-only"))


def build_healthz(
    options: Mapping[str, Any], accounts: Collection[Account], *, health: NodeHealth, is_leader: Callable[[int], bool]
) -> JsonObject:
    """Return the health status, with the HTTP status in `status_code`."""
    first = _node_fault(options, health)
    if first is not None or is_local(options) or options.get("js-meta-only"):
        faults = [first] if first else []
    else:
        missing = _check_exists(options, accounts, is_leader)
        faults = [missing] if missing else list(_stream_faults(options, accounts, health))
    if not faults:
        return {"status": "ok", "status_code": 200}
    code = faults[0].code
    if options.get("details"):
        errors = [{"type": fault.kind, **fault.target, "error": fault.text} for fault in faults]
        return {"status": "error", "status_code": code, "errors": errors}
    return {"status": "error" if code in (400, 500) else "unavailable", "status_code": code, "error": faults[0].text}


def _node_fault(options: Mapping[str, Any], health: NodeHealth) -> _Fault | None:
    if options.get("stream") and not options.get("account"):
        return _Fault(400, "BAD_REQUEST", '"account" must not be empty when checking stream health')
    if options.get("consumer") and not options.get("stream"):
        return _Fault(400, "BAD_REQUEST", '"stream" must not be empty when checking consumer health')
    if health.is_lame_duck and not any(options.get(name) for name in _LIVENESS):
        return _Fault(500, "CONNECTION", "failed to be ready for connections after 1ms: server")
    if is_local(options):
        return None
    if health.storage:
        return _Fault(503, "JETSTREAM", f"JetStream log write error: {health.storage}")
    return _Fault(503, "JETSTREAM", health.meta) if health.meta else None


def _stream_faults(options: Mapping[str, Any], accounts: Collection[Account], health: NodeHealth) -> Iterator[_Fault]:
    problems = [(each.account, each.stream, "the resolver has not supplied its account") for each in health.unloaded]
    problems += [
        (account.name, stream.name, health.streams[stream.group])
        for account in (accounts if health.streams else ())
        for stream in account.streams.values()
        if stream.group in health.streams
    ]
    for account, stream, problem in problems:
        target = {"account": account, "stream": stream}
        if all(options.get(key, "") in ("", name) for key, name in target.items()):
            yield _Fault(503, "STREAM", f"JetStream stream '{account} > {stream}' is not current: {problem}", target)


def _check_exists(
    options: Mapping[str, Any], accounts: Collection[Account], is_leader: Callable[[int], bool]
) -> _Fault | None:
    account, stream, consumer = (options.get(name, "") for name in ("account", "stream", "consumer"))
    if not account:
        return None
    matched = next(
        (candidate for candidate in accounts if candidate.name == account and candidate.limits is not None), None
    )
    if matched is None:
        return _Fault(404, "ACCOUNT", f'JetStream account "{account}" not found', {"account": account})
    if stream and stream not in matched.streams:
        text = f'JetStream stream "{stream}" not found on account "{account}"'
        return _Fault(404, "STREAM", text, {"account": account, "stream": stream})
    if consumer and is_leader(matched.streams[stream].group) and consumer not in matched.streams[stream].consumers:
        text = f'JetStream consumer "{consumer}" not found for stream "{stream}" on account "{account}"'
        return _Fault(404, "CONSUMER", text, {"account": account, "stream": stream, "consumer": consumer})
    return None
