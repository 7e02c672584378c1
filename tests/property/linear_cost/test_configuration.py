"""Every list in the configuration file, through parsing, validation, the router's start and a reload."""

from __future__ import annotations

import json
import urllib.parse
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

import pytest

from natsfleet.shared.cluster.routes.reload import diff_routes
from natsfleet.shared.config.callout_validation import callout_errors
from natsfleet.shared.config.fallbacks import ParsedFile
from natsfleet.shared.config.load import no_drop_ins, no_stored_jwts, with_defaults
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.reload.diff import diff_options
from natsfleet.shared.config.schema.top_level import build_options
from natsfleet.shared.config.validation import validate_options
from tests.kit.certificates import CertificateAuthority
from tests.kit.config_files import FILE
from tests.kit.growth import Meter, assert_linear
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config
from tests.property.linear_cost.keys import issuers, public_keys
from tests.property.linear_cost.router import run_router

SIZE: Final = 200
OPERATOR: Final = Issuer("operator")


def each(template: str, count: int) -> str:
    """Repeat a template on separate lines, with `#` replaced by a number and `@` by the next one."""
    return "".join(template.replace("#", f"{at:05}").replace("@", f"{at + 1:05}") + "\n" for at in range(count))


def expand(template: str, count: int) -> str:
    """Repeat each part of a template that is between `<<` and `>>`."""
    head, *parts = template.split("<<")
    return head + "".join(each(part.rpartition(">>")[0], count) + part.rpartition(">>")[2] for part in parts)


def lines(template: str, values: Iterable[str]) -> str:
    return "\n".join(template.replace("#", value) for value in values)


def pair(exports: str, imports: str) -> str:
    return f"accounts {{ A {{ exports: [{exports}] }}, B {{ imports: [{imports}] }} }}"


def mutual(kind: str) -> str:
    return f"""accounts {{
        A {{ exports: [{{{kind}: "a.>"}}], imports: [<<{{{kind}: {{account: B, subject: "b.#"}}}}>>] }}
        B {{ exports: [{{{kind}: "b.>"}}], imports: [<<{{{kind}: {{account: A, subject: "a.#"}}}}>>] }}
    }}"""


def user(permissions: str) -> str:
    return f"authorization {{ users: [{{ user: u, password: p, permissions: {{ {permissions} }} }}] }}"


def preloads(count: int) -> str:
    jwts = {account: account_jwt(account, OPERATOR) for account in issuers("account", count)}
    return operator_config(OPERATOR) + resolver_preload_config(jwts)


def callout(count: int) -> str:
    template = """accounts { <<A# { users: [{ user: u#, password: p }] }>> }
    authorization { auth_callout { issuer: KEY, account: A00000, auth_users: [<<u#>>], allowed_accounts: [<<A#>>] } }"""
    return expand(template, count).replace("KEY", public_keys("account", 1)[0])


