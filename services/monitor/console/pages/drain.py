"""The page on which an operator drains a node and sees when it is safe to stop."""

from __future__ import annotations

from collections.abc import Sequence

from natsfleet.monitor.cluster.quorum import compute_quorums
from natsfleet.monitor.cluster.safe_stop import AtRiskGroup, check_safe_to_stop
from natsfleet.monitor.console.pages.context import Context, UnknownError, server_cell
from natsfleet.monitor.console.pages.layout import (
    PAGE_ROWS,
    Action,
    Cell,
    Column,
    Facts,
    Page,
    Table,
    Tools,
    Value,
    link,
)
from natsfleet.monitor.console.pages.streams import jetstream_nodes
from natsfleet.monitor.system.client import ServerRef
from natsfleet.shared.system.reports import JetStreamReport
from natsfleet.shared.wire.plurals import counted


def leader_tools(server: ServerRef) -> Tools:
    request: dict[str, str | int] = {"server": server.name, "server_id": server.id}
    drain = Action("Drain", f"Move all Raft leaders off {server.name}?", {"action": "drain", **request})
    question = f"Move leaders from {server.name} to the other nodes, until they are spread evenly?"
    return Tools("Actions", "", [drain, Action("Balance leaders", question, {"action": "balance", **request})])


def _describe_risk(at_risk: Sequence[AtRiskGroup], reports: Sequence[JetStreamReport]) -> str:
    """Tell the groups that a stop would take the quorum from apart from those that have none now."""
    lacking = {(group.account, group.stream) for group in compute_quorums(reports) if not group.has_quorum}
    lost = sum((each.account, each.stream) in lacking for each in at_risk)
    parts = list[str]()
    if lost:
        parts.append(f"{counted(lost, 'group has', 'groups have')} no quorum now")
    if len(at_risk) > lost:
        parts.append(f"{counted(len(at_risk) - lost, 'group would lose its', 'groups would lose their')} quorum")
    return ", and ".join(parts)


async def drain(context: Context) -> Page:
    name = context.parameters.server
    reports = list((await context.ask("GROUPZ", {}, JetStreamReport, jetstream_nodes(context))).values())
    reports.sort(key=lambda report: report.name != name)
    if (found := context.seen.servers.get(name)) is None or not reports or reports[0].name != name:
        raise UnknownError(f"JetStream on {name} does not answer.")
    verdict, shared = check_safe_to_stop(reports), [each for each in reports[0].groups if len(each.peers) > 1]
    leading = sum(each.replica is not None and each.replica.leader == name for each in shared)
    if not verdict.safe:
        state = Cell(f"Do not stop it: {_describe_risk(verdict.would_lose_quorum, reports)}.", tone="critical")
    elif leading:
        state = Cell(
            f"Drain it first: it leads {counted(leading, 'group')}, which would pause for an election.", tone="warning"
        )
    elif verdict.would_pause:
        state = Cell(
            f"It is drained, but {counted(len(verdict.would_pause), 'stream has', 'streams have')} no other replica.",
            tone="warning",
        )
    else:
        state = Cell("It is drained, and safe to stop.", tone="ok")
    clients = f"{found.statistics.connections:,}; lame duck mode moves them gradually: natsfleet server --signal ldm"
    facts: dict[str, Value] = {"Verdict": state, "Clients": Cell(clients, link("connections", server=name))}

    def describe(account: str, stream: str) -> list[Value]:
        if not stream:
            return ["the meta group", ""]
        return [Cell(stream, link("stream", account=account, stream=stream)), context.account_cell(account)]

    at_risk = [[*describe(each.account, each.stream), each.reason] for each in verdict.would_lose_quorum[:PAGE_ROWS]]
    paused = [
        [*describe(each.account, each.stream), "loses its messages" if each.storage == "memory" else "is unavailable"]
        for each in verdict.would_pause[:PAGE_ROWS]
    ]
    tables = [
        Table("Groups that need this node", [Column("Group"), Column("Account"), Column("Reason")], at_risk, ""),
        Table(
            "Streams without another replica",
            [Column("Stream"), Column("Account"), Column("After a stop, it")],
            paused,
            "",
        ),
    ]
    sections = [Facts("Is it safe to stop?", facts), leader_tools(found.ref), *(each for each in tables if each.rows)]
    return Page(f"Drain {name}", sections, [Cell("Servers", link("servers")), server_cell(name)])
