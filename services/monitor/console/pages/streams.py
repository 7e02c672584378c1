"""The pages of streams, buckets and consumers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple, get_args

import msgspec
from msgspec.structs import replace

from natsfleet.monitor.cluster.quorum import GroupQuorum, compute_quorums
from natsfleet.monitor.console.pages import charts
from natsfleet.monitor.console.pages.configuration import describe_settings
from natsfleet.monitor.console.pages.context import Context, NotFoundError, UnknownError, server_cell, time_cell
from natsfleet.monitor.console.pages.forms import (
    consumer_tools,
    create_action,
    letter_target,
    read_config,
    stream_tools,
)
from natsfleet.monitor.console.pages.layout import (
    PAGE_ROWS,
    Cell,
    Column,
    Facts,
    Page,
    Section,
    Table,
    Tools,
    Value,
    link,
)
from natsfleet.monitor.console.pages.sites import describe_absent_sites
from natsfleet.monitor.console.pages.tiers import build_tier_facts
from natsfleet.monitor.console.pages.unknown import UNKNOWN
from natsfleet.monitor.console.settings import Kind
from natsfleet.monitor.console.trends.followed import Target
from natsfleet.monitor.system.client import ServerRef
from natsfleet.shared.problems.formatting import format_bytes, format_count
from natsfleet.shared.problems.stall import explain_stall
from natsfleet.shared.system.reports import JetStreamReport, StreamName
from natsfleet.shared.system.stream_lists import (
    ConsumerOrder,
    ConsumerRow,
    StreamDetail,
    StreamOrder,
    StreamRow,
    Streamz,
    StreamzOptions,
    first_streams,
)
from natsfleet.shared.wire.buckets import classify_config

MQTT_OWNER: Final = " of MQTT client "
"""In the description of a session's consumer, the client ID follows this text."""

_CATCH_UP_PHASES: Final = {
    "waiting": "waiting for a copy",
    "copy": "copying the stream",
    "log": "receiving what was written since the copy began",
}
_STREAM_COLUMNS: Final = (
    Column("Name", "name"),
    Column("Account"),
    Column("Leader"),
    Column("Storage"),
    Column("Replicas", is_number=True),
    Column("Messages", "messages", True),
    Column("Size", "bytes", True),
    Column("Consumers", "consumers", True),
)
CONSUMER_COLUMNS: Final = (
    Column("Consumer", "name"),
    Column("Undelivered", "num_pending", True),
    Column("Unacknowledged", "num_ack_pending", True),
    Column("Redelivered", "num_redelivered", True),
    Column("Held back because"),
    Column("Description"),
)


class FoundStream(NamedTuple):
    row: StreamRow
    detail: StreamDetail

    def describe_no_consumers(self, text: str) -> str:
        """Return the text for an empty list of consumers. Only a leader lists them."""
        return text if self.row.leader else "The stream has no leader, so its consumers are unknown."


def jetstream_nodes(context: Context) -> list[ServerRef]:
    return [ServerRef(report.reachable.get(report.name, ""), report.name) for report in context.seen.jetstream]


async def _ask(context: Context, options: StreamzOptions, nodes: Sequence[ServerRef] | None = None) -> list[Streamz]:
    context.silent |= {name for name in context.seen.absent_jetstream if context.parameters.server in ("", name)}
    targets = jetstream_nodes(context) if nodes is None else nodes
    return list((await context.ask("STREAMZ", msgspec.to_builtins(options), Streamz, targets)).values())


async def list_streams(context: Context, options: StreamzOptions, nodes: Sequence[ServerRef] | None = None) -> Streamz:
    """Return the first rows of each node, in no order."""
    responses = await _ask(context, options, nodes)
    # During an election, two nodes may list a stream.
    listed = sorted((row for each in responses for row in each.rows), key=lambda row: bool(row.leader))
    return Streamz(
        list({(row.account, row.name): row for row in listed}.values()), sum(each.total for each in responses)
    )


async def find_stream(context: Context, options: StreamzOptions) -> FoundStream | None:
    """Return the leader's description of a stream, or another node's if it has no leader."""
    found = [
        FoundStream(each.rows[0], each.detail) for each in await _ask(context, options) if each.rows and each.detail
    ]
    return max(found, key=lambda each: bool(each.row.leader), default=None)


