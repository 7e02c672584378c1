"""Schema of the `compression` option: a mode, a boolean or a map.

As in nats-server, the mode is validated only after the whole file is read (`check_compression`).
"""

from __future__ import annotations

from typing import Final

from natsfleet.shared.config.errors import ValidationError
from natsfleet.shared.config.nested_fields import apply_fields
from natsfleet.shared.config.options.cluster import DEFAULT_RTT_THRESHOLDS_NS, CompressionOptions
from natsfleet.shared.config.schema.rules import Entry, as_list, as_string, go_type, read_block, string, table
from natsfleet.shared.config.units import DurationError, parse_duration_ns
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.times import format_go_duration

_THRESHOLDS_MAX: Final = 4
_MODE_ALIASES: Final = {
    "off": "off",
    "disabled": "off",
    "false": "off",
    "not supported": "not supported",
    "not_supported": "not supported",
    "accept": "accept",
    "s2_auto": "s2_auto",
    "auto": "s2_auto",
    "s2_fast": "s2_fast",
    "fast": "s2_fast",
    "s2_better": "s2_better",
    "better": "s2_better",
    "s2_best": "s2_best",
    "best": "s2_best",
}
_ON: Final = ("on", "enabled", "true")


def parse_compression(entry: Entry, *, default: str, on: str) -> CompressionOptions:
    """Parse the option and normalize the mode. Unknown modes are left for `check_compression`.

    `default` applies if no mode is given; `on` is the mode that "on" selects.
    """
    data = entry.value.data
    if isinstance(data, bool | str):
        raw = data if isinstance(data, str) else "true" if data else "false"
        return CompressionOptions(mode=_mode(raw, default=default, on=on))
    if not isinstance(data, dict):
        raise entry.error(f'field "{entry.key}" should be a boolean or a structure, got {go_type(data)}')
    fields = {"mode": ""} | read_block(data, _RULES, entry.context)
    fields["mode"] = _mode(str(fields["mode"]), default=default, on=on)
    return apply_fields(CompressionOptions(mode=default), fields)


def check_compression(options: CompressionOptions) -> None:
    """Raise ValidationError for an unknown mode or invalid `s2_auto` thresholds."""
    if options.mode not in _MODE_ALIASES.values():
        raise ValidationError(f"unsupported compression mode {quote(options.mode)}")
    if options.mode != "s2_auto":
        return
    thresholds = options.rtt_thresholds_ns
    formatted = f"[{' '.join(format_go_duration(threshold) for threshold in thresholds)}]"
    highest = 0
    for threshold in thresholds:
        if 0 < threshold < highest:
            raise ValidationError(f"RTT threshold values {formatted} should be in ascending order")
        highest = max(highest, threshold)
    if len(thresholds) > _THRESHOLDS_MAX:
        raise ValidationError(
            f'compression mode "s2_auto" should have no more than {_THRESHOLDS_MAX} RTT thresholds: {formatted}'
        )
    if not highest:
        raise ValidationError('compression mode "s2_auto" requires at least one RTT threshold')


def _mode(raw: str, *, default: str, on: str) -> str:
    lower = raw.lower()
    if not lower:
        return default
    return on if lower in _ON else _MODE_ALIASES.get(lower, raw)


def _thresholds(entry: Entry) -> tuple[int, ...]:
    """Parse RTT thresholds to nanoseconds. A zero skips a level, so trailing zeros are dropped."""
    try:
        thresholds = [max(0, parse_duration_ns(as_string(element))) for element in as_list(entry.value)]
    except DurationError as error:
        raise entry.error(str(error)) from None
    if not thresholds:
        return DEFAULT_RTT_THRESHOLDS_NS
    while len(thresholds) > 1 and thresholds[-1] == 0:
        thresholds.pop()
    return tuple(thresholds)


_RULES: Final = table(
    ("mode", "mode", string),
    ("rtt_thresholds thresholds rtts rtt", "rtt_thresholds_ns", _thresholds),
)
