"""What a page consists of. `assets/pages.js` renders these types, and shows every string as text."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal, TypeAlias
from urllib.parse import urlencode

from msgspec import Struct

from services.monitor.problems.kinds import Problem

PAGE_ROWS: Final = 50

Tone: TypeAlias = Literal["", "ok", "warning", "critical"]


def link(page: str, **parameters: str | int) -> str:
    """Return a page's relative URL. Names are in the query, where any text is safe."""
    return "?" + urlencode({"page": page, **{name: value for name, value in parameters.items() if value}})


class Cell(Struct, frozen=True, omit_defaults=True):
    """A text, which may be a link. If it `is_time`, it is in RFC 3339 and the browser shows its age."""

    text: str
    href: str = ""
    tone: Tone = ""
    is_time: bool = False


Value: TypeAlias = Cell | str


class Section(Struct, frozen=True, tag=True, omit_defaults=True):
    title: str


class Facts(Section, frozen=True):
    """Labelled values. Empty ones are not shown."""

    items: dict[str, Value]
    is_large: bool = False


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


class LinkedProblem(Struct, frozen=True):
    problem: Problem
    href: str


class Problems(Section, frozen=True):
    items: list[LinkedProblem]
    note: str = ""


class Chart(Section, frozen=True):
    """`svg` holds only numbers. `legend` describes each line."""

    svg: str
    legend: list[str]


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


class Field(Struct, frozen=True, omit_defaults=True):
    name: str
    label: str
    value: str = ""
    is_long: bool = False


class Action(Struct, frozen=True, omit_defaults=True):
    """A button. It opens a dialog with the `question` and the `fields`, and sends their values with the `request`."""

    label: str
    question: str
    request: dict[str, str | int]
    fields: Sequence[Field] = ()


class Tools(Section, frozen=True):
    """What needs a login to the `account`, or to the system account if that is empty."""

    account: str
    actions: list[Action]
    stream: str = ""
    browser: Literal["", "messages", "keys"] = ""


class DeliveryForm(Section, frozen=True):
    """Asks `/why/delivery`."""

    account: str


class Page(Struct, frozen=True):
    """`trail` leads from a list to this page."""

    title: str
    sections: Sequence[Section]
    trail: Sequence[Cell] = ()
