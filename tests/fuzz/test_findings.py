"""The inputs that have broken a parser, and their variants. Each gets a verdict within the CPU time of one case."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from tests.fuzz.keys import EC_KEY, certify, encode
from tests.fuzz.parsers import certificates, jwts, peers, system
from tests.fuzz.parsers.config import SERVICE_CHAIN
from tests.fuzz.runner import Parser, cpu_limit
from tests.fuzz.targets import TARGETS, open_target

RUN = 200_000
ZEROS = b"0" * 5000
LONG_SUBJECT = ".".join("a" * 256)
UNKNOWN_TLS_FEATURE = certify(
    "CN=a", EC_KEY, x509.UnrecognizedExtension(x509.TLSFeature.oid, bytes.fromhex("3003020101"))
).public_bytes(Encoding.DER)
IMPORT = b"accounts {B {exports: [{stream: a}]}, A {imports: [{stream: {account: B, subject: a}, to: %b}]}}"
USER = b"authorization {users: [{user: a, permissions: {subscribe: %b}}]}"


class Finding(NamedTuple):
    parser: str
    name: str
    data: bytes
    is_accepted: bool = False


def user_claims(**nats: object) -> bytes:
    return jwts.ACCOUNT.claims(jwts.USER, {"type": "user", **nats})


def scope_claims(subject: str) -> bytes:
    scope = {"kind": "user_scope", "key": jwts.SCOPED.public, "template": {"pub": {"allow": [subject]}}}
    return jwts.account_claims(jwts.ACCOUNT, signing_keys=[scope])


def hub_grants(permissions: object) -> bytes:
    granted = peers.HUB_INFO | {"connect_info": True, "import": permissions}
    return peers.line("INFO", peers.HUB_INFO) + peers.line("INFO", granted)


def mqtt_subscription(**fields: int) -> bytes:
    return encode({"format": 1, "id": 1, "entries": [system.MQTT_SUBSCRIPTION | fields]})


FINDINGS = (
    Finding("config", "negative ping_interval", b'ping_interval: "-5s"'),
    Finding("config", "negative ping_max", b"ping_max: -1"),
    Finding("config", "negative max_control_line", b"max_control_line: -1"),
    Finding("config", "negative write_deadline", b'write_deadline: "-1s"'),
    Finding("config", "negative max_pending", b"max_payload: -2, max_pending: -1"),
    Finding("config", "negative login timeout", b"authorization {token: a, timeout: -1}"),
    Finding("config", "negative timeout without logins", b"authorization {timeout: -1}", True),
    Finding("config", "negative TLS timeout", b"tls {cert_file: ec.crt, key_file: ec.key, timeout: -1}"),
    Finding(
        "config", "negative route timeout", b"cluster {port: 1, authorization {user: a, password: b, timeout: -1}}"
    ),
    Finding("config", "negative reconnect", b'leafnodes {reconnect: "-1s", remotes: [{url: "h:1"}]}'),
    Finding("config", "negative sync_interval", b'jetstream {sync_interval: "-1s"}'),
    Finding("config", "huge ping_max", b"ping_max: 4294967296, cluster {port: 1, ping_max: 4294967296}", True),
    Finding("config", "huge seconds", b"ping_interval: 99999999999, write_deadline: 99999999999", True),
    Finding("config", "huge timeout", b"authorization {token: a, timeout: %b.0 }" % (b"9" * 305), True),
    Finding("config", "long min_version", b'leafnodes {port: 1, min_version: "2.9.%b"}' % ZEROS),
    Finding(
        "config", "negative token position", (IMPORT % b"a").replace(b"a}]", b"a, account_token_position: -9}]", 1)
    ),
    Finding("config", "digit of another script", SERVICE_CHAIN.replace(b"$x", "$²".encode()), True),
    Finding("config", "long literal with digits", SERVICE_CHAIN.replace(b"$x", b"$x" + ZEROS), True),
    Finding("config", "invalid queue", USER % b'"a q..x"'),
    Finding("config", "long permission", USER % LONG_SUBJECT.encode()),
    Finding("config", "Latin-1 permission", USER % b'"caf\xe9"'),
    Finding("config", "Latin-1 route permission", b'cluster {port: 1, permissions {import: "caf\xe9"}}'),
    Finding("config", "Latin-1 import", IMPORT % b'"caf\xe9"'),
    Finding("config", "Latin-1 gateway name", b'gateway {name: "caf\xe9", port: 1}'),
    Finding("config", "Latin-1 trace", b'accounts {A {msg_trace: "caf\xe9"}}'),
    Finding("config", "Latin-1 path", b'log_file: "caf\xe9"', True),
    Finding("config", "Latin-1 socket path", b'fleet {role_link {address: "unix:caf\xe9"}}', True),
    Finding("integer", "leading zeros", ZEROS + b"1k", True),
    Finding("duration", "leading zeros", ZEROS + b"1s", True),
    Finding("mapping", "line break", b"a | {{partition(7)}}\n(7)}}"),
    Finding("mapping", "vertical tab", b"a | {{\vpartition(7)}}"),
    Finding("mapping", "two functions", b"a.* | {{split(-, )}{{right(1,6)}}"),
    Finding("mapping", "unclosed calls", b"a.* | " + b"{{left(" * RUN + b"}}"),
    Finding("import_transform", "leading zeros", b"a.> | b.$%b1.>" % ZEROS),
    Finding("user_jwt", "run of capitals", user_claims(tags=["A" * RUN + " "]), True),
    Finding("user_jwt", "long permission", user_claims(pub={"deny": [LONG_SUBJECT]})),
    Finding("account_jwt", "run of braces", scope_claims("{" * RUN), True),
    Finding("account_jwt", "unclosed calls", scope_claims("{{a(" * (RUN // 2) + "}}"), True),
    Finding("jwt_text", "run of dashes", b"-" * RUN),
    Finding("credentials_file", "long line", b"a" * RUN),
    Finding("certificate", "bit string as country", certificates.LEAF_DER.replace(b"\x13\x02US", b"\x03\x02US")),
    Finding("certificate", "unknown TLS feature", UNKNOWN_TLS_FEATURE),
    Finding("ocsp_certificate", "unknown TLS feature", UNKNOWN_TLS_FEATURE),
    Finding("leafnode_connect", "invalid subject", encode(peers.LEAF_CONNECT | {"deny_pub": ["a..b"]})),
    Finding("leafnode_connect", "long version", encode(peers.LEAF_CONNECT | {"version": f"2.{'9' * 5000}.0"}), True),
    Finding("leafnode_outbound", "invalid subject", hub_grants({"allow": [""]})),
    Finding("leafnode_outbound", "queue permission", hub_grants({"allow": ["a q"], "deny": ["b q"]}), True),
    Finding("request_headers", "run of spaces", b"NATS/1.0\r\nNats-Stream-Identity: a%bb\r\n\r\n" % (b" " * RUN), True),
    Finding(
        "stream_config", "30 February", b'{"name":"S","mirror":{"name":"A","opt_start_time":"2026-02-30T00:00:00Z"}}'
    ),
    Finding("consumer_config", "hour 24", b'{"config":{"pause_until":"2026-01-01T24:00:00Z"}}'),
    Finding("consumer_config", "lower case time", b'{"config":{"pause_until":"2028-02-29t00:00:00z"}}', True),
    Finding("import_batch", "deep nesting", b"\x81\xa9consumers\x81\xa1C\x81\xa1x" + b"\x91" * RUN),
    Finding("meta_snapshot", "no version", b"{}"),
    Finding("meta_snapshot", "no object", b"false"),
    Finding("meta_snapshot", "deep nesting", b"[" * RUN),
    Finding("node_file", "no object", b"1"),
    Finding("resolver_protocol", "negative size", b"MSG a 1 -16\r\n"),
    Finding("resolver_protocol", "no arguments", b"MSG\r\n"),
    Finding("monitor_protocol", "no arguments", b"HMSG\r\n", True),
    Finding("mqtt_state", "huge time", encode(system.MQTT_STATE | {"closed_ms": 10**400})),
    Finding("mqtt_state", "negative ID", encode(system.MQTT_STATE | {"will_id": -1})),
    Finding("mqtt_subscriptions", "huge options", mqtt_subscription(options=256)),
    Finding("mqtt_subscriptions", "huge identifier", mqtt_subscription(identifier=1 << 32)),
)


@pytest.fixture(scope="module")
def parsers() -> Iterator[dict[str, Parser[Any]]]:
    with open_target(*TARGETS) as opened:
        yield {parser.name: parser for parser in opened}


@pytest.mark.parametrize("finding", FINDINGS, ids=lambda finding: f"{finding.parser}: {finding.name}")
def test_finding_is_fixed(finding: Finding, parsers: dict[str, Parser[Any]]) -> None:
    with cpu_limit():
        assert parsers[finding.parser].accepts(finding.data) is finding.is_accepted
