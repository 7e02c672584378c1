"""Schema of the server and account `jetstream` blocks."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import partial
from types import MappingProxyType
from typing import Final

from services.shared.config.nested_fields import Fields, apply_fields
from services.shared.config.options.accounts import AccountJetStream
from services.shared.config.options.jetstream import BatchLimits, JetStreamLimits, JetStreamOptions
from services.shared.config.options.node import DomainOptions
from services.shared.config.schema.rules import (
    Entry,
    as_map,
    boolean,
    duration,
    format_value,
    go_type,
    integer,
    read_block,
    read_record,
    store_dir,
    string,
    table,
)
from services.shared.config.schema.unsupported import ignored, reject_unknown
from services.shared.wire.quote import quote

_SWITCHES: Final = {"enabled": True, "enable": True, "disabled": False, "disable": False}
_UNITS: Final = {unit: 1024**power for power, unit in enumerate("KMGT", start=1)}
_AUTO_COMPACTED: Final = "the meta group's log is compacted automatically"
_CONCURRENT_IO: Final = range(4, 8193)
_ALWAYS: Final = "always"
_CIPHERS: Final = {"chacha": "chachapoly", "chachapoly": "chachapoly", "aes": "aes"}


def parse_jetstream(entry: Entry) -> Fields:
    """Parse the server's `jetstream` option into top-level fields."""
    switch = _switch(entry)
    if switch is not None:
        return {"jetstream": JetStreamOptions() if switch else None, "jetstream_disabled": not switch}
    fields = read_block(as_map(entry.value), _RULES, entry.context, unknown=partial(reject_unknown, "jetstream"))
    top = {"store_dir": fields.pop("store_dir")} if "store_dir" in fields else {}
    enabled = fields.pop("enabled", True)
    domain = DomainOptions(name=str(fields.get("domain", "")), extension_hint=str(fields.pop("extension_hint", "")))
    return {
        **top,
        "js_domain": domain,
        "jetstream_disabled": not enabled,
        "jetstream": apply_fields(JetStreamOptions(), fields) if enabled else None,
    }


def parse_default_js_domain(entry: Entry) -> Mapping[str, str]:
    """Parse the default domains of accounts that have no JetStream on this server."""
    if not isinstance(entry.value.data, dict):
        raise entry.error(f"error default_js_domain config: unsupported type {go_type(entry.value.data)}")
    domains = {}
    for account, value in entry.value.data.items():
        if not isinstance(value.data, str):
            raise entry.error(f"interface conversion: interface {{}} is {go_type(value.data)}, not string")
        domains[account] = value.data
    return MappingProxyType(domains)


def parse_account_jetstream(entry: Entry) -> AccountJetStream | None:
    """Parse an account's JetStream limits. Return None if JetStream is disabled for it."""
    switch = _switch(entry)
    if switch is not None:
        return AccountJetStream() if switch else None
    fields = read_block(as_map(entry.value), _ACCOUNT_RULES, entry.context)
    return apply_fields(AccountJetStream(), fields)


def _switch(entry: Entry) -> bool | None:
    """Parse an enabled/disabled value. Return None if the value is a block."""
    match entry.value.data:
        case bool():
            return entry.value.data
        case str():
            switch = _SWITCHES.get(entry.value.data.lower())
            if switch is None:
                value = entry.value.data.lower()
                raise entry.error(f"Expected 'enabled' or 'disabled' for string value, got '{value}'")
            return switch
        case dict():
            return None
        case other:
            raise entry.error(f"Expected map, bool or string to define JetStream, got {go_type(other)}")


def _memory_size(entry: Entry) -> int:
    return parse_size(entry, "max_mem_store")


def _file_size(entry: Entry) -> int:
    return parse_size(entry, "max_file_store")


def _catchup_size(entry: Entry) -> int:
    size = parse_size(entry, "max_outstanding_catchup")
    if size < 0:
        raise entry.error("jetstream max catchup cannot be negative")
    return min(size, (1 << 63) - 1)


def _buffered_size(entry: Entry) -> int:
    return max(0, parse_size(entry, "max_buffered_size"))


def _buffered_messages(entry: Entry) -> int:
    return max(0, _account_size(entry))


def parse_size(entry: Entry, name: str) -> int:
    """Parse a byte size: an integer, or a string with a binary K, M, G or T suffix."""
    data = entry.value.data
    if isinstance(data, int) and not isinstance(data, bool):
        return data
    if not isinstance(data, str):
        raise entry.error(f"{name} must be int64 or string")
    if not data:
        return 0
    number, unit = data[:-1], data[-1]
    if not re.fullmatch(r"[+-]?[0-9]{1,18}", number):
        raise entry.error(f"{name} strconv.ParseInt: parsing {quote(number)}: invalid syntax")
    if unit not in _UNITS:
        raise entry.error(f"{name} sizes defined as strings must end in K, M, G, T")
    return int(number) * int(_UNITS[unit])


def _account_size(entry: Entry) -> int:
    data = entry.value.data
    if isinstance(data, int) and not isinstance(data, bool):
        return data
    raise entry.error(f"Expected a parseable size for {quote(entry.key)}, got {format_value(data)}")


