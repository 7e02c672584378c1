"""The values that cross to the engine as encoded JSON, because the JetStream API and the stored formats define them so."""

from typing import NewType

StreamConfigJson = NewType("StreamConfigJson", bytes)
ConsumerConfigJson = NewType("ConsumerConfigJson", bytes)
ConsumerStateJson = NewType("ConsumerStateJson", bytes)
"""A consumer's position, as a backup has it."""
SourceJson = NewType("SourceJson", bytes)
"""The configuration of one mirror or source."""
