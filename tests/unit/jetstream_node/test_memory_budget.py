"""The default limits that follow from a container's memory."""

import pytest

from services.jetstream_node.memory_budget import divide_memory
from services.shared.config.options.node import FleetOptions, Options

MIB = 1 << 20


@pytest.mark.parametrize(
    ("memory", "pending", "expected"),
    [
        (128, 0, (8, 8, 4)),
        (256, 0, (56, 16, 8)),
        (256, 1024, (56, 16, 8)),
        (2048, 0, (1232, 128, 64)),
        (2048, 100, (1644, 128, 64)),
        (65536, 0, (48592, 256, 192)),
    ],
)
def test_streams_get_what_the_other_parts_leave(memory, pending, expected):
    options = Options(fleet=FleetOptions(pending_bytes_max=pending * MIB))
    assert tuple(size // MIB for size in divide_memory(options, memory_bytes=memory * MIB)) == expected