def _request_queue_limit(entry: Entry) -> int:
    return max(0, _account_size(entry)) or JetStreamOptions().request_queue_limit


def _meta_compact(entry: Entry) -> int:
    data = entry.value.data
    size = parse_size(entry, "meta_compact_size") if entry.key.lower() == "meta_compact_size" else data
    if type(size) is not int or size < 0:
        raise entry.error(f"Expected an absolute size for {quote(entry.key)}, got {format_value(data)}")
    return size


def _concurrent_io(entry: Entry) -> int:
    data = entry.value.data
    if type(data) is not int or data not in _CONCURRENT_IO:
        bounds = f"between {_CONCURRENT_IO[0]} and {_CONCURRENT_IO[-1]}"
        raise entry.error(f"Expected an absolute size for {quote(entry.key)} {bounds}, got {format_value(data)}")
    return data


def _is_owner_traffic(entry: Entry) -> bool:
    data = entry.value.data
    if data not in ("", "system", "owner"):
        choices = "'system' or 'owner'" if isinstance(data, str) else "either 'system' or 'owner'"
        raise entry.error(f"Expected {choices} string value for {quote(entry.key)}, got {format_value(data)}")
    return data == "owner"


def _sync_interval(entry: Entry) -> int:
    if isinstance(entry.value.data, str) and entry.value.data.lower() == _ALWAYS:
        return 0
    return duration(entry)


def _cipher(entry: Entry) -> str:
    name = string(entry)
    if name.lower() not in _CIPHERS:
        raise entry.error(f"Unknown cipher type: {quote(name)}")
    return _CIPHERS[name.lower()]


def _unique_tag(entry: Entry) -> str:
    return string(entry).strip().lower()


def _batch_limits(entry: Entry) -> BatchLimits:
    return read_record(entry, BatchLimits(), _BATCH_RULES, expected="Expected a map to define batch limits")


def _limits(entry: Entry) -> JetStreamLimits:
    return read_record(entry, JetStreamLimits(), _LIMIT_RULES, expected="Expected a map to define JetStreamLimits")


_RULES: Final = table(
    ("enabled enable", "enabled", boolean),
    ("store_dir store storedir", "store_dir", store_dir),
    ("max_memory_store max_mem_store max_mem", "max_memory_bytes", _memory_size),
    ("max_file_store max_file", "max_file_bytes", _file_size),
    ("extension_hint", "extension_hint", lambda entry: string(entry).lower()),
    ("domain", "domain", string),
    ("strict", "strict", boolean),
    ("unique_tag", "unique_tag", _unique_tag),
    ("sync sync_interval", "sync_interval_ns", _sync_interval),
    ("max_outstanding_catchup", "max_catchup_bytes", _catchup_size),
    ("max_buffered_size", "max_buffered_bytes", _buffered_size),
    ("max_buffered_msgs", "max_buffered_messages", _buffered_messages),
    ("key ek encryption_key", "encryption_key", string),
    ("prev_key prev_ek prev_encryption_key", "previous_encryption_key", string),
    ("request_queue_limit", "request_queue_limit", _request_queue_limit),
    ("info_queue_limit", "info_queue_limit", lambda entry: max(0, _account_size(entry))),
    ("meta_compact meta_compact_size", "*", ignored(_meta_compact, _AUTO_COMPACTED)),
    ("meta_compact_sync", "*", ignored(boolean, _AUTO_COMPACTED)),
    ("max_concurrent_io", "*", ignored(_concurrent_io, "stream I/O runs on one thread")),
    ("cipher", "cipher", _cipher),
    ("limits", "limits", _limits),
)
_LIMIT_RULES: Final = table(
    ("max_ack_pending", "max_ack_pending", integer),
    ("max_ha_assets", "max_ha_assets", integer),
    ("max_request_batch", "max_request_batch", integer),
    ("batch", "batch", _batch_limits),
    ("duplicate_window", "duplicate_window_ns", duration),
    ("default_max_consumers", "default_max_consumers", integer),
)
_BATCH_RULES: Final = table(
    ("max_inflight_per_stream", "max_inflight_per_stream", integer),
    ("max_inflight_total", "max_inflight_total", integer),
    ("max_msgs", "max_msgs", integer),
    ("timeout", "timeout_ns", duration),
)
_ACCOUNT_RULES: Final = table(
    ("max_memory max_mem mem memory", "max_memory_bytes", _account_size),
    ("max_store max_file max_disk store disk", "max_file_bytes", _account_size),
    ("cluster_traffic", "*", ignored(_is_owner_traffic, "all Raft groups share the system account's route")),
    ("max_streams streams", "max_streams", integer),
    ("max_consumers consumers", "max_consumers", integer),
    ("max_ack_pending", "max_ack_pending", integer),
    ("max_bytes_required max_stream_bytes max_bytes", "max_bytes_required", boolean),
    ("mem_max_stream_bytes memory_max_stream_bytes", "memory_max_stream_bytes", _account_size),
    ("disk_max_stream_bytes store_max_stream_bytes", "file_max_stream_bytes", _account_size),
)
