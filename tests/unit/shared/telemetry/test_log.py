"""Log line formatting, escaping and rate limiting."""

from hypothesis import given
from hypothesis import strategies as st

from natsfleet.shared.telemetry.log import (
    LINE_CHARS_MAX,
    TRACEBACK_INTERVAL_NS,
    Level,
    LineStyle,
    Logger,
    format_line,
    format_timestamp,
)

STAMP = "2026/11/24 09:02:45.000042"


def line(text: str, *, level: Level = "INF", style: LineStyle = LineStyle(pid=7)) -> bytes:  # noqa: B008
    return format_line(level=level, text=text, stamp=STAMP, style=style)


def test_line_format() -> None:
    assert format_timestamp((2026, 11, 24, 9, 2, 45, 0, 0, 0), microsecond=42) == STAMP
    assert line("Server is ready") == b"[7] 2026/11/24 09:02:45.000042 [INF] Server is ready\n"


def test_line_without_timestamp() -> None:
    assert line("x", style=LineStyle(pid=7, logtime=False)) == b"[7] [INF] x\n"


def test_only_level_is_colored() -> None:
    assert (
        line("x", level="WRN", style=LineStyle(pid=7, logtime=False, colours=True)) == b"[7] [\x1b[0;93mWRN\x1b[0m] x\n"
    )


def test_control_characters_are_escaped() -> None:
    assert line("a\n[7] [INF] forged\r\x1b[2J\t").endswith(b"a\\n[7] [INF] forged\\r\\x1b[2J\t\n")


@given(st.text())
def test_any_message_is_one_line(text: str) -> None:
    encoded = line(text)
    assert encoded.endswith(b"\n")
    assert len(encoded.decode().splitlines()) == 1


def test_long_message_is_truncated() -> None:
    assert len(line("x" * (LINE_CHARS_MAX * 2))) < LINE_CHARS_MAX + 100


def test_internal_errors_are_all_counted_and_logged_once_per_place_and_interval() -> None:
    emitted: list[str] = []
    counted: list[None] = []
    log = Logger(lambda level, text, about: emitted.append(text))
    log.on_internal_error = lambda: counted.append(None)
    for place, now_ns in (("a", 0), ("a", 1), ("b", 2), ("a", 3), ("a", TRACEBACK_INTERVAL_NS)):
        log.internal_error(place, lambda place=place: [place, "frame"], now_ns=now_ns)
    assert emitted == ["a", "frame", "b", "frame", "a (2 more were not logged)", "frame"]
    assert len(counted) == 5


def test_disabled_levels_are_not_emitted() -> None:
    emitted: list[tuple[str, str]] = []
    log = Logger(lambda level, text, about: emitted.append((level, text)), debug=True)
    log.debug("d")
    log.trace("t")
    log.warn("w")
    log.fatal("f")
    assert emitted == [("DBG", "d"), ("WRN", "w"), ("FTL", "f")]
