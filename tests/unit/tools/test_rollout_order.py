"""Which servers a rollout changes next."""

from __future__ import annotations

from natsfleet.shared.system.site_settings import (
    ALL_SITES,
    Layer,
    Progress,
    Rollout,
    ServerName,
    ServerReport,
    ServerView,
)
from natsfleet.shared.wire.site_settings import SettingsState
from natsfleet.tools.edge.rollout_order import choose_batch, judge_released


def build_rollout(*released: ServerName) -> Rollout:
    return Rollout(
        layer=Layer(scope=ALL_SITES, revision=1),
        previous=Layer(scope=ALL_SITES),
        groups=["pilot", "shops"],
        parallel=2,
        confirm_s=60,
        started_s=0,
        progress=Progress(attempt=1, released=list(released)),
    )


def build_view(name: ServerName, group: str, *, revision: int = 0) -> ServerView:
    state = SettingsState(revision=revision, digest="", line_bytes_max=65536)
    report = ServerReport(
        name=name, device="", group=group, node="n1", connected_s=0, contact_s=0, takes_settings=True, state=state
    )
    return ServerView(report, "current")


def test_groups_go_in_order_and_a_clustered_site_one_server_at_a_time() -> None:
    groups = {"a1": "", "b1": "shops", "c1": "shops", "d1": "shops", "e1": "pilot", "e2": "pilot", "f1": "former"}
    waiting = {server: build_view(ServerName(server[0], server), group) for server, group in groups.items()}
    batches = []
    while (batch := choose_batch(build_rollout(), waiting.values())) is not None:
        batches.append([name.server for name in batch.servers])
        for name in batch.servers:
            waiting[name.server] = build_view(name, batch.group, revision=1)
    assert batches == [["e1"], ["e2"], ["b1", "c1"], ["d1"], ["f1"], ["a1"]]


def test_released_server_that_is_away_is_waited_for() -> None:
    here, away = ServerName("a", "a"), ServerName("b", "b")
    outcome = judge_released(build_rollout(here, away), [build_view(here, "", revision=1)])
    assert (outcome.confirmed, outcome.waiting) == ([here], [away])
