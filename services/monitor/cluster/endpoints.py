"""The `/safe-to-stop`, `/why/quorum` and `/why/stall` endpoints. Nothing is cached: every request queries the nodes."""

from __future__ import annotations

from typing import Final

from starlette.requests import Request

from natsfleet.monitor.cluster.quorum import compute_quorums
from natsfleet.monitor.cluster.safe_stop import SafeToStopResult, check_safe_to_stop
from natsfleet.monitor.system.client import NOT_FOUND, UNAVAILABLE, ServerQueryClient
from natsfleet.monitor.system.reports import fetch_jetstream_reports, fetch_router_report, resolve_account
from natsfleet.monitor.web.responses import HttpResponse, render_error, render_report
from natsfleet.shared.problems.stall import explain_stall

EXPLAINED_MAX: Final = 10
"""Maximum number of groups or consumers described in `sentence`. The accompanying list is complete."""
_NO_JETSTREAM: Final = "JetStream is disabled on this node or is not responding"


async def safe_to_stop(servers: ServerQueryClient, request: Request) -> HttpResponse:
    """Return 200 if every Raft group keeps its quorum without this node, otherwise 503."""
    local = servers.local
    if request.query_params.get("server", "") not in ("", local.name, local.id):
        return render_error("/safe-to-stop only checks the local node; use the other server's monitoring port")
    router = await fetch_router_report(servers, local)
    if router is not None and not router.has_jetstream:
        verdict = SafeToStopResult(server=local.name, safe=True)
    elif router is not None and (reports := await fetch_jetstream_reports(servers)):
        verdict = check_safe_to_stop(reports)
    else:
        role = "router" if router is None else "jetstream_node"
        verdict = SafeToStopResult(server=local.name, safe=False, error=f"the {role} is not responding")
    return render_report(verdict, status=200 if verdict.safe else UNAVAILABLE)


async def why_quorum(servers: ServerQueryClient, request: Request) -> HttpResponse:
    """Explain the quorum of the given `account` and `stream`, or of every degraded group if no stream is given."""
    account = await resolve_account(servers, request.query_params.get("account", ""))
    stream = request.query_params.get("stream", "")
    if not (reports := await fetch_jetstream_reports(servers, or_from_peer=True)):
        return render_error(_NO_JETSTREAM, status=UNAVAILABLE)
    groups = [
        group
        for group in sorted(compute_quorums(reports), key=lambda group: group.has_quorum)
        if ((group.account, group.stream) == (account, stream) if stream else group.is_degraded)
    ]
    if stream and not groups:
        return _not_found(f"stream {stream!r}", account)
    sentence = " ".join(group.explain() for group in groups[:EXPLAINED_MAX])
    return render_report({"sentence": sentence or "Every group has a leader and all its replicas.", "groups": groups})


async def why_stall(servers: ServerQueryClient, request: Request) -> HttpResponse:
    """Explain the progress of the given `consumer`, or of all consumers of the stream."""
    query = request.query_params
    account = await resolve_account(servers, query.get("account", ""))
    stream, name = query.get("stream", ""), query.get("consumer", "")
    if not stream:
        return render_error("the stream parameter is required")
    if not (reports := await fetch_jetstream_reports(servers, account=account, stream=stream, or_from_peer=True)):
        return render_error(_NO_JETSTREAM, status=UNAVAILABLE)
    group = next(
        (
            candidate
            for candidate in compute_quorums(reports)
            if (candidate.account, candidate.stream) == (account, stream)
        ),
        None,
    )
    if group is None:
        return _not_found(f"stream {stream!r}", account)
    leader_consumers = (consumer for report in reports if report.name == group.leader for consumer in report.consumers)
    consumers = sorted(
        (candidate for candidate in leader_consumers if name in ("", candidate.name)),
        key=lambda candidate: not candidate.held_back,
    )
    if name and not consumers and group.leader:
        return _not_found(f"consumer {name!r} of stream {stream!r}", account)
    sentences = [*([] if group.has_quorum else [group.explain()]), *map(explain_stall, consumers[:EXPLAINED_MAX])]
    return render_report({"sentence": " ".join(sentences) or "The stream has no consumers.", "consumers": consumers})


def _not_found(resource: str, account: str) -> HttpResponse:
    return render_error(f"{resource} not found in account {account!r}", status=NOT_FOUND)
