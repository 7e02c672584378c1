"""Check the tables in `spec/config` and the configuration digests against `nats-server -t`.

Each row must match or be marked as an intentional difference, and marked rows must still differ. If a new nats-server
release behaves differently, a test fails and prints the row.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir
from pathlib import Path

import pytest

from natsfleet.cli.flags import (
    CheckConfig,
    PrintAndExit,
    Run,
    SendSignal,
    build_error_exit,
    parse_command_line,
)
from natsfleet.cli.server import Invocation, check_config
from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.load import load_options
from tests.kit.config_files import check_syntax
from tests.kit.config_tables import FILE, TABLES, Row, rows, tls_files
from tests.kit.servers import find_nats_server

CONCURRENCY = 2
DEADLINE_S = 60
_POSITION = re.compile(r"^[\w./]+:\d+:\d+: ")
# nats-server appends this after recovering from a panic.
_NOISE = "runtime error: invalid memory address or nil pointer dereference"


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the TLS files that the rows refer to."""
    folder = tmp_path_factory.mktemp("config")
    for name, content in tls_files().items():
        (folder / name).write_bytes(content)
    return folder


def _run(arguments: list[str], *, folder: Path, environ: Mapping[str, str] | None = None) -> tuple[str, str, int]:
    command = [find_nats_server(), *arguments]
    result = subprocess.run(
        command, cwd=folder, env=environ, capture_output=True, timeout=DEADLINE_S, encoding="utf-8", check=False
    )
    return result.stdout, result.stderr, result.returncode


def _check_with_nats_server(text: str, *, folder: Path, number: int, environ: Mapping[str, str] | None = None) -> str:
    """Run `nats-server -t` on the text and return `valid DIGEST` or the error report."""
    file = f"row{number}.conf"
    (folder / file).write_bytes(text.encode("utf-8", "surrogateescape"))
    _, stderr, code = _run(["-t", "-c", file], folder=folder, environ=environ)
    report = stderr.removeprefix("nats-server: ").rstrip("\n").replace(file, FILE)
    return f"valid {report.rpartition('(')[2].rstrip(')')}" if code == 0 else report


def _lines(report: str, *, with_position: bool) -> list[str]:
    lines = [line for line in report.split("\n") if _NOISE not in line]
    return sorted(lines if with_position else [_POSITION.sub("", line) for line in lines])


def _matches(row: Row, real: str) -> bool:
    """Compare error lines, and positions if nats-server gives them.

    It may report fewer, as it stops at a block's first type error.
    """
    if row.valid or real.startswith("valid"):
        return row.valid == real.startswith("valid")
    with_position = row.same_position and all(_POSITION.match(line) for line in real.split("\n")) == bool(
        _POSITION.match(row.outcome)
    )
    ours, theirs = _lines(row.outcome, with_position=with_position), _lines(real, with_position=with_position)
    return ours == theirs or (len(ours) > len(theirs) and set(theirs) <= set(ours))


@pytest.mark.parametrize("table", TABLES)
@pytest.mark.real
def test_table_matches_nats_server(table: str, folder: Path) -> None:
    listed = rows(table)
    with ThreadPoolExecutor(CONCURRENCY) as pool:
        numbered = list(enumerate(listed))
        verdicts = list(
            pool.map(lambda pair: _check_with_nats_server(pair[1].text, folder=folder, number=pair[0]), numbered)
        )
    mismatches = [
        f"{row.source_line}\n    nats-server: {real!r}"
        for row, real in zip(listed, verdicts, strict=True)
        if _matches(row, real) is not row.same_message
    ]
    assert not mismatches, "\n".join(mismatches)


@pytest.mark.parametrize("table", TABLES)
def test_digests_match_nats_server(table: str, folder: Path) -> None:
    accepted = [row for row in rows(table) if row.valid and row.same_message]
    with ThreadPoolExecutor(CONCURRENCY) as pool:
        numbered = list(enumerate(accepted))
        real = list(
            pool.map(lambda pair: _check_with_nats_server(pair[1].text, folder=folder, number=pair[0]), numbered)
        )
    assert [check_syntax(row.text, files=tls_files()) for row in accepted] == real