def _stream_link(account: str, stream: str) -> str:
    return link("stream", account=account, stream=stream)


async def stream_table(context: Context, *, buckets: bool = False) -> Table:
    """List the streams of the account in the parameters, or of all."""
    parameters = context.parameters
    order: StreamOrder = next((each for each in get_args(StreamOrder) if each == parameters.sort), "name")
    end = parameters.offset + PAGE_ROWS
    named = (key for key, name in context.account_names.items() if parameters.search and context.matches(name))
    options = StreamzOptions(
        account=parameters.account,
        buckets=buckets,
        search=parameters.search,
        search_accounts=frozenset(named),
        stream_order=order,
        limit=end,
    )
    found = await list_streams(context, options)
    rows: list[list[Value]] = [
        [
            Cell(row.name.partition("_")[2] if buckets else row.name, _stream_link(row.account, row.name)),
            context.account_cell(row.account),
            _leader(row),
            row.storage + (", objects" if row.name.startswith("OBJ_") else ", keys") * buckets,
            str(row.replicas),
            *_format_figures(row),
        ]
        for row in context.page_of(first_streams(found.rows, order, end))
    ]
    title, total = "Buckets" if buckets else "Streams", found.total
    empty = f"No {title.lower()} were found." if context.seen.jetstream else "JetStream is not running on this node."
    return Table(
        title,
        _STREAM_COLUMNS,
        rows,
        context.describe_empty(empty),
        context.paging(total, "name, account or subject", sort=order),
    )


def _format_figures(row: StreamRow) -> list[str]:
    if not row.leader:
        return [UNKNOWN, UNKNOWN, UNKNOWN]
    return [format_count(row.messages), format_bytes(row.bytes), f"{row.consumers:,}"]


async def streams(context: Context) -> Page:
    problems = context.problems(lambda problem: problem.kind in ("StreamQuorumLost", "StreamUnderReplicated"))
    return Page("Streams", [*problems, *_creation_tools(context, "stream"), await stream_table(context)])


async def buckets(context: Context) -> Page:
    return Page("Buckets", [*_creation_tools(context, "keys", "objects"), await stream_table(context, buckets=True)])


def _creation_tools(context: Context, *kinds: Kind) -> list[Tools]:
    account, actions = context.parameters.account, [create_action(kind) for kind in kinds]
    tools = Tools(
        "Actions", account, actions, account_name=context.account_name(account), is_for_any_account=not account
    )
    return [tools] if context.seen.jetstream else []


async def stream(context: Context) -> Page:
    """Show a stream or a bucket, with a page of its consumers."""
    parameters = context.parameters
    account, name = parameters.account, parameters.stream
    order: ConsumerOrder = next((each for each in get_args(ConsumerOrder) if each == parameters.sort), "name")
    options = StreamzOptions(
        account=account,
        stream=name,
        search=parameters.search,
        consumer_order=order,
        offset=parameters.offset,
        limit=PAGE_ROWS,
    )
    if not name or (found := await find_stream(context, options)) is None:
        raise NotFoundError(f"Account {account} has no stream {name}.")
    row, detail = found
    kind = classify_config(read_config(row, detail))
    is_bucket = kind != "stream"
    facts: dict[str, Value] = {"Account": context.account_cell(account), "Leader": _leader(row), "Storage": row.storage}
    if row.leader:
        facts |= {"Messages": f"{row.messages:,}", "Size": format_bytes(row.bytes)}
        facts |= {"Sequences": f"{detail.first_seq:,} to {detail.last_seq:,}" if row.messages else ""}
    else:
        facts |= {"Messages": UNKNOWN, "Size": UNKNOWN}
    facts |= {"Last message": time_cell(detail.last_time), "Created": time_cell(detail.created)}
    facts |= {"Subjects": " ".join(detail.subjects)}
    samples = await context.trends.follow(
        Target("stream", account, name), jetstream_nodes(context), server=row.leader, created=detail.created
    )
    consumers = [consumer_row(account, name, each) for each in detail.consumers]
    paging = context.paging(detail.consumers_found, "name or description", sort=order)
    groups = await _quorums(context, row)
    tools = stream_tools(row, detail, context.account_name(account))
    if parameters.start:  # A consumer of a bucket waits for messages, and not for keys or objects.
        tools = replace(tools, title="Messages", browser="messages")
    sections = [
        *context.problems(lambda problem: (problem.account, problem.stream) == (account, name)),
        Facts("State", facts),
        *build_tier_facts(context, StreamName(account, name)),
        *charts.build_trends(context, samples, *charts.STREAM),
        *(catch_up_table(group) for group in groups if group.catching_up),
        *_origin_tables(context, account, detail),
        tools,
        Table(
            "Consumers", CONSUMER_COLUMNS, consumers, found.describe_no_consumers("No consumers were found."), paging
        ),
        *(replica_table("Replicas", group) for group in groups),
        describe_settings(kind, detail.config),
    ]
    title = f"Bucket {name.partition('_')[2]}" if is_bucket else f"Stream {name}"
    trail = Cell("Buckets", link("buckets")) if is_bucket else Cell("Streams", link("streams"))
    return Page(title, sections, [trail, context.account_cell(account)])


