"""Listeners that the engine accepts from directly."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.handover import ListenerConfig
from natsfleet.shared.engine.limits import engine_limits
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.role_link.info import link_handover


def test_epoll_registration_error_is_raised(tmp_path: Path) -> None:
    engine = ForwardingEngine(engine_limits(Options(), memory_bytes=1 << 30), seed=1, io_threads=0)
    listener = ListenerConfig(number=0, initial_admission=link_handover(0, kind="client"), info=(b"", b""), nonce=False)
    try:
        # epoll rejects regular files with EPERM.
        with pytest.raises(PermissionError):
            engine.add_listener(os.open(tmp_path / "file", os.O_CREAT | os.O_RDWR), listener)
    finally:
        engine.stop()
