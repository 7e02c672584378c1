"""Reload rules of the `mqtt` block."""

from __future__ import annotations

from collections.abc import Iterator

from natsfleet.shared.config.options.fields import Logged, Restart
from natsfleet.shared.config.options.listeners import MqttOptions
from natsfleet.shared.config.reload.changes import Changes, RefusedChangeError


def check_mqtt_reload(old: MqttOptions | None, new: MqttOptions | None) -> None:
    """Raise RefusedChangeError if the change needs a restart. The reason names options, but no values."""
    before, after = old or MqttOptions(), new or MqttOptions()
    fields = {change.path for change in Changes(before, after, kind=Restart).take_rest()}
    if _maps_certificates(before) != _maps_certificates(after):
        fields.add("tls")
    if fields:
        names = [field.removesuffix("_ns") for field in MqttOptions.__struct_fields__ if field in fields]
        raise RefusedChangeError(f"config reload not supported for MQTT: changed {', '.join(names)}")


def mqtt_lines(old: MqttOptions | None, new: MqttOptions) -> Iterator[str]:
    """Yield the log lines for an accepted change."""
    for change in Changes(old or MqttOptions(), new, kind=Logged).take_rest():
        yield f"Reloaded: MQTT {change.name} = {change.format_value(change.new)}"


def _maps_certificates(options: MqttOptions) -> bool | None:
    """Return None without TLS. The rest of a `tls` block can change."""
    return None if options.tls is None else options.tls.verify_and_map
