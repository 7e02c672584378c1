"""Converts options to the engine's connection limits."""

from __future__ import annotations

from typing import Final

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.handover import Settings, TimeoutOverrides
from natsfleet.shared.wire.times import format_go_duration

_PINGS_MAX: Final = (1 << 32) - 1
UNLIMITED_PAYLOAD: Final = (1 << 64) - 1
UNLIMITED_SUBSCRIPTIONS: Final = (1 << 32) - 1
DEFAULT_ENGINE_THREADS_MAX: Final = 2


def default_pending_bytes(memory_bytes: int) -> int:
    """Return the limit on all outbound buffers of a node without `pending_bytes_max`."""
    return memory_bytes // 4


def engine_limits(options: Options, *, memory_bytes: int) -> Settings:
    """Build the engine's limits. By default, outbound buffers may use a quarter of `memory_bytes`.

    A node's routers share that budget. A fifth is reserved for overhead: fragmentation, in-flight copies and records of
    closed connections.
    """
    pending_total = (options.fleet.pending_bytes_max or default_pending_bytes(memory_bytes)) // options.fleet.routers
    return Settings(
        control_line_max=options.max_control_line_bytes,
        connect_line_max=options.max_connect_line_bytes,
        pending_max=options.max_pending_bytes,
        pending_total_max=pending_total - pending_total // 5,
        write_deadline_ns=options.write_deadline_ns,
        write_deadline=format_go_duration(options.write_deadline_ns),
        write_retry=options.write_timeout == "retry",
        ping_max=min(options.ping_max, _PINGS_MAX),
        sub_tokens_max=options.max_sub_tokens,
        trace=options.log.trace,
        trace_headers=options.log.trace_headers,
        trace_body_max=max(options.log.max_traced_msg_len, 0),
        no_stall=options.no_fast_producer_stall,
        match_cache=not options.no_sublist_cache,
        debug_events=options.log.debug,
        conns_max=max(options.max_connections, 0),
        siblings=options.fleet.routers > 1,
        trace_export=options.fleet.otlp.sampling if options.fleet.otlp else 0,
        routes=options.fleet.routers > 1
        or any(block is not None and block.port != 0 for block in (options.cluster, options.gateway)),
        gateways=options.gateway is not None and options.gateway.port != 0,
        site_mqtt_bytes_max=max(options.fleet.edge.max_mqtt_bytes, 0) if options.fleet.edge else 0,
        resolves_accounts=options.operators.has_dynamic_resolver,
    )


def peer_timeouts(*, write_deadline_ns: int, write_timeout: str, ping_max: int = 0) -> TimeoutOverrides:
    """Return the ping and write overrides for server connections. 0 and `default` inherit the global settings."""
    return TimeoutOverrides(
        ping_max=min(ping_max, _PINGS_MAX) if ping_max > 0 else None,
        write_deadline=(write_deadline_ns, format_go_duration(write_deadline_ns)) if write_deadline_ns > 0 else None,
        write_retry=None if write_timeout == "default" else write_timeout == "retry",
    )


def io_pool_size(options: Options, *, processors: int) -> int:
    """Return the number of I/O threads in addition to the forwarding thread: by default one, if a CPU is available."""
    threads = options.fleet.engine_threads or min(processors // options.fleet.routers, DEFAULT_ENGINE_THREADS_MAX)
    return max(threads, 1) - 1


def payload_limit(limit: int) -> int:
    """Convert a payload limit (-1 for unlimited) to the engine's representation."""
    return UNLIMITED_PAYLOAD if limit < 0 else limit


def subscription_limit(limit: int) -> int:
    """Convert a subscription limit (-1 for unlimited) to the engine's representation."""
    return UNLIMITED_SUBSCRIPTIONS if limit < 0 else min(limit, UNLIMITED_SUBSCRIPTIONS)
