"""Schemas of `ocsp`, `ocsp_cache` and a `tls` block's `ocsp_peer`."""

from __future__ import annotations

from typing import Final
from urllib.parse import urlsplit

from natsfleet.shared.config.nested_fields import apply_fields
from natsfleet.shared.config.options.tls import OcspCacheOptions, OcspOptions, OcspPeerOptions
from natsfleet.shared.config.schema.rules import (
    Entry,
    as_string,
    boolean,
    derive_table,
    go_type,
    read_block,
    string,
    table,
)
from natsfleet.shared.config.units import SECOND, DurationError, parse_duration_ns, seconds_to_ns
from natsfleet.shared.wire.quote import quote

_MODES: Final = ("auto", "always", "must", "never")
_CACHE_TYPES: Final = ("local", "none")
_STAPLE_SKEW_NS_MAX: Final = 300 * SECOND
"""Without quotes, `1m` is a million. The limit keeps that from turning the check off."""


def parse_ocsp(entry: Entry) -> OcspOptions:
    data = entry.value.data
    if isinstance(data, bool):
        return OcspOptions(mode="auto" if data else "never")
    if not isinstance(data, dict):
        raise entry.error(f"error parsing ocsp config: unsupported type {go_type(data)}")
    return apply_fields(OcspOptions(), read_block(data, _STAPLING_RULES, entry.context))


def parse_ocsp_cache(entry: Entry) -> OcspCacheOptions:
    data = entry.value.data
    if isinstance(data, bool):
        return OcspCacheOptions(kind="local" if data else "none")
    if not isinstance(data, dict):
        raise entry.error(f"error parsing OCSP peer cache config: unsupported type {go_type(data)}")
    return apply_fields(OcspCacheOptions(), read_block(data, _CACHE_RULES, entry.context))


def parse_ocsp_peer(entry: Entry) -> OcspPeerOptions | None:
    """Return None if the checks are off. A block turns them on unless it has `verify: false`."""
    data = entry.value.data
    if isinstance(data, bool):
        return OcspPeerOptions() if data else None
    if not isinstance(data, dict):
        raise entry.error(f"error parsing ocsp peer config: unsupported type {go_type(data)}")
    fields = read_block(data, _PEER_RULES, entry.context)
    return apply_fields(OcspPeerOptions(), fields) if fields.pop("verify", True) else None


def parse_mode(entry: Entry) -> str:
    mode = string(entry).lower()
    if mode not in _MODES:
        raise entry.error(f"error parsing ocsp config: unsupported ocsp mode {quote(mode)}: use {', '.join(_MODES)}")
    return mode


def parse_urls(entry: Entry) -> tuple[str, ...]:
    values = entry.value.data if isinstance(entry.value.data, list) else [entry.value]
    urls = tuple(as_string(value) for value in values)
    for url in urls:
        if not _is_http_url(url):
            raise entry.error(f"error parsing ocsp config: {quote(url)} is not an http or https URL")
    return urls


def _is_http_url(url: str) -> bool:
    try:
        parts = urlsplit(url)
        return parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False


def parse_cache_type(entry: Entry) -> str:
    kind = string(entry)
    if kind.lower() not in _CACHE_TYPES:
        raise entry.error(f"error parsing OCSP peer cache config, unknown type [{kind}]")
    return kind.lower()


def parse_directory(entry: Entry) -> str:
    return string(entry) or OcspCacheOptions().directory


def _duration_ns(entry: Entry) -> int:
    data = entry.value.data
    if isinstance(data, int | float) and not isinstance(data, bool):
        return seconds_to_ns(data)
    try:
        return parse_duration_ns(string(entry))
    except DurationError as error:
        raise entry.error(f"error parsing tls peer config, conversion error: {error}") from None


def parse_staple_clock_skew(entry: Entry) -> int:
    skew_ns = _duration_ns(entry)
    if not 0 <= skew_ns <= _STAPLE_SKEW_NS_MAX:
        raise entry.error('error parsing ocsp allowed_clockskew: it must be between 0 and "5m"')
    return skew_ns


def parse_save_interval(entry: Entry) -> int:
    return max(_duration_ns(entry), SECOND)


# As in nats-server, a negative duration selects the default, and so does a timeout of zero.


def parse_timeout(entry: Entry) -> int:
    return duration_ns if (duration_ns := _duration_ns(entry)) > 0 else OcspPeerOptions().timeout_ns


def parse_clock_skew(entry: Entry) -> int:
    return duration_ns if (duration_ns := _duration_ns(entry)) >= 0 else OcspPeerOptions().clock_skew_ns


def parse_default_ttl(entry: Entry) -> int:
    return duration_ns if (duration_ns := _duration_ns(entry)) >= 0 else OcspPeerOptions().default_ttl_ns


_STAPLING_RULES: Final = derive_table(OcspOptions)
_CACHE_RULES: Final = derive_table(OcspCacheOptions)
_PEER_RULES: Final = derive_table(OcspPeerOptions) | table(("verify", "verify", boolean))
