"""Only a replicated group that is open can lose its quorum."""

from types import SimpleNamespace

import trio

from natsfleet.jetstream_node.monitoring.incidents import CHECK_INTERVAL_S, STALLED_CHECKS, IncidentReporter
from natsfleet.shared.engine.operations import META
from natsfleet.shared.telemetry.log import Logger

UNREPLICATED, UNOPENED, WITHOUT_ACCOUNT, STALLED = 1, 2, 3, 4


async def test_replicas_that_are_not_open_are_not_reported_as_stalled(autojump_clock, tmp_path):
    async def inspect(_):
        return dict.fromkeys((META, UNREPLICATED, UNOPENED, WITHOUT_ACCOUNT, STALLED), "no_leader")

    async def cluster_info(_):
        return None

    def register(name, *hosts):
        return SimpleNamespace(name="A"), SimpleNamespace(name=name, assignment=SimpleNamespace(hosts=hosts))

    lines = []
    streams = {UNREPLICATED: register("R1", 1), UNOPENED: register("LATE", 1, 2), STALLED: register("S", 1, 2)}
    reporter = IncidentReporter(
        SimpleNamespace(operate=inspect, poll=inspect),
        SimpleNamespace(by_group=streams),
        SimpleNamespace(is_online=bool, local=SimpleNamespace(node_id=1)),
        SimpleNamespace(cluster_info=cluster_info),
        None,
        Logger(lambda level, text, about: lines.append(text)),
        is_unopened=lambda group: group == UNOPENED,
        is_removed=lambda: False,
    )
    with trio.move_on_after(3 * STALLED_CHECKS * CHECK_INTERVAL_S):
        await reporter.run()
    assert lines == [f"JetStream cluster {name} has NO quorum, stalled" for name in ("meta group", "stream 'A > S'")]
    assert reporter.counters(str(tmp_path)) == {"groups_without_quorum": 2}
