"""A sample of `python -m tests.faults.history`."""

import pytest

from tests.faults.history.clients import Recorder
from tests.faults.history.records import FaultKind
from tests.faults.history.runs import Run

MARGIN_S = 5.0
"""This margin is wider than that of a long run, because other tests load the machine."""


# These seeds send a purge to the stream whose leader is paused or killed.
@pytest.mark.parametrize(
    "run",
    [
        Run(seed=197, faults=1, kinds=[FaultKind.PAUSE], margin_s=MARGIN_S),
        Run(seed=52, faults=2, kinds=[FaultKind.ELECTION, FaultKind.CLOCK_FORWARD], margin_s=MARGIN_S),
    ],
    ids=["long pause", "election and wrong clock"],
)
async def test_every_missing_message_is_explained(tmp_path, run):
    recorder = Recorder()
    await run.record(tmp_path, recorder)
    failures = run.list_failures(recorder.history)
    assert not failures, "\n\n".join(failures)
    assert any(read.messages for read in recorder.history.reads)
