"""Runs the table-driven cases in `spec/config`."""

from __future__ import annotations

import pytest

from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.load import load_options, reload_options
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.reload.diff import ReloadAccepted, ReloadRejected, diff_options
from natsfleet.shared.config.validation import validate_options
from tests.kit.config_files import check_syntax, make_file_reader
from tests.kit.config_tables import FILE, TABLES, ReloadRow, Row, reload_rows, rows, tls_files

ALWAYS_LOGGED = ("Reloaded: authorization users", "Reloaded: accounts")


def _outcome(row: Row) -> str:
    report = check_syntax(row.text, files=tls_files())
    return "valid" if report.startswith("valid ") else report


@pytest.mark.parametrize("table", TABLES)
def test_config_table(table: str) -> None:
    mismatches = [f"{row.source_line}\n    got {out!r}" for row in rows(table) if (out := _outcome(row)) != row.outcome]
    assert not mismatches, "\n".join(mismatches)


def _next_options(row: ReloadRow, *, first: bool) -> Options:
    text = f'listen: "127.0.0.1:-1"\n{row.old if first else row.new}'
    read_file = make_file_reader({FILE: text, **tls_files()})
    load = load_options if first else reload_options
    options = load(flags=FlagOverrides(config_file=FILE), environ={}, read_file=read_file).options
    validate_options(options)
    return options


def _reload(row: ReloadRow) -> tuple[tuple[str, ...], str]:
    old = _next_options(row, first=True)
    try:
        new = _next_options(row, first=False)
    except ConfigError as error:
        return (), str(error).rstrip("\n")
    match diff_options(old=old, new=new):
        case ReloadRejected(reason=reason):
            return (), reason
        case ReloadAccepted(lines=lines):
            assert lines[-1] == f"Reloaded server configuration ({new.config_digest})"
            return tuple(line for line in lines[:-1] if line not in ALWAYS_LOGGED), ""


def test_reload_table() -> None:
    mismatches = [
        f"{row.source_line}\n    got {out}"
        for row in reload_rows()
        if (out := _reload(row)) != (row.lines, row.rejection)
    ]
    assert not mismatches, "\n".join(mismatches)
