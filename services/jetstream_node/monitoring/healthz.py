"""Finds the faults that `HEALTHZ` reports on a node with JetStream."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence

from msgspec import Struct, field

from natsfleet.jetstream_node.streams.registry import Account
from natsfleet.shared.system.healthz import (
    Fault,
    HealthError,
    HealthzOptions,
    check_listeners,
    check_options,
    check_routers,
)
from natsfleet.shared.system.reports import StreamName


class NodeHealth(Struct, frozen=True, kw_only=True):
    """Error messages for storage, the meta group and each assigned stream (by group). Empty if healthy."""

    is_lame_duck: bool = False
    silent_routers: int = 0
    storage: str = ""
    meta: str = ""
    streams: Mapping[int, str] = field(default_factory=dict)
    unloaded: Sequence[StreamName] = ()
    """The streams that are assigned to this node, but stay closed until their account is loaded."""


def find_faults(
    options: HealthzOptions,
    accounts: Collection[Account],
    *,
    health: NodeHealth,
    node_id: int,
    has_consumer: bool,
    now_s: int,
) -> list[Fault]:
    """Return the failed checks among those that the request selects.

    `has_consumer` says whether this node has the consumer that the request names.
    """
    first = check_options(options) or _node_fault(options, health)
    if first is None and not (options.is_local or options.js_meta_only):
        first = _check_named(options, accounts, node_id=node_id, now_s=now_s)
        # A replica that is not current may not know the consumer yet.
        if first is None and (faults := list(_stream_faults(options, accounts, health))):
            return faults
        if first is None and options.consumer and not has_consumer:
            first = _missing_consumer(options)
    return [first] if first else []


def _node_fault(options: HealthzOptions, health: NodeHealth) -> Fault | None:
    if health.is_lame_duck and not options.is_liveness:
        return check_listeners(["server"])
    if fault := check_routers(options, silent_count=health.silent_routers):
        return fault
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


def _check_named(options: HealthzOptions, accounts: Collection[Account], *, node_id: int, now_s: int) -> Fault | None:
    """Check that the account and the stream in a request exist, and that the account has not expired."""
    account, stream = options.account, options.stream
    if not account:
        return None
    matched = next((each for each in accounts if each.name == account and each.limits is not None), None)
    if matched is None:
        return Fault(
            404, HealthError(type="ACCOUNT", account=account, error=f'JetStream account "{account}" not found')
        )
    if 0 < matched.expires_s < now_s:
        error = f'JetStream account "{account}" is expired'
        return Fault(503, HealthError(type="ACCOUNT", account=account, error=error))
    if stream and (stream not in matched.streams or node_id not in matched.streams[stream].assignment.hosts):
        error = f'JetStream stream "{stream}" not found on account "{account}"'
        return Fault(404, HealthError(type="STREAM", account=account, stream=stream, error=error))
    return None


def _missing_consumer(options: HealthzOptions) -> Fault:
    account, stream, consumer = options.account, options.stream, options.consumer
    error = f'JetStream consumer "{consumer}" not found for stream "{stream}" on account "{account}"'
    return Fault(404, HealthError(type="CONSUMER", account=account, stream=stream, consumer=consumer, error=error))
