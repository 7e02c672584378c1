"""The default limits that follow from a container's memory."""

import pytest

from natsfleet.jetstream_node.resources import divide_memory
from natsfleet.shared.config.options.node import FleetOptions, Options

MIB = 1 << 20


@pytest.mark.parametrize(
    ("memory", "pending", "expected"),
    [
        (128, 0, (8, 8, 4, 4)),
        (256, 0, (48, 16, 8, 8)),
        (256, 1024, (48, 16, 8, 8)),
        (2048, 0, (1168, 128, 64, 64)),
        (2048, 100, (1580, 128, 64, 64)),
        (65536, 0, (48528, 256, 192, 64)),
    ],
)
def test_streams_get_what_the_other_parts_leave(memory, pending, expected):
    options = Options(fleet=FleetOptions(pending_bytes_max=pending * MIB))
    assert tuple(size // MIB for size in divide_memory(options, memory_bytes=memory * MIB)) == expected
