"""Configuration files, the command line, and the values in them."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final

from cryptography.hazmat.primitives.serialization import Encoding
from msgspec.structs import replace

from natsfleet.cli.check import check_startup
from natsfleet.cli.flags import CheckConfig, Run, parse_command_line
from natsfleet.router.config.advertise import split_host_port
from natsfleet.router.config.compiler import enabled_cluster
from natsfleet.router.connections.connect_handler import UNAUTHENTICATED
from natsfleet.router.leafnodes.policy import compile_leaf_policy
from natsfleet.shared.cluster.routes.engine_transport import ping_interval_ns, route_timeouts
from natsfleet.shared.config.errors import ConfigError, ParseError
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.load import load_options
from natsfleet.shared.config.options.accounts import MappingDestination, SubjectMapping
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.reload.diff import diff_options
from natsfleet.shared.config.units import DurationError, parse_duration_ns, parse_integer
from natsfleet.shared.config.urls import parse_leaf_url, parse_route_url
from natsfleet.shared.engine.native import Imports
from natsfleet.shared.engine.rule_specs import StreamImportSpec
from natsfleet.shared.engine.rules import compile_mappings, compile_permissions
from natsfleet.shared.process.control import Reload, encode_record
from natsfleet.shared.subjects.transform import find_import_error, find_transform_error
from natsfleet.shared.telemetry.syslog import SyslogUrlError, parse_target
from natsfleet.shared.wire.times import format_go_duration
from natsfleet.supervisor.node.roles import ROLES
from tests.fuzz.engine import install, start_engine
from tests.fuzz.keys import EC_KEY, ED25519_KEY, certify, key_bytes
from tests.fuzz.mutations import NUMBER_LOOKALIKES, NUMBERS, STRINGS, mutate_bytes, odd_json_value
from tests.fuzz.runner import Parser, as_text
from tests.kit.config_files import FILE, make_file_reader
from tests.kit.config_tables import SPEC_DIR, TABLES, rows

ENVIRONMENT: Final = {"PORT": "4222", "TEXT": "a b", "BLOCK": "{a: 1}", "LOOP": "$LOOP"}
QUANTITIES: Final = (
    *(
        b"1k",
        b"8GiB",
        b"9e",
        b"-1K",
        b"-1",
        b"99999999999",
        b"9999999999.5",
        b"9" * 305 + b".0",
        b"-0.5",
        b"0.0000000001",
    ),
    *(b'"1h"', b'"-1s"', b'"2562047h"', b'"1ns"', b'"0s"', b'"100%"', b"$PORT"),
)
VALUES: Final = (
    b"on",
    b"off",
    b"2026-01-02T03:04:05Z",
    b"$TEXT",
    b"$BLOCK",
    b"$LOOP",
    b"(\nblock\n)\n",
    b'"\\xff"',
    b'"a\\x00b"',
)
_VALUE: Final = re.compile(rb'(?<=[:=\[] )(?:"[^"\n]*"|[^\s,{}\[\]]+)|(?<=\[)(?:"[^"\n]*"|[^\s,{}\[\]]+)|\{[^{}]*\}')
JSON_FILES: Final = (
    rb'{"server_name": "\u00e9", "max_payload": 2097152.0, "debug": null, "server_tags": ["a"], "fleet": {"routers": 1}}',
    rb'{"accounts": {"A": {"users": [{"user": "a", "permissions": {"publish": ["a.\u003e"]}}], "mappings": {"a": "b"}}}}',
)
SERVICE_CHAIN: Final = b"""accounts {
    A {exports: [{service: ">"}], imports: [{service: {account: B, subject: "a.*"}, to: "$x.$1"}]}
    B {exports: [{service: ">"}], imports: [{service: {account: A, subject: "*.b.c"}, to: "a.$1"}]}
    C {exports: [{service: ">"}], imports: [{service: {account: A, subject: "*.*"}}]}
    D {exports: [{service: ">"}], imports: [{service: {account: E, subject: "*.*"}, to: "$x.$1.$2"}]}
    E {exports: [{service: ">"}], imports: [{service: {account: D, subject: "*.b.c"}, to: "d.$1"}]}
}"""
FLAG_LINES: Final = (
    "-p 4333 -a 127.0.0.1 -n one -m=0x2000 -DV --client_advertise host:1 --log_size_limit 1_000 --max_traced_msg_len 9",
    "-js -sd data --user u --pass p -T=false -r udp://localhost:514 --profile 6060",
    "--cluster nats://u:p@127.0.0.1:6222 --routes nats://h:1,nats://[::1]:2 --cluster_name C --connect_retries 3",
    "--cluster nats://127.0.0.1:-1 --cluster_advertise h:2 --no_advertise --auth token",
    "--tls --tlscert ec.crt --tlskey ec.key --tlscacert ed.crt --tlsverify -ms 8443",
    f"-t -c {FILE} -- version",
)
URLS: Final = (b"nats://u:p%40@host:4222", b"tls://[::1]:1", b"wss://t@example.com:443/a/b/", b"127.0.0.1:7422")


def mutate_config(data: bytes, random: Random, others: Sequence[bytes]) -> bytes:
    """Join configurations, then replace a value with one of any type, or change bytes."""
    if random.random() < 0.3:
        data += b"\n" + random.choice(others)
    values = list(_VALUE.finditer(data))
    if not values or random.random() < 0.2:
        return mutate_bytes(data, random, others)
    old = random.choice(values)
    if random.random() < 0.3:
        new = odd_json_value(random, around=old[0])
    elif old[0][-1:].isdigit():
        new = random.choice((*NUMBERS, *QUANTITIES))
    elif re.fullmatch(rb'"-?[0-9.]+[a-z]+"', old[0]):
        new = random.choice(QUANTITIES)
    else:
        text = random.choice(STRINGS).encode(errors="surrogatepass")
        new = random.choice((b'"%b"' % mutate_bytes(old[0].strip(b'"'), random), b'"%b"' % text, random.choice(VALUES)))
    return data[: old.start()] + new + b" " + data[old.end() :]


def write_tls_files() -> dict[str, bytes]:
    """Write the files that the tables name. Loading refuses other names, so the later steps open only these."""
    files = {}
    for name, key in (("ec", EC_KEY), ("ed", ED25519_KEY)):
        files[f"{name}.crt"] = certify(f"CN={name}", key).public_bytes(Encoding.PEM)
        files[f"{name}.key"] = key_bytes(key, Encoding.PEM)
    for name, content in files.items():
        Path(name).write_bytes(content)
    return files


def check(flags: FlagOverrides, files: dict[str, bytes]) -> Options:
    """Do what `natsfleet -t` does."""
    options = load_options(flags=flags, environ=ENVIRONMENT, read_file=make_file_reader(files)).options
    check_startup(options, roles=ROLES)
    return options


def start(options: Options) -> None:
    """Do what starting with the options, or reloading to them, does."""
    encode_record(Reload(options=options, loaded_at_ns=0))
    diff_options(old=Options(), new=options)
    diff_options(old=options, new=options)
    config, engine = install(options), start_engine(options)
    if (cluster := enabled_cluster(options)) is not None:
        route = replace(
            UNAUTHENTICATED,
            cid=engine.next_cid(),
            permissions=cluster.permissions and compile_permissions(cluster.permissions),
            ping_interval_ns=ping_interval_ns(options, cluster),
            timeouts=route_timeouts(cluster),
        )
        engine.open(route)
    if options.leafnodes is not None and options.leafnodes.port:
        policy = compile_leaf_policy(options, options.leafnodes, config.directory)
        policy.is_too_old("2.15.1")
        cid, timeout_ns = engine.next_cid(), policy.auth_timeout_ns
        engine.open(replace(UNAUTHENTICATED, cid=cid, auth_timeout_ns=timeout_ns, timeouts=policy.timeouts))


def compile_mapping(line: bytes) -> SubjectMapping | None:
    source, _, destination = line.decode(errors="replace").partition(" | ")
    if find_transform_error(source=source, destination=destination) is not None:
        return None
    return SubjectMapping(source=source, destinations=(MappingDestination(subject=destination),))


def check_import(line: bytes) -> list[bytes] | None:
    subject, _, to = line.decode(errors="replace").partition(" | ")
    return None if find_import_error(subject=subject, to=to) else [subject.encode(), to.encode()]


def check_duration(duration_ns: int) -> None:
    assert parse_duration_ns(format_go_duration(duration_ns)) == duration_ns


def build_parsers(stack: ExitStack) -> Iterator[Parser[Any]]:
    files = write_tls_files() | {"included.conf": b"port: 1\ninclude included.conf"}
    cases = [row for table in TABLES for row in rows(table) if len(row.text) < 2000]
    valid = [row.text.encode(errors="surrogateescape") for row in cases if row.valid]
    examples = [path.read_bytes() for path in sorted((SPEC_DIR.parents[1] / "deploy").rglob("*.conf"))]

    def check_file(data: bytes) -> Options:
        return check(FlagOverrides(config_file=FILE), files | {FILE: data})

    def check_flags(line: bytes) -> Options | None:
        command = parse_command_line(as_text(line).replace("\0", "").split(" "))
        return check(command.flags, files | {FILE: b"port: 1"}) if isinstance(command, Run | CheckConfig) else None

    config = partial(Parser, parse=check_file, errors=(ConfigError,), use=start)
    yield config(
        name="config",
        seeds=[*valid, *examples, *(*JSON_FILES, SERVICE_CHAIN) * 10],
        mutate=mutate_config,
        gate_cases=1500,
        weight=20,
    )
    yield config(
        name="config_errors",
        seeds=[b"port: 1\ninclude included.conf", "port: 1".encode("utf-16"), b"\xef\xbb\xbfport: 1"]
        + [row.text.encode(errors="surrogateescape") for row in cases if not row.valid],
        mutate=mutate_config,
        weight=6,
    )
    yield config(name="command_line", seeds=[line.encode() for line in FLAG_LINES], parse=check_flags, weight=2)
    yield from _value_parsers()


def _value_parsers() -> Iterator[Parser[Any]]:
    def parse_size(data: bytes) -> int | None:
        text = as_text(data)
        # The lexer passes on only text of this form.
        return parse_integer(text) if re.fullmatch(r"-?\d+([kKmMgGtTpPeE][iIbB]*)?", text) else None

    yield Parser(
        name="integer", seeds=[b"-12", b"64k", b"64MiB", *NUMBER_LOOKALIKES[:3]], parse=parse_size, errors=(ParseError,)
    )
    yield Parser(
        name="duration",
        seeds=[b"1h30m", b"1.5s", b"-10ms", "3µs".encode(), b"2562047h47m16.854775807s"],
        parse=lambda data: parse_duration_ns(as_text(data)),
        errors=(DurationError,),
        use=check_duration,
    )
    for name, parse in (("route_url", parse_route_url), ("leafnode_url", parse_leaf_url)):
        yield Parser(
            name=name,
            seeds=URLS,
            parse=lambda data, parse=parse: parse(data.decode(errors="replace")),
            errors=(ValueError,),
            use=lambda url: url.address.encode(),
        )
    yield Parser(
        name="syslog_url",
        seeds=[b"udp://localhost:514", b"tcp://[::1]", b"unix:///log.sock"],
        parse=lambda data: parse_target(as_text(data)),
        errors=(SyslogUrlError,),
    )
    yield Parser(
        name="advertise",
        seeds=[b"host:4222", b"[::1]:-1", b"host"],
        parse=lambda data: split_host_port(as_text(data), default_port=1),
        errors=(ValueError,),
    )
    lines = (SPEC_DIR.parent / "subjects" / "mappings.txt").read_bytes().splitlines()
    transforms = [b" | ".join(line.split(b" | ")[:2]) for line in lines if b" | " in line and line[:1] != b"#"]
    transform = partial(Parser, seeds=transforms, mutate=mutate_bytes, weight=2)
    yield transform(name="mapping", parse=compile_mapping, use=lambda mapping: compile_mappings([mapping], cluster=""))
    yield transform(
        name="import_transform",
        parse=check_import,
        use=lambda subjects: Imports(
            name=b'"A"', server=b'"S"', streams=[StreamImportSpec(1, *subjects, False)], services=[]
        ),
    )
