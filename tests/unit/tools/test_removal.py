"""What `natsfleet admin remove` says when a removal stays blocked."""

import itertools
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.system.removal import Removal, RemovalStatus
from natsfleet.tools import removal


@pytest.mark.parametrize("step_s", [25, 35])
async def test_timeout_names_the_obstacle_even_after_a_referral_to_the_leader(monkeypatch, step_s):
    async def answer(client, request, *, leader_id):
        return RemovalStatus(text="n4 is down", is_blocked=True) if leader_id else RemovalStatus(leader_id="N2")

    monkeypatch.setattr(removal, "connect", nullcontext)
    monkeypatch.setattr(removal, "_request_step", answer)
    monkeypatch.setattr(removal, "STEP_INTERVAL_S", 0)
    monkeypatch.setattr(removal, "time", SimpleNamespace(monotonic=itertools.count(step=step_s).__next__))
    with pytest.raises(CommandError, match="no progress for 60 s: n4 is down"):
        await removal.remove_nodes(None, Removal(nodes=("n3",)))
