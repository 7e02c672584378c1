"""The MQTT names that several roles use."""

from collections.abc import Sequence
from typing import Final

MQTT_MESSAGES_STREAM: Final = "$MQTT_msgs"
"""It has a consumer for each subscription with QoS 1 or 2, so `default_max_consumers` does not apply to it."""

MQTT_RETAINED_STREAM: Final = "$MQTT_rmsgs"
MQTT_SESSIONS_STREAM: Final = "$MQTT_sessions"

MQTT_MESSAGES_PREFIX: Final = "$MQTT.msgs."
MQTT_RETAINED_PREFIX: Final = "$MQTT.rmsgs."


def with_mqtt_copies(subjects: Sequence[str]) -> list[str]:
    """Return the subjects, and those under which their messages with QoS 1 or 2 and their retained ones are stored."""
    return [prefix + subject for prefix in ("", MQTT_MESSAGES_PREFIX, MQTT_RETAINED_PREFIX) for subject in subjects]
