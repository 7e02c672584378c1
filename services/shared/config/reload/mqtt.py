"""Reload rules of the `mqtt` block."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from services.shared.config.options.listeners import MqttOptions
from services.shared.config.options.tls import TlsOptions
from services.shared.wire.times import format_go_duration


def check_mqtt_reload(old: MqttOptions | None, new: MqttOptions | None) -> str:
    """Return why the change needs a restart, or an empty string. The reason names options, but no values."""
    before, after = _fixed_part(old), _fixed_part(new)
    changed = [name for name in MqttOptions.__struct_fields__ if getattr(before, name) != getattr(after, name)]
    names = ", ".join(name.removesuffix("_ns") for name in changed)
    return f"config reload not supported for MQTT: changed {names}" if changed else ""


def mqtt_lines(old: MqttOptions | None, new: MqttOptions) -> Iterator[str]:
    """Yield the log lines for an accepted change."""
    before, after = _reloadable(old or MqttOptions()), _reloadable(new)
    yield from (f"Reloaded: MQTT {name} = {value}" for name, value in after.items() if value != before[name])


def _reloadable(options: MqttOptions) -> dict[str, str]:
    return {
        "ack_wait": format_go_duration(options.ack_wait_ns),
        "max_ack_pending": str(options.max_ack_pending),
        "stream_replicas": str(options.stream_replicas),
        "consumer_memory_storage": str(options.consumer_memory_storage).lower(),
        "consumer_inactive_threshold": format_go_duration(options.consumer_inactive_threshold_ns),
    }


def _fixed_part(options: MqttOptions | None) -> MqttOptions:
    options = options or MqttOptions()
    return replace(
        options,
        tls=options.tls and TlsOptions(verify_and_map=options.tls.verify_and_map),
        ack_wait_ns=0,
        max_ack_pending=0,
        stream_replicas=0,
        consumer_memory_storage=False,
        consumer_inactive_threshold_ns=0,
    )