CLUSTER: Final = "name: c, port: 6222"
ROWS: Final[dict[str, str | Callable[[int], str]]] = {
    "variables": '<<V#: "t#">> server_tags: [<<$V#>>]',
    "values on one line": lambda n: "server_tags: [" + each('"é#",', n).replace("\n", " ") + "]",
    "repeated keys": "<<server_name: n#>>",
    "repeated blocks": "<<fleet { routers: 1 }>>",
    "repeated fleet options": "accounts { <<A# {}>> }\n<<fleet { restrict_reads: [A#] }>>",
    "replaced blocks": "<<accounts { A# { users: [{ user: u#, password: p }] } }>>",
    "JSON": lambda n: json.dumps({"accounts": {f"A{at}": {"users": [{"user": f"u{at}"}]} for at in range(n)}}),
    "includes": lambda n: "accounts {\n" + each('include "A#"', n // 4) + "}",
    "server_tags": "server_tags: [<<t#>>]",
    "server_metadata": "server_metadata { <<k#: v>> }",
    "account names": "accounts: [<<A#>>]",
    "accounts": "accounts { <<A# { users: [{ user: u#, password: p }] }>> }",
    "accounts with JetStream": "jetstream { domain: d }\naccounts { <<A# { jetstream: enabled }>> }",
    "default_js_domain": "accounts { <<A# {}>> }\ndefault_js_domain { <<A#: d>> }",
    "restrict_reads": "accounts { <<A# {}>> }\nfleet { restrict_reads: [<<A#>>] }",
    "users": "authorization { users: [<<{ user: u#, password: p }>>] }",
    "users with permissions": "authorization { users: [<<{ user: u#, password: p, permissions: { pub: s# } }>>] }",
    "nkeys": lambda n: "authorization { users: [" + lines("{ nkey: # }", public_keys("user", n)) + "] }",
    "connection types": "authorization { users: [{ user: u, password: p, connection_types: [<<MQTT>>] }] }",
    "publish permissions": user('publish: { allow: [<<"a.#.*">>], deny: [<<"a.#.x">>] }'),
    "subscribe permissions": user('subscribe: { allow: [<<"*.#">>], deny: [<<"a q#">>] }'),
    "auth_callout": callout,
    "mappings": 'mappings { <<"a.#.*": "b.#.$1">> }',
    "mapping destinations": "mappings { a: [<<{ dest: b.#, weight: 100, cluster: c# }>>] }",
    "stream imports": pair('<<{stream: "s.#"}>>', '<<{stream: {account: A, subject: "s.#"}}>>'),
    "service imports": pair('<<{service: "s.#"}>>', '<<{service: {account: A, subject: "s.#"}}>>'),
    "wildcard exports": pair('<<{service: "*.#.>"}>>', '<<{service: {account: A, subject: "*.#.x"}, to: "t.#.*"}>>'),
    "exports with latency": pair('<<{service: "s.#", latency: "l.#"}>>', ""),
    "mutual stream imports": mutual("stream"),
    "mutual service imports": mutual("service"),
    "importers of one export": """accounts {
        A { exports: [{service: s, accounts: [<<B#>>]}] }
        <<B# { imports: [{service: {account: A, subject: s}}] }>> }""",
    "chain of importers": """accounts { A00000 { exports: [{service: s}] }
        <<A@ { exports: [{service: s}], imports: [{service: {account: A#, subject: s}}] }>> }""",
    "hub between tenants": """accounts {
        H { exports: [{service: "t.>"}], imports: [<<{service: {account: T#, subject: s}, to: "t.#"}>>] }
        <<T# { exports: [{service: s}], imports: [{service: {account: H, subject: "t.>"}}] }>> }""",
    "routes": f'cluster {{ {CLUSTER}, routes: [<<"nats://h#:6222">>] }}',
    "pinned accounts": f"accounts {{ <<A# {{}}>> }}\ncluster {{ {CLUSTER}, accounts: [<<A#>>] }}",
    "route permissions": f"cluster {{ {CLUSTER}, permissions {{ import: [<<a#>>], export: {{ deny: [<<b#>>] }} }} }}",
    "gateways": 'gateway { name: c, port: 7222, gateways: [<<{ name: g#, url: "nats://h#:7222" }>>] }',
    "gateway urls": 'gateway { name: c, port: 7222, gateways: [{ name: g, urls: [<<"nats://h#:7222">>] }] }',
    "leafnode users": "leafnodes { port: 7422, authorization { users: [<<{ user: u#, password: p }>>] } }",
    "remotes": 'accounts { <<A# {}>> }\nleafnodes { remotes: [<<{ url: "nats://h#:7422", account: A# }>>] }',
    "remote urls": 'leafnodes { remotes: [{ urls: [<<"nats://h#:7422">>] }] }',
    "remote denies": 'leafnodes { remotes: [{ url: "nats://h", deny_imports: [<<a#>>], deny_exports: [<<b#>>] }] }',
    "allowed_origins": 'websocket { port: 8080, no_tls: true, allowed_origins: [<<"https://h#">>] }',
    "websocket headers": "websocket { port: 8080, no_tls: true, headers { <<X-#: v>> } }",
    "pinned_certs": f'tls {{ %pair, pinned_certs: [<<"{"a" * 59}#">>] }}',
    "cipher_suites": "tls { %pair, cipher_suites: [<<TLS_AES_128_GCM_SHA256>>], curve_preferences: [<<X25519>>] }",
    "certificates": lambda n: "tls { certs: [" + each("{ %pair }", n // 20 + 1) + "] }",
    "mapped users": 'tls { %pair, verify_and_map: true }\nauthorization { users: [<<{ user: "CN=u#" }>>] }',
    "trusted proxies": lambda n: "proxies { trusted: [" + lines("{ key: # }", public_keys("user", n)) + "] }",
    "trusted_keys": lambda n: "resolver: MEMORY\ntrusted_keys: [" + lines("#", public_keys("operator", n)) + "]",
    "operator signing keys": lambda n: operator_config(OPERATOR, signing_keys=public_keys("operator", n)),
    "resolver_pinned_accounts": lambda n: (
        operator_config(OPERATOR) + "resolver_pinned_accounts: [" + lines("#", public_keys("account", n)) + "]"
    ),
    "resolver_preload": lambda n: preloads(n // 2),
}
LARGER_SIZES: Final = {"mapping destinations": 500}
"""For rows in which a quadratic term would be in Rust, and so small that it shows only in longer lists."""


def read_file(path: str) -> bytes:
    """Read a certificate or key, or else make up an included file that defines the account of its name."""
    if not path.startswith("/"):
        return f"{path} {{}}".encode()
    with open(path, "rb") as file:
        return file.read()


def load(text: str, meter: Meter) -> Options:
    def read(path: str) -> bytes:
        return text.encode() if path == FILE else read_file(path)

    parsed = meter.run("syntax", lambda: ParsedFile(FILE, environ={}, read_file=read, find_drop_ins=no_drop_ins))
    tree = meter.run("merge", lambda: parsed.load(lambda reading: reading.config, check=lambda _: None, allowed=None))
    options, diagnostics = meter.run(
        "schema",
        lambda: build_options(tree, file=FILE, read_file=read_file, base=Options(), read_stored_jwts=no_stored_jwts),
    )
    assert not diagnostics.error_count, diagnostics.to_error()
    options = with_defaults(options)
    urllib.parse.clear_cache()  # it would hold all URLs of a short list
    meter.run("validation", lambda: (validate_options(options), list(callout_errors(options))))
    return options


def start_and_reload(row: str, key_pair: str, count: int, meter: Meter) -> None:
    """Start with `count` entries, and reload with half as many."""
    build = partial(expand, template) if isinstance(template := ROWS[row], str) else template
    old = load(build(count).replace("%pair", key_pair), meter)
    new = load(build(count // 2).replace("%pair", key_pair), Meter())
    meter.run("diff", lambda: (diff_options(old=old, new=new), diff_options(old=new, new=old)))
    if (before := old.cluster) and (after := new.cluster):
        meter.run("route diff", lambda: diff_routes(old=before, new=after, peers=()))
    run_router(old, meter, lambda live: live.apply(new, live.prepare(new)))


@pytest.fixture(scope="module")
def key_pair(authority: CertificateAuthority) -> str:
    issued = authority.issue_server()
    return f'cert_file: "{issued.cert_file}", key_file: "{issued.key_file}"'


@pytest.mark.parametrize("row", ROWS)
def test_cost_is_linear(row: str, key_pair: str) -> None:
    assert_linear(partial(start_and_reload, row, key_pair), LARGER_SIZES.get(row, SIZE))
