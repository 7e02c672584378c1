"""What all pages are built from, and the parts that several of them share."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Final, TypeVar

from msgspec import Meta, Struct
from msgspec.structs import replace

from natsfleet.monitor.console.pages.layout import PAGE_ROWS, Cell, LinkedProblem, Paging, Problems, Section, link
from natsfleet.monitor.console.pages.unknown import format_total
from natsfleet.monitor.console.trends.recorder import Recorder
from natsfleet.monitor.problems.watcher import Result
from natsfleet.monitor.system.client import ServerQueryClient, ServerRef
from natsfleet.monitor.system.history import History
from natsfleet.monitor.system.reports import fetch_each
from natsfleet.shared.problems.formatting import format_count
from natsfleet.shared.problems.kinds import PER_KIND_MAX, Problem

T = TypeVar("T")

OFFSET_MAX: Final = 1_000_000
UNFOLDED_MAX: Final = 3
"""More problems of one kind than this become one entry."""
_ACCOUNT_KEY: Final = re.compile(r"\bA[A-Z2-7]{55}\b")


class Parameters(Struct, frozen=True, kw_only=True):
    """The query of a page's URL. `width` is that of the browser's content, in pixels."""

    page: str = "overview"
    server: str = ""
    account: str = ""
    stream: str = ""
    name: str = ""
    cid: Annotated[int, Meta(ge=0, le=1 << 62)] = 0
    connected: str = ""
    """When the connection `cid` began. A server that has restarted gives the same numbers to other clients."""
    start: Annotated[int, Meta(ge=0)] = 0
    """The sequence from which a stream's page lists its messages."""
    search: str = ""
    sort: str = ""
    offset: Annotated[int, Meta(ge=0, le=OFFSET_MAX)] = 0
    width: Annotated[int, Meta(ge=0)] = 1200


class NotFoundError(Exception):
    """The page's object does not exist. The text is for the operator."""


class UnknownError(Exception):
    """The state of the page's object cannot be found out now. The text is for the operator."""


class Context:
    """One request for a page. `silent` collects the servers whose data is missing from it."""

    def __init__(
        self,
        parameters: Parameters,
        result: Result,
        servers: ServerQueryClient,
        history: History,
        account_names: Mapping[str, str],
        *,
        trends: Recorder,
        is_tenant: bool = False,
    ) -> None:
        self.is_tenant = is_tenant
        """The user may see only the account in the parameters."""
        self.account_names = account_names
        self.parameters = parameters
        self.result = result
        self.seen = result.seen
        self.servers = servers
        self.history = history
        self.trends = trends
        self.silent: set[str] = set()

    def note_absent(self) -> None:
        """Say that the page lacks the servers that cannot be asked, or the one that the parameters name."""
        self.silent |= {name for name in self.seen.absent if self.parameters.server in ("", name)}

    def describe_silent(self) -> str:
        return f"{', '.join(sorted(self.silent))} did not answer"

    def describe_empty(self, text: str = "None were found.") -> str:
        """Return the text for a list without rows. `text` is true only if every server has answered."""
        if self.silent:
            return f"This is unknown: {self.describe_silent()}, and the others have none."
        return text

    def format_total(self, known: float, formatter: Callable[[float], str] = format_count) -> str:
        """Format a sum over the servers that have been asked."""
        return format_total(known, is_complete=not self.silent, formatter=formatter)

    async def ask(
        self,
        request_name: str,
        options: Mapping[str, object],
        kind: type[T],
        targets: Sequence[ServerRef] | None = None,
    ) -> dict[ServerRef, T]:
        """Query the `targets`, or else the running servers, or the one that the parameters name."""
        if targets is None:
            self.note_absent()
            targets = [each.ref for name, each in self.seen.servers.items() if self.parameters.server in ("", name)]
        responses = await fetch_each(self.servers, targets, request_name, options, kind)
        self.silent |= {target.name for target in targets if target not in responses}
        return responses

    def problems(self, is_relevant: Callable[[Problem], bool]) -> list[Section]:
        """Return a section with the problems of one object, if it has any."""
        found = list(filter(is_relevant, self.result.problems))
        return [Problems("Problems", self.link_problems(found))] if found else []

    def paging(self, total: int, search_label: str, *, sort: str, reachable: int = OFFSET_MAX) -> Paging:
        return Paging(self.parameters.offset, total, min(total, reachable), PAGE_ROWS, sort, search_label)

    def page_of(self, rows: Sequence[T]) -> Sequence[T]:
        """Return the requested page of a sorted list."""
        return rows[self.parameters.offset : self.parameters.offset + PAGE_ROWS]

    def matches(self, *texts: str) -> bool:
        """Return whether the search, if there is one, finds any of the texts."""
        return self.parameters.search.casefold() in " ".join(texts).casefold()

    def account_name(self, account: str) -> str:
        return self.account_names.get(account, account)

    def account_cell(self, account: str) -> Cell:
        return Cell(self.account_name(account), link("account", account=account))

    def link_problems(self, problems: Sequence[Problem]) -> list[LinkedProblem]:
        """Return an entry for each problem, or one for all problems of a frequent kind."""
        by_kind = dict[str, list[Problem]]()
        for problem in problems:
            by_kind.setdefault(problem.kind, []).append(problem)
        entries = list[LinkedProblem]()
        for alike in by_kind.values():
            linked = [self._build_entry(each) for each in alike[:PER_KIND_MAX]]
            if len(alike) > UNFOLDED_MAX:
                entries.append(replace(linked[0], others=linked[1:], others_total=len(alike) - 1))
            else:
                entries += linked
        return entries

    def _build_entry(self, problem: Problem) -> LinkedProblem:
        def with_names(text: str) -> str:
            return _ACCOUNT_KEY.sub(lambda key: self.account_name(key[0]), text)

        named = replace(problem, title=with_names(problem.title), cause=with_names(problem.cause))
        return LinkedProblem(named, _link_problem(problem), link("runbook", name=problem.kind))


def _link_problem(problem: Problem) -> str:
    if problem.consumer:
        return link("consumer", account=problem.account, stream=problem.stream, name=problem.consumer)
    if problem.stream:
        return link("stream", account=problem.account, stream=problem.stream)
    if problem.leafnode:
        return link("leafnode", account=problem.account, name=problem.leafnode)
    if problem.account and not problem.server:
        return link("account", account=problem.account)
    if problem.server:
        return link("server", server=problem.server)
    return link("streams" if problem.kind == "StreamUnderReplicated" else "servers")


def server_cell(name: str) -> Cell:
    return Cell(name, link("server", server=name))


def time_cell(time: str) -> Cell | str:
    return time and Cell(time, is_time=True)
