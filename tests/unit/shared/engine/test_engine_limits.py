"""Engine limits derived from the options."""

from __future__ import annotations

import pytest

from natsfleet.shared.config.options.node import FleetOptions, Options
from natsfleet.shared.engine.limits import engine_limits, io_pool_size


@pytest.mark.parametrize(
    ("engine_threads", "processors", "io_threads"), [(0, 1, 0), (0, 2, 1), (0, 64, 1), (1, 64, 0), (2, 1, 1), (5, 2, 4)]
)
def test_io_pool_excludes_forwarding_thread(engine_threads: int, processors: int, io_threads: int) -> None:
    options = Options(fleet=FleetOptions(engine_threads=engine_threads))
    assert io_pool_size(options, processors=processors) == io_threads


@pytest.mark.parametrize(("configured", "bound"), [(0, 205), (160, 128)])
def test_pending_limit_defaults_to_quarter_of_memory(configured: int, bound: int) -> None:
    options = Options(fleet=FleetOptions(pending_bytes_max=configured))
    assert engine_limits(options, memory_bytes=1024).pending_total_max == bound
