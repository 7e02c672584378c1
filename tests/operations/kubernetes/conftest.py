"""The files of this directory need the chart and `install`, so only `make faults` names them."""

import pytest

from tests.operations.kubernetes.pods import Release


@pytest.fixture
def release(tmp_path):
    with Release(tmp_path) as release:
        yield release
