"""Words the ten results that open the performance page, from that page's own tables. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from bench.report.page import read_rows

_SUMMARY = re.compile(r"^<!-- summary -->\n(?s:.*?)^<!-- end -->$", re.MULTILINE)
_NUMBER = re.compile(r"\d[\d,.]*")


class Headline(NamedTuple):
    """One result. `text` names the columns of the case's row in braces, and `ratios` those that decide the verdict."""

    case: str
    section: str
    text: str
    ratios: tuple[str, ...] = ("Ratio",)
    verdicts: tuple[str, str] = ("Faster", "Slower")
    """For ratios above 1, and for ratios below it."""

    def format(self, row: Mapping[str, str]) -> str:
        """Return the result in words. Raise LookupError if a server has no figure."""
        cells = {heading: cell.partition(" (")[0] for heading, cell in row.items()}  # without the ratio of CPU times
        numbers = [match[0] for heading in self.ratios if (match := _NUMBER.match(cells[heading]))]
        if len(numbers) < len(self.ratios):
            raise LookupError(f"the summary needs a result of both servers for {self.case}")
        ratios = [float(number.replace(",", "")) for number in numbers]
        if min(ratios) > 1 or max(ratios) < 1:
            verdict = self.verdicts[max(ratios) < 1]
        else:
            verdict = "Equal" if set(ratios) == {1} else "Mixed"
        link = f"[{self.section}](#{self.section.lower().replace(' ', '-')})"
        return f"**{verdict}:** {self.text.format_map(cells)} ({link}, `{self.case}`)"


_MEMORY = "More memory", "Less memory"
HEADLINES = (
    Headline(
        "pubsub-1x1-128",
        "Core NATS",
        "From one publisher to one subscriber, natsfleet passes messages of 128 B at {Ratio} times nats-server's rate:"
        " {natsfleet} against {nats-server}.",
    ),
    Headline(
        "request-1x1-16",
        "Core NATS",
        "A client that sends one request at a time gets its replies at {Ratio} times nats-server's rate.",
    ),
    Headline(
        "js-pull-128",
        "JetStream",
        "A pull consumer receives and acknowledges messages of 128 B at {Ratio} times nats-server's rate.",
    ),
    Headline(
        "js-r3-sync-S-always",
        "JetStream",
        "When both servers fsync before every ack, a publisher that waits for each ack stores messages of 128 B on"
        " three replicas at {128 B} times nats-server's rate.",
        ("128 B",),
    ),
    Headline(
        "cli-R-pub-sync-128",
        "Application workloads",
        "With default settings, only natsfleet fsyncs before the ack. A publisher that waits for each ack then reaches"
        " {R1} times nats-server's rate with one replica, and {R3} times with three.",
        ("R1", "R3"),
    ),
    Headline(
        "js-r3-async-S-default",
        "JetStream",
        "With default settings and 1,000 publishes in flight, three replicas store messages of 128 B at {128 B} times"
        " nats-server's rate, and messages of 1 KiB at {1 KiB} times.",
        ("128 B", "1 KiB"),
    ),
    Headline(
        "cli-R-pub-async-65536",
        "Application workloads",
        "With default settings, a stream stores pipelined messages of 64 KiB at {R1} times nats-server's rate with one"
        " replica, and {R3} times with three.",
        ("R1", "R3"),
    ),
    Headline(
        "cli-R-kv-get",
        "Application workloads",
        "A single client reads keys from a bucket at {R1} times nats-server's rate with one replica, and {R3} times"
        " with three.",
        ("R1", "R3"),
    ),
    Headline(
        "idle-5000",
        "Core NATS",
        "An idle connection takes {natsfleet}, against {nats-server} in nats-server.",
        verdicts=_MEMORY,
    ),
    Headline(
        "memory-r1-node",
        "Sizing",
        "An idle JetStream node takes {natsfleet}, against {nats-server} for nats-server.",
        verdicts=_MEMORY,
    ),
)


def fill(page: str, commit: str) -> str:
    """Replace the page's summary. `commit` is the hash that was measured, followed by `+` if the tree was dirty."""
    rows = read_rows(page)
    changes = ", with uncommitted changes" if commit.endswith("+") else ""
    lines = [
        "<!-- summary -->",
        *(f"{number}. {each.format(rows[each.case])}" for number, each in enumerate(HEADLINES, start=1)),
        "",
        f"These results were measured at commit `{commit.removesuffix('+')[:8]}`{changes}.",
        "<!-- end -->",
    ]
    return _SUMMARY.sub(lambda _: "\n".join(lines), page)
