"""The MQTT names that several roles use."""

from typing import Final

MQTT_MESSAGES_STREAM: Final = "$MQTT_msgs"
"""It has a consumer for each subscription with QoS 1 or 2, so `default_max_consumers` does not apply to it."""
