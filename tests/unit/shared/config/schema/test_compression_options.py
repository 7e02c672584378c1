"""Parsing of compression modes and `s2_auto` thresholds."""

from __future__ import annotations

import pytest

from natsfleet.shared.config.options.cluster import DEFAULT_RTT_THRESHOLDS_NS, CompressionOptions
from tests.kit.config_files import load

MS = 1_000_000


def compression(text: str) -> CompressionOptions:
    cluster = load(f"cluster {{ {text} }}").options.cluster
    assert cluster is not None
    return cluster.compression


@pytest.mark.parametrize(
    ("written", "mode"),
    [
        ("off", "off"),
        ("disabled", "off"),
        ("false", "off"),
        ("not_supported", "not supported"),
        ('"not supported"', "not supported"),
        ("accept", "accept"),
        ('""', "accept"),
        ("{}", "accept"),
        ("on", "s2_fast"),
        ("enabled", "s2_fast"),
        ("true", "s2_fast"),
        ("FAST", "s2_fast"),
        ("s2_better", "s2_better"),
        ("better", "s2_better"),
        ("best", "s2_best"),
        ("S2_Auto", "s2_auto"),
        ("{ mode: best }", "s2_best"),
        ('{ rtt_thresholds: ["1ms"] }', "accept"),
        ("Unheard", "Unheard"),
    ],
)
def test_mode_aliases(written: str, mode: str) -> None:
    assert compression(f"compression: {written}").mode == mode


def test_default_mode_is_accept() -> None:
    assert compression("name: C") == CompressionOptions(mode="accept", rtt_thresholds_ns=DEFAULT_RTT_THRESHOLDS_NS)


@pytest.mark.parametrize("name", ["rtt_thresholds", "thresholds", "rtts", "rtt"])
def test_trailing_zero_thresholds_are_dropped(name: str) -> None:
    options = compression(f'compression {{ mode: auto, {name}: ["-1s", "20ms", "0s", "1s", "0s"] }}')
    assert options.rtt_thresholds_ns == (0, 20 * MS, 0, 1000 * MS)


def test_empty_thresholds_use_defaults() -> None:
    assert compression("compression { mode: auto, rtts: [] }").rtt_thresholds_ns == DEFAULT_RTT_THRESHOLDS_NS
