"""`/safe-to-stop`, `/why/quorum` and `/why/stall`."""

from __future__ import annotations

from typing import Final

import msgspec
from starlette.requests import Request

from services.monitor.answers import Answer, refusal
from services.monitor.cluster.quorum import quorums
from services.monitor.cluster.reports_loop import jetstream_reports, router_report
from services.monitor.cluster.safe_stop import StopVerdict, judge_stop
from services.monitor.cluster.stall import explain_stall
from services.monitor.fleet import NOT_FOUND, UNAVAILABLE, Fleet
from services.monitor.json_pages import indented

EXPLAINED_MAX: Final = 10
"""Groups or consumers in the sentence. The list beside it has all."""
_NO_JETSTREAM: Final = "JetStream is disabled on this node, or does not answer"


class ClusterPages:
    """Each request asks the nodes again."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet

    async def safe_to_stop(self, request: Request) -> Answer:
        """200 if every group keeps its quorum without this node, otherwise 503."""
        own = self._fleet.own
        if request.query_params.get("server", "") not in ("", own.name, own.id):
            return refusal("/safe-to-stop answers only for its own node; ask that server's monitoring port")
        router = await router_report(self._fleet, own)
        if router is not None and not router.has_jetstream:
            verdict = StopVerdict(server=own.name, safe=True)
        elif router is not None and (reports := await jetstream_reports(self._fleet)):
            verdict = judge_stop(reports)
        else:
            role = "router" if router is None else "jetstream_node"
            verdict = StopVerdict(server=own.name, safe=False, error=f"the {role} does not answer")
        return _json(verdict, status=200 if verdict.safe else UNAVAILABLE)

    async def why_quorum(self, request: Request) -> Answer:
        """The group of `account` and `stream`, or without a stream every degraded group."""
        account, stream = request.query_params.get("account", "$G"), request.query_params.get("stream", "")
        if not (reports := await jetstream_reports(self._fleet)):
            return refusal(_NO_JETSTREAM, status=UNAVAILABLE)
        groups = [
            group
            for group in sorted(quorums(reports), key=lambda group: group.has_quorum)
            if ((group.account, group.stream) == (account, stream) if stream else group.is_degraded)
        ]
        if stream and not groups:
            return _not_found(f"stream {stream!r}", account)
        sentence = " ".join(group.explain() for group in groups[:EXPLAINED_MAX])
        return _json({"sentence": sentence or "Every group has a leader and all its replicas.", "groups": groups})

    async def why_stall(self, request: Request) -> Answer:
        """The `consumer` of `account` and `stream`, or all the stream's consumers."""
        query = request.query_params
        account, stream, name = query.get("account", "$G"), query.get("stream", ""), query.get("consumer", "")
        if not stream:
            return refusal("the parameter stream is required")
        if not (reports := await jetstream_reports(self._fleet, account=account, stream=stream)):
            return refusal(_NO_JETSTREAM, status=UNAVAILABLE)
        group = next((each for each in quorums(reports) if (each.account, each.stream) == (account, stream)), None)
        if group is None:
            return _not_found(f"stream {stream!r}", account)
        led = (consumer for report in reports if report.name == group.leader for consumer in report.consumers)
        consumers = sorted((each for each in led if name in ("", each.name)), key=lambda each: not each.held_back)
        if name and not consumers and group.leader:
            return _not_found(f"consumer {name!r} of stream {stream!r}", account)
        sentences = [*([] if group.has_quorum else [group.explain()]), *map(explain_stall, consumers[:EXPLAINED_MAX])]
        return _json({"sentence": " ".join(sentences) or "The stream has no consumers.", "consumers": consumers})


def _not_found(what: str, account: str) -> Answer:
    return refusal(f"{what} not found in account {account!r}", status=NOT_FOUND)


def _json(body: object, *, status: int = 200) -> Answer:
    return Answer(status, indented(msgspec.json.encode(body)), "application/json", {"Cache-Control": "no-store"})
