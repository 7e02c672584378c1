"""Finds the faults that `HEALTHZ` reports on a node with JetStream."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

from msgspec import Struct, field

from services.jetstream_node.streams.registry import Account
from services.shared.system.healthz import Fault, HealthError, HealthzOptions, check_listeners, check_options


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


def find_faults(
    options: HealthzOptions, accounts: Collection[Account], *, health: NodeHealth, is_leader: Callable[[int], bool]
) -> list[Fault]:
    """Return the failed checks among those that the request selects."""
    first = check_options(options) or _node_fault(options, health)
    if first is None and not (options.is_local or options.js_meta_only):
        first = _check_exists(options, accounts, is_leader)
        if first is None:
            return list(_stream_faults(options, accounts, health))
    return [first] if first else []


def _node_fault(options: HealthzOptions, health: NodeHealth) -> Fault | None:
    if health.is_lame_duck and not options.is_liveness:
        return check_listeners(["server"])
    error = f"JetStream log write error: {health.storage}" if health.storage else health.meta
    return Fault(503, HealthError(type="JETSTREAM", error=error)) if error and not options.is_local else None


def _stream_faults(options: HealthzOptions, accounts: Collection[Account], health: NodeHealth) -> Iterator[Fault]:
    problems = [(each.account, each.stream, "the resolver has not supplied its account") for each in health.unloaded]
    problems += [
        (account.name, stream.name, health.streams[stream.group])
        for account in (accounts if health.streams else ())
        for stream in account.streams.values()
        if stream.group in health.streams
    ]
    for account, stream, problem in problems:
        if options.account in ("", account) and options.stream in ("", stream):
            error = f"JetStream stream '{account} > {stream}' is not current: {problem}"
            yield Fault(503, HealthError(type="STREAM", account=account, stream=stream, error=error))


def _check_exists(
    options: HealthzOptions, accounts: Collection[Account], is_leader: Callable[[int], bool]
) -> Fault | None:
    account, stream, consumer = options.account, options.stream, options.consumer
    if not account:
        return None
    matched = next((each for each in accounts if each.name == account and each.limits is not None), None)
    if matched is None:
        return Fault(
            404, HealthError(type="ACCOUNT", account=account, error=f'JetStream account "{account}" not found')
        )
    if stream and stream not in matched.streams:
        error = f'JetStream stream "{stream}" not found on account "{account}"'
        return Fault(404, HealthError(type="STREAM", account=account, stream=stream, error=error))
    if consumer and is_leader(matched.streams[stream].group) and consumer not in matched.streams[stream].consumers:
        error = f'JetStream consumer "{consumer}" not found for stream "{stream}" on account "{account}"'
        return Fault(404, HealthError(type="CONSUMER", account=account, stream=stream, consumer=consumer, error=error))
    return None