@pytest.mark.parametrize(
    "text",
    [
        'server_name: "a<b>&c"',
        'server_name: "\\x01\\x08\\x0c\\x7f\\n\\t\\r\u2028é\\xff"',
        'server_name: "\\xc3\\xa9\udcff"',
        'server_metadata {"😀": "\ufffd", "b\\tc": "", a: "x", A: "y", "Zé": "z"}',
        "server_tags: []\nserver_metadata {}",
        # A key that is used as a variable is not an unknown field, and the last `port` wins.
        "x: 1.0\ny: -2.50\nz: 0.0000001\nu: 123456789012345678901234.5\nv: 100000000000000000000.5\nw: 0.000001\n"
        "port: $x\nport: $y\nport: $z\nport: $u\nport: $v\nport: $w\nport: 4222",
        "d: 2020-01-01T10:10:10Z\nl: [1, 2 , {c: 1k, b: [true, off]}, -5GiB]\nport: $d\nport: $l\nport: 4222",
        "x: 2097152.0\ny: -0.0\nz: 9007199254740993.0\nport: $x\nport: $y\nport: $z\nport: 4222",
        # Repeated blocks, and JSON that natsfleet reads differently.
        "authorization {token: a}\nauthorization {user: b}\nleafnodes {port: 1}\nleaf {no_advertise: true}",
        '{"port": 1, "server_name": null, "server_metadata": {"Z\\u00fcrich": "a"}}',
        '{"authorization": {"user": null, "timeout": 2.0}, "server_tags": [null]}',
    ],
)
def test_digest_matches_for_all_value_types(text: str, folder: Path) -> None:
    real = _check_with_nats_server(text, folder=folder, number=0)
    assert real.startswith("valid")
    assert check_syntax(text, files={}) == real


@pytest.mark.parametrize(
    ("text", "environ"),
    [
        ("port: $E", {"E": "4222"}),
        ("port: $E", {"E": "$F", "F": "5k"}),
        ("debug: $E", {"E": "true"}),
        ("host: $E", {"E": "'a b'"}),
        ("host: $E", {"E": "a b"}),
        ("port: $E", {"E": ""}),
        ("host: $E", {"E": "a;b=5"}),
        ("authorization: $E", {"E": "{user: a, password: b}"}),
        ("port: $E", {"E": "$E"}),
        ("port: $E", {"E": "$F", "F": "$E"}),
        ("port: $E", {}),
    ],
)
def test_environment_variables_match_nats_server(text: str, environ: dict[str, str], folder: Path) -> None:
    assert check_syntax(text, files={}, environ=environ) == _check_with_nats_server(
        text, folder=folder, number=0, environ=environ
    )


@pytest.mark.parametrize(
    ("text", "files"),
    [
        ("include 'x.conf'\nport: $p", {"x.conf": "p: 5"}),
        ("p: 5\ninclude 'x.conf'", {"x.conf": "port: $p"}),
        ("include x.conf", {"x.conf": "port: 1\nfoo: 2"}),
        ("include x.conf", {"x.conf": "port: 1 x"}),
        ("include x.conf", {"x.conf": "port"}),
        ("include x.conf", {"x.conf": "port: 99999999999999999999"}),
        ("include d/x.conf", {"d/x.conf": "include y.conf", "d/y.conf": "bad: 1"}),
        ("include /d/x.conf", {"d/x.conf": "port: 1"}),
        ("include ./d/../d/x.conf", {"d/x.conf": "port: a"}),
        ("include x.conf\nport: 2", {"x.conf": "port: 1"}),
        ("port: 2\ninclude x.conf", {"x.conf": "port: 1"}),
        ("include 'x.conf', port: 5", {"x.conf": "port: 1"}),
        ("include x.conf # comment", {"x.conf": "port: 1"}),
        ("{include x.conf}", {"x.conf": "port: 1"}),
        ("authorization {include x.conf}", {"x.conf": "user: a, password: b"}),
        ("accounts: {A: {users: [{user: a, include x.conf }]}}", {"x.conf": "password: b"}),
        ("include x.conf", {"x.conf": ""}),
        ("include x.conf", {"x.conf": "include nope.conf"}),
        ("include 'x.conf'port: 5", {"x.conf": "port: 1"}),
    ],
)
def test_includes_match_nats_server(text: str, files: dict[str, str], tmp_path: Path) -> None:
    for name, content in files.items():
        path = tmp_path / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(content, encoding="utf-8")
    encoded = {name: content.encode() for name, content in files.items()}
    assert check_syntax(text, files=encoded) == _check_with_nats_server(text, folder=tmp_path, number=0)


