"""Draws the README's chart of wins and losses as SVG. This module does no I/O."""

from __future__ import annotations

import math
from collections.abc import Mapping
from html import escape
from typing import NamedTuple

from bench.report.figures import IDLE_CPU, MEMORY, RATE, Figure, Result


class Bar(NamedTuple):
    """One comparison in the chart."""

    label: str
    case: str
    figure: Figure = RATE

    def factor(self, results: Mapping[str, Result]) -> float:
        """Return how many times better natsfleet is. Raise LookupError if a server has no result."""
        if not (ratio := self.figure.ratio(results[self.case])):
            raise LookupError(f"the chart needs a result of both servers for {self.case}")
        return ratio if self.figure is RATE else 1 / ratio


BARS = (
    Bar("Publish to one subscriber, 128 B", "pubsub-1x1-128"),
    Bar("Publish to one subscriber, 1 KiB", "pubsub-1x1-1024"),
    Bar("Publish over a route, 128 B", "route-1x1-128"),
    Bar("Request and reply, one client", "request-1x1-16"),
    Bar("Pull consumer, 128 B", "js-pull-128"),
    Bar("Pipelined stream publish, 128 B, R3", "js-r3-async-128-default"),
    Bar("Pipelined stream publish, 64 KiB, R1", "cli-r1-pub-async-65536"),
    Bar("Synchronous stream publish, R1", "cli-r1-pub-sync-128"),
    Bar("Synchronous stream publish, R3", "cli-r3-pub-sync-128"),
    Bar("Synchronous stream publish, R3, both with fsync", "js-r3-sync-128-always"),
    Bar("Key-value put, 16 clients, R3", "cli-r3-kv-put"),
    Bar("Key-value get, R1", "cli-r1-kv-get"),
    Bar("Key-value get, R3", "cli-r3-kv-get"),
    Bar("Stream info, R3", "api-r3-stream-info"),
    Bar("Create a stream, R3", "api-r3-create-stream"),
    Bar("Create and delete a consumer, R1", "api-r1-create-delete-consumer"),
    Bar("MQTT QoS 1 messages, 100 clients", "mqtt-qos1-50x50-sync-128-default"),
    Bar("Open an MQTT session", "mqtt-sessions-10000"),
    Bar("Memory with 10,000 MQTT sessions", "mqtt-sessions-10000", MEMORY),
    Bar("Memory of an idle node with monitoring", "memory-r1-monitored", MEMORY),
    Bar("CPU time of an idle cluster", "memory-r3-monitored", IDLE_CPU),
)

_WIDTH = 860
_LABELS_END = 340
_PLOT_START, _PLOT_END = 410, 800
_TOP = 64
_ROW = 22
_FONT = 'font-family="sans-serif" font-size="13"'
_BETTER, _WORSE = "#0969da", "#bc4c00"


def draw(results: Mapping[str, Result]) -> str:
    """Return the bars from the best to the worst, on a logarithmic scale."""
    bars = sorted(((math.log(bar.factor(results)), bar.label) for bar in BARS), reverse=True)
    highest, lowest = max(bars[0][0], 1), min(bars[-1][0], -1)
    scale = (_PLOT_END - _PLOT_START) / (highest - lowest)
    axis, height = _PLOT_START - lowest * scale, _TOP + _ROW * len(bars) + 12
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{_WIDTH}" height="{height}" {_FONT}>',
        '<rect width="100%" height="100%" fill="#fff"/>',
        _text(_WIDTH / 2, 22, "middle", "natsfleet compared with nats-server, on a logarithmic scale"),
        _text(axis - 8, _TOP - 12, "end", "times worse", _WORSE),
        _text(axis + 8, _TOP - 12, "start", "times better", _BETTER),
    ]
    for number, (logarithm, label) in enumerate(bars):
        top, end, is_better = _TOP + number * _ROW, axis + logarithm * scale, logarithm >= 0
        box = f'x="{min(axis, end):.1f}" y="{top}" width="{abs(end - axis):.1f}" height="16"'
        factor = f"{math.exp(abs(logarithm)):.1f}"
        parts += [
            _text(_LABELS_END, top + 13, "end", label),
            f'<rect {box} fill="{_BETTER if is_better else _WORSE}"/>',
            _text(end + 6, top + 13, "start", factor) if is_better else _text(end - 6, top + 13, "end", factor),
        ]
    parts += [f'<path d="M{axis:.1f} {_TOP - 26}V{height - 10}" stroke="#1f2328"/>', "</svg>"]
    return "\n".join(parts) + "\n"


def _text(x: float, y: float, anchor: str, text: str, colour: str = "#1f2328") -> str:
    return f'<text x="{x:.1f}" y="{y}" text-anchor="{anchor}" fill="{colour}">{escape(text)}</text>'
