"""Compression negotiation for every pair of modes."""

from __future__ import annotations

import pytest

from natsfleet.shared.cluster.compression import UnknownCompressionError, negotiate_mode, reported_mode

S2_MODES = ("s2_auto", "s2_uncompressed", "s2_fast", "s2_better", "s2_best")


@pytest.mark.parametrize("local", ["off", "not supported", "accept", *S2_MODES])
@pytest.mark.parametrize("remote", ["", "not supported", "off"])
def test_remote_can_disable_compression(local: str, remote: str) -> None:
    assert negotiate_mode(local, remote) == ""


@pytest.mark.parametrize("local", ["off", "not supported"])
@pytest.mark.parametrize("remote", ["accept", "zstd", *S2_MODES])
def test_local_can_disable_compression(local: str, remote: str) -> None:
    assert negotiate_mode(local, remote) == ""


def test_accept_on_both_sides_disables_compression() -> None:
    assert negotiate_mode("accept", "accept") == ""


@pytest.mark.parametrize("local", S2_MODES)
@pytest.mark.parametrize("remote", ["accept", *S2_MODES])
def test_each_side_keeps_its_level(local: str, remote: str) -> None:
    assert negotiate_mode(local, remote) == local


@pytest.mark.parametrize("remote", S2_MODES)
def test_accept_follows_remote_level(remote: str) -> None:
    assert negotiate_mode("accept", remote) == ("s2_fast" if remote == "s2_auto" else remote)
    assert negotiate_mode("accept", remote.upper()) == negotiate_mode("accept", remote)


@pytest.mark.parametrize("local", ["accept", *S2_MODES])
def test_unknown_mode_is_rejected(local: str) -> None:
    with pytest.raises(UnknownCompressionError, match='"zstd"'):
        negotiate_mode(local, "zstd")


def test_reported_mode() -> None:
    assert reported_mode("s2_fast", local="accept", remote="s2_fast") == "s2_fast"
    assert reported_mode("", local="accept", remote="accept") == "off"
    assert reported_mode("", local="off", remote="s2_fast") == "off"
    assert reported_mode("", local="accept", remote="") == "not supported"
    assert reported_mode("", local="accept", remote="not supported") == "not supported"
    assert reported_mode("", local="not supported", remote="accept") == "not supported"