COMMAND_LINES = [
    "-zzz",
    "--zzz=5",
    "-p abc",
    "-p=abc",
    "-p",
    "--port",
    "-D=maybe",
    "-D true",
    "foo",
    "version",
    "help",
    "VERSION",
    "-v",
    "--version",
    "-version=false -t",
    "-h",
    "--help",
    "-t",
    "-t -c",
    "-t -c nope.conf",
    "-t -c good.conf",
    "-t -c bad.conf",
    "-c nope.conf",
    "---p 5",
    "-=5",
    "--=5",
    "-",
    "-- foo",
    "-p 99999999999999999999",
    "-p 0x10000000000000000",
    "-p 1_0 -t",
    "-p 0b11 -t",
    "-p 010 -t",
    "-p 08 -t",
    "--log_size_limit abc",
    "--log_size_limit 99999999999999999999",
    "--tls",
    "--tls --tlscert x",
    "--tlscert x --tlskey y",
    "--tlscert x",
    "--tlsverify",
    "--tls=false --tlscert x -t",
    "--tlscacert x",
    "-sl",
    "-t -c good.conf -p 5",
    "-c good.conf foo",
    "-t foo",
    "foo -t",
    "-v foo",
    "foo -v",
    "-t -c good.conf -zzz",
    "--no_advertise maybe",
    "--connect_retries x",
    "-DV=maybe -t",
    "-h=false -t",
    "-c good.conf -c bad.conf -t",
    "-h -zzz",
    "-p 5 version",
    "version foo",
    "help version",
    "-a",
    "-D -V -p",
]


def _run_natsfleet(arguments: list[str], folder: Path) -> tuple[str, str, int]:
    def read_file(path: str) -> bytes:
        return (folder / path).read_bytes()

    match parse_command_line(arguments):
        case PrintAndExit() as result:
            pass
        case CheckConfig(flags=flags):
            with chdir(folder):
                result = check_config(flags, Invocation(program="nats-server", argv=arguments, environ={}))
        case Run(flags=flags):
            try:
                load_options(flags=flags, environ={}, read_file=read_file)
            except ConfigError as error:
                result = build_error_exit(str(error))
            else:
                pytest.fail(f"{arguments} would run")
        case SendSignal():
            pytest.fail(f"{arguments} would send a signal")
    return result.stdout, result.stderr, result.code


@pytest.mark.parametrize("line", COMMAND_LINES)
def test_command_line_result_matches_nats_server(line: str, folder: Path) -> None:
    (folder / "good.conf").write_text("port: -1\nhost: 127.0.0.1\n", encoding="utf-8")
    (folder / "bad.conf").write_text("port: -1\nfoo: 1\n", encoding="utf-8")
    ours = _run_natsfleet(line.split(), folder)
    real = _run(line.split(), folder=folder)
    assert ours[1:] == real[1:]
    # The usage text differs, so only check that both or neither print it.
    assert ("Usage: nats-server" in ours[0]) == ("Usage: nats-server" in real[0])
    if "Usage" not in real[0]:
        assert ours[0] == real[0]
