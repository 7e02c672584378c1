"""Pausing the garbage collector."""

from __future__ import annotations

import gc

from natsfleet.shared.process import garbage


def test_resume_freezes_existing_objects() -> None:
    frozen_before = gc.get_freeze_count()
    try:
        garbage.pause()
        assert not gc.isenabled()
        garbage.resume()
        assert gc.isenabled()
        assert gc.get_freeze_count() > frozen_before
    finally:
        gc.enable()


def test_gc_paused_restores_previous_state() -> None:
    with garbage.gc_paused():
        with garbage.gc_paused():
            assert not gc.isenabled()
        assert not gc.isenabled()
    assert gc.isenabled()