async def consumer(context: Context) -> Page:
    """Show a consumer, and why it does not deliver."""
    account, stream, name = context.parameters.account, context.parameters.stream, context.parameters.name
    found = await find_stream(context, StreamzOptions(account=account, stream=stream, consumer=name, limit=1))
    if found is not None and not found.row.leader:
        raise UnknownError(f"Stream {stream} has no leader, so the state of its consumers is unknown.")
    if not name or found is None or not found.detail.consumers:
        raise NotFoundError(f"Stream {stream} of account {account} has no consumer {name}.")
    row = found.detail.consumers[0]
    samples = await context.trends.follow(
        Target("consumer", account, stream, name),
        jetstream_nodes(context),
        server=found.row.leader,
        created=row.created,
    )
    pause_until = row.config.get("pause_until", "") if isinstance(row.config, dict) else ""
    facts: dict[str, Value] = {
        "Undelivered": f"{row.status.num_pending:,}",
        "Unacknowledged": f"{row.status.num_ack_pending:,}",
        "Redelivered": f"{row.status.num_redelivered:,}",
        "Given up at max_deliver": f"{row.status.num_given_up:,}",
        "Dead letters": _letters_link(account, stream, row),
        "Waiting pull requests": f"{row.status.num_waiting:,}",
        "Delivered up to sequence": f"{row.delivered_seq:,} of {found.detail.last_seq:,}",
        "Ack floor": f"{row.ack_floor_seq:,}",
        "Paused": "yes" if row.is_paused else "no",
        "Resumes": time_cell(pause_until) if row.is_paused else "",
        "Leader": _leader(found.row),
        "Created": time_cell(row.created),
    }
    sections = [
        *context.problems(
            lambda problem: (problem.account, problem.stream, problem.consumer) == (account, stream, name)
        ),
        Facts("Progress", {"In short": explain_stall(row.status), **_backlog_links(account, stream, row)}),
        Facts("State", facts),
        *charts.build_trends(context, samples, *charts.CONSUMER),
        consumer_tools(found.row, row, context.account_name(account)),
        describe_settings("consumer", row.config),
    ]
    trail = [
        Cell("Streams", link("streams")),
        context.account_cell(account),
        Cell(stream, _stream_link(account, stream)),
    ]
    return Page(f"Consumer {name}", sections, trail)


def _backlog_links(account: str, stream: str, row: ConsumerRow) -> dict[str, Value]:
    """Link to the message that a consumer is stuck at, and to the clients that ask for its messages."""
    status, config = row.status, row.config if isinstance(row.config, dict) else {}
    subject = config.get("deliver_subject") or f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{status.name}"
    filters = " ".join(config.get("filter_subjects") or [config.get("filter_subject", "")])
    seq = _find_first_waiting(row)
    text = f"From sequence {seq:,}"
    if status.num_ack_pending and seq < row.delivered_seq:
        text += f"; some up to {row.delivered_seq:,} may be acknowledged"
    waiting = Cell(text, link("stream", account=account, stream=stream, start=seq, subject=filters))
    return {
        "Waiting messages": waiting if status.num_pending or status.num_ack_pending else "",
        "Clients": Cell("Who reads it", link("subject", account=account, name=subject)),
    }


def _find_first_waiting(row: ConsumerRow) -> int:
    if row.status.trend is not None and row.status.trend.failing_seq:
        return row.status.trend.failing_seq
    if row.status.num_ack_pending:
        return row.ack_floor_seq + 1
    return row.delivered_seq + 1


