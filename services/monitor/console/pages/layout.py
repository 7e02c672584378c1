"""What a page consists of. `assets/pages.js` renders these types, and shows every string as text."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal, TypeAlias
from urllib.parse import urlencode

from msgspec import Struct

from natsfleet.shared.problems.kinds import Problem

PAGE_ROWS: Final = 50

Tone: TypeAlias = Literal["", "ok", "warning", "critical"]


def link(page: str, **parameters: str | int) -> str:
    """Return a page's relative URL. Names are in the query, where any text is safe."""
    return "?" + urlencode({"page": page, **{name: value for name, value in parameters.items() if value}})


class Cell(Struct, frozen=True, omit_defaults=True):
    """A text, which may be a link. If it `is_time`, it is in RFC 3339 and the browser shows its age.

    `share` is drawn as a bar, from 0 to 1.
    """

    text: str
    href: str = ""
    tone: Tone = ""
    is_time: bool = False
    share: float | None = None


Value: TypeAlias = Cell | str


class Section(Struct, frozen=True, tag=True, omit_defaults=True):
    title: str


class Facts(Section, frozen=True):
    """Labelled values. Empty ones are not shown."""

    items: dict[str, Value]
    is_large: bool = False


class Settings(Section, frozen=True):
    """Labelled values, and the `json` behind them, which a click reveals."""

    items: dict[str, Value]
    json: str


class Column(Struct, frozen=True, omit_defaults=True):
    """`sort` is the value of that parameter which orders the list by this column."""

    title: str
    sort: str = ""
    is_number: bool = False


class Paging(Struct, frozen=True):
    """Which rows of a list a table has. Only the first `reachable` can be shown."""

    offset: int
    total: int
    reachable: int
    size: int
    sort: str
    search_label: str


class Table(Section, frozen=True):
    columns: Sequence[Column]
    rows: Sequence[Sequence[Value]]
    empty: str
    paging: Paging | None = None
    more: Cell | None = None


class LinkedProblem(Struct, frozen=True, omit_defaults=True):
    """It also stands for `others_total` more problems of its kind, of which a click reveals the `others`."""

    problem: Problem
    href: str
    runbook: str
    others: Sequence[LinkedProblem] = ()
    others_total: int = 0


class Problems(Section, frozen=True):
    items: list[LinkedProblem]
    note: str = ""


class Chart(Section, frozen=True):
    """`svg` holds only numbers. `legend` describes each line.

    `values` has the text for each step of `step_s` seconds, from now back to the start of the axis.
    """

    svg: str
    legend: list[str]
    values: Sequence[str] = ()
    step_s: int = 0
    columns: int = 2
    """This many such charts share a row of a wide window."""


class Node(Struct, frozen=True):
    """A server, a remote cluster or a leafnode in the topology picture."""

    label: Cell
    kind: Literal["server", "gateway", "leafnode"]
    x: float
    y: float


class Topology(Section, frozen=True):
    """`edges` holds pairs of positions in `nodes`."""

    width: int
    height: int
    nodes: list[Node]
    edges: list[tuple[int, int]]


class Code(Section, frozen=True):
    text: str


class Text(Section, frozen=True):
    """Backticks enclose code."""

    paragraphs: Sequence[str]


class Lookup(Section, frozen=True):
    """A field that opens the page `href`, with its value as the `parameter`."""

    href: str
    parameter: str
    label: str
    value: str


class Field(Struct, frozen=True, omit_defaults=True):
    """A field whose name starts with `settings.` is sent only if the user has changed it. `hint` shows while it is empty.

    With a `syntax` of `login/meanings.py`, the form shows how the text is understood.
    """

    name: str
    label: str
    value: str = ""
    is_long: bool = False
    choices: Sequence[str] = ()
    hint: str = ""
    type: Literal["", "datetime-local", "file"] = ""
    syntax: str = ""


class Action(Struct, frozen=True, omit_defaults=True):
    """A button. It opens a dialog with the `question` and the `fields`, and sends their values with the `request`."""

    label: str
    question: str
    request: dict[str, str | int]
    fields: Sequence[Field] = ()
    is_destructive: bool = False
    """Its button stands apart from the others."""


class Tools(Section, frozen=True):
    """What needs a login to the `account`, or to the system account if that is empty. `stream` is a subject for `watch`."""

    account: str
    actions: list[Action]
    stream: str = ""
    browser: Literal["", "messages", "keys", "objects", "watch"] = ""
    account_name: str = ""
    is_for_any_account: bool = False
    is_read_only: bool = False
    allows_deletes: bool = False
    """Single messages can be deleted."""
    allows_ttl: bool = False
    """A key can have a time to live of its own."""
    count_request: dict[str, str] | None = None
    """Its answer is shown above the buttons."""


class DeliveryForm(Section, frozen=True):
    """Asks `/why/delivery`."""

    account: str


class Page(Struct, frozen=True):
    """`trail` leads from a list to this page. The browser adds `pinned` to its address, to keep the same object."""

    title: str
    sections: Sequence[Section]
    trail: Sequence[Cell] = ()
    pinned: dict[str, str] = {}
