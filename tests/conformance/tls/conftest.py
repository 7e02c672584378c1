"""Fixtures of the TLS tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.kit.ocsp_responder import OcspResponder, ocsp_responder


@pytest.fixture
def responder() -> Iterator[OcspResponder]:
    with ocsp_responder() as running:
        yield running