def _letters_link(account: str, stream: str, row: ConsumerRow) -> Value:
    if not (target := letter_target(row)):
        return ""
    return Cell(f"In {target}", link("stream", account=account, stream=target, origin=stream, consumer=row.status.name))


def consumer_row(account: str, stream: str, row: ConsumerRow) -> list[Value]:
    status, (_, owner, client_id) = row.status, row.description.partition(MQTT_OWNER)
    is_session = bool(owner) and stream.startswith("$MQTT_")
    return [
        Cell(status.name, link("consumer", account=account, stream=stream, name=status.name)),
        *map(format_count, (status.num_pending, status.num_ack_pending, status.num_redelivered)),
        status.held_back,
        Cell(row.description, link("session", account=account, name=client_id) if is_session else ""),
    ]


def catch_up_table(group: GroupQuorum) -> Table:
    rows: list[list[Value]] = [
        [
            server_cell(server),
            _CATCH_UP_PHASES.get(each.phase, each.phase),
            f"{format_bytes(each.copied_bytes)} of {format_bytes(each.total_bytes)}" if each.total_bytes else "",
            str(each.copies),
        ]
        for server, each in group.catching_up.items()
    ]
    columns = [
        Column("Server"),
        Column("Step"),
        Column("Copied", is_number=True),
        Column("Copies begun", is_number=True),
    ]
    return Table("Catching up", columns, rows, "")


def _describe_role(group: GroupQuorum, server: str) -> str:
    if not group.leader:
        return UNKNOWN
    return "leader" if server == group.leader else "follower"


def replica_table(title: str, group: GroupQuorum) -> Table:
    rows: list[list[Value]] = [
        [
            server_cell(each.server),
            _describe_role(group, each.server),
            Cell(each.problem, tone="warning") if each.problem else Cell("current", tone="ok"),
            UNKNOWN if each.lag is None else f"{each.lag:,}",
        ]
        for each in group.replicas
    ]
    return Table(
        title, [Column("Server"), Column("Role"), Column("State"), Column("Entries behind", is_number=True)], rows, ""
    )


async def _quorums(context: Context, row: StreamRow) -> Sequence[GroupQuorum]:
    only = {"only": [{"account": row.account, "stream": row.name}]}
    reports = await context.ask("GROUPZ", only, JetStreamReport, jetstream_nodes(context))
    return [
        each
        for each in compute_quorums(list(reports.values()))
        if (each.account, each.stream) == (row.account, row.name)
    ]


def _leader(row: StreamRow) -> Cell:
    return server_cell(row.leader) if row.leader else Cell("none", tone="critical")


def _list_origins(context: Context, account: str, detail: StreamDetail) -> list[list[Value]]:
    """List those with a problem first. The hub knows that a site is away long before a copy misses its heartbeats."""
    is_remote = any(each.external.api for each in detail.sources)
    absent_sites = describe_absent_sites(context, account) if is_remote else {}
    troubled = list[list[Value]]()
    connected = list[list[Value]]()
    for each in detail.sources:
        origin = Cell(each.name, "" if each.external.api else _stream_link(account, each.name))
        site_state = absent_sites.get(each.site or each.domain)
        if site_state is not None:
            troubled.append([origin, each.external.api, site_state, UNKNOWN])
        elif each.problem:
            troubled.append([origin, each.external.api, Cell(each.problem, tone="warning"), UNKNOWN])
        else:
            connected.append([origin, each.external.api, Cell("connected", tone="ok"), f"{each.lag:,}"])
    return [*troubled, *connected][:PAGE_ROWS]


def _origin_tables(context: Context, account: str, detail: StreamDetail) -> list[Section]:
    sources = _list_origins(context, account, detail)
    letters: list[list[Value]] = [
        [
            Cell(each.stream, _stream_link(account, each.stream)),
            Cell(each.error, tone="warning") if each.error else Cell("being stored", tone="ok"),
            f"{each.pending:,}",
        ]
        for each in detail.dead_letters
    ]
    tables = [
        Table(
            "Origins", [Column("Stream"), Column("API"), Column("State"), Column("Lag", is_number=True)], sources, ""
        ),
        Table(
            "Waiting dead letters",
            [Column("For stream"), Column("State"), Column("Letters", is_number=True)],
            letters,
            "",
        ),
    ]
    return [table for table in tables if table.rows]
