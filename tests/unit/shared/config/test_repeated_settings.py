"""A setting that is given twice is merged, or replaced with a warning."""

from __future__ import annotations

import pytest

from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.options.node import FleetOptions, LinkAddress, RoleLinkOptions
from natsfleet.shared.config.validation import validate_options
from tests.kit.config_files import FILE, load, options
from tests.kit.config_tables import tls_files

SECRET = "a-secret-of-some-length"


@pytest.mark.parametrize(
    "text",
    [
        "fleet { client_token: t }\nfleet { auto_finalize: true }",
        "Fleet { CLIENT_TOKEN: t }\nFLEET { auto_finalize: true }",
        "fleet { client_token: t }\nFleet {}\nfleet { auto_finalize: true }",
        "fleet { client_token: t }\nfleet { client_token: t, auto_finalize: true }",
        "include token.conf\nfleet { auto_finalize: true }",
        "fleet { auto_finalize: true }\ninclude nested.conf",
        "fleet { include inner.conf }\nfleet { auto_finalize: true }",
        "B: { client_token: t }\nfleet: $B\nfleet { T: true, auto_finalize: $T }",
        '{"fleet": {"client_token": "t"}, "fleet": {"auto_finalize": true}}',
    ],
)
def test_fleet_blocks_merge_without_a_warning(text: str) -> None:
    files = {
        "token.conf": "fleet { client_token: t }",
        "nested.conf": "include token.conf\nfleet {}",
        "inner.conf": "client_token: t",
    }
    loaded = options(text, files=files)
    assert (loaded.fleet, loaded.file_warnings) == (FleetOptions(client_token="t", auto_finalize=True), ())


@pytest.mark.parametrize("between", ["}\nfleet {", "\n"])
def test_blocks_inside_fleet_merge(between: str) -> None:
    loaded = options(f'fleet {{ role_link {{ token: "{SECRET}" }} {between} Role_Link {{ address: "h:1" }} }}')
    assert loaded.fleet.role_link == RoleLinkOptions(address=LinkAddress(host="h", port=1), token=SECRET)
    assert loaded.file_warnings == ()


def test_tls_of_the_account_server_merges() -> None:
    text = "fleet { account_server { listen: 1, tls { cert_file: ec.crt } } }\n"
    text += "fleet { account_server { tls { key_file: ec.key } } }"
    server = options(text, files=tls_files()).fleet.account_server
    assert server is not None and server.tls is not None
    assert (server.port, server.tls.certificates[0].cert_file) == (1, "ec.crt")


def test_the_latest_fleet_value_wins_in_any_spelling() -> None:
    loaded = options("fleet { routers: 2 }\nFleet { ROUTERS: 3 }\nfleet { routers: 4 }")
    assert loaded.fleet.routers == 4
    assert loaded.file_warnings == (
        f'{FILE}:3:9: "routers" replaces the value at {FILE}:1:8',
        f'{FILE}:3:9: "routers" replaces the value at {FILE}:2:9',
    )


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        (
            "authorization { token: @ }\nauthorization { timeout: 1 }",
            '2:1: "authorization" replaces the whole block at 1:0',
        ),
        (
            "authorization { token: @ }\nAuthorization { timeout: 1 }",
            '2:1: "Authorization" replaces the whole block at 1:0',
        ),
        ("authorization {\ntoken: @\ntoken: @2 }", '3:1: "token" replaces the value at 2:1'),
        ("authorization { users: [{ user: a\npass: @\npassword: @2 }] }", '3:1: "password" replaces the value at 2:1'),
        ("accounts {\nA { users: [{user: a, password: @}] }\nA {} }", '3:1: "A" replaces the whole block at 2:1'),
        ("accounts { A {\nmaps { a: b }\nmappings { c: d } } }", '3:1: "mappings" replaces the whole block at 2:1'),
        ("mappings {\na: b\na: c }", '3:1: "a" replaces the value at 2:1'),
        ("fleet {\nclient_token: @ }\nfleet {\nclient_token: @2 }", '4:1: "client_token" replaces the value at 2:1'),
        ("fleet: 5\nfleet {}", '2:1: "fleet" replaces the value at 1:0'),
        ("max_conn: 1\nmax_connections: 2", '2:1: "max_connections" replaces the value at 1:0'),
        ("listen: 1\nport: 2", '2:1: "port" replaces the value at 1:0'),
        ("host: localhost\nlisten: 2", '2:1: "listen" replaces the value at 1:0'),
        ("port: 1\nhttp_port: $port\nport: 2", '3:1: "port" replaces the value at 1:0'),
        ("authorization { permissions { pub {\ndeny: a\nDeny: b } } }", '3:1: "Deny" replaces the value at 2:1'),
        (
            "accounts { A { exports: [{ service: a, latency {\nsubject: b\nSubject: c } }] } }",
            '3:1: "Subject" replaces the value at 2:1',
        ),
        ("U: { user: a\npass: @\npass: @2 }\nauthorization { users: [$U] }", '3:1: "pass" replaces the value at 2:1'),
    ],
)
def test_a_replaced_setting_is_reported_once_with_both_places(text: str, warning: str) -> None:
    (found,) = options(text.replace("@", SECRET)).file_warnings
    assert found.replace(f"{FILE}:", "") == warning


def test_a_block_of_another_file_is_replaced_as_in_nats_server() -> None:
    loaded = options("include a.conf\nauthorization { user: u }", files={"a.conf": "authorization { token: t }"})
    assert (loaded.authorization.user, loaded.authorization.token) == ("u", "")
    assert loaded.file_warnings == (f'{FILE}:2:1: "authorization" replaces the whole block at a.conf:1:0',)


@pytest.mark.parametrize(
    "text",
    [
        "port: 1\nport: 1",
        "listen: 1\nhost: localhost",
        "cluster { listen: 1, host: localhost }",
        "trace_verbose: false\ntrace: true",
        "v: 1\nport: $v\nv: 2\nhttp_port: $v",
        "PORT: 1\nhttp_port: $PORT\nport: 2",
        "CLUSTER: { port: 1 }\ncluster: $CLUSTER",
        "accounts { a {}, A {} }",
    ],
)
def test_no_warning_if_nothing_is_lost(text: str) -> None:
    assert options(text).file_warnings == ()


def test_two_spellings_of_a_block_add_up_as_in_nats_server() -> None:
    loaded = options("leafnodes { port: 1 }\nleaf { no_advertise: true }\naccounts { A {} }\nAccounts { B {} }")
    assert loaded.leafnodes is not None and (loaded.leafnodes.port, loaded.leafnodes.no_advertise) == (1, True)
    assert [account.name for account in loaded.accounts] == ["A", "B"]
    assert f'{FILE}:2:1: "leaf" repeats the block at {FILE}:1:0 and is merged with it' in loaded.file_warnings


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("fleet { typo: 1 }", 'unknown field "typo"'),
        ("fleet { routers: 100 }", "1:8: routers must be 1 to 64"),
        ("fleet { restrict_reads: X }", 'fleet restrict_reads names the unknown account "X"'),
        ("fleet { routers: 2 }\ngateway { name: g, port: 1 }", "gateways are not supported yet on a node with several"),
        ("ws { port: 1 }\nwebsocket {}", "websocket requires TLS"),
    ],
)
def test_an_error_in_an_earlier_block_is_reported(text: str, cause: str) -> None:
    with pytest.raises(ConfigError, match=cause):
        validate_options(options(text + "\nfleet { data_dir: d }\nfleet { monitor_hub: true }"))


@pytest.mark.parametrize(
    "text", ["fleet { client_token: [t] }", "fleet { client_token: t }\nauthorization { timeout: 1 }"]
)
def test_the_client_token_of_an_earlier_block_is_not_ignored_on_an_open_port(text: str) -> None:
    with pytest.raises(ConfigError):
        validate_options(options(text + "\nfleet { monitor_hub: true }"))


def test_a_client_token_that_replaces_the_flag_is_reported() -> None:
    loaded = load("fleet { client_token: t }", flags=FlagOverrides(config_file=FILE, token="u"))
    assert loaded.options.file_warnings == (f"{FILE}: fleet client_token replaces the token of the --auth flag",)


def test_an_error_in_the_last_block_is_not_ignored_on_an_open_port() -> None:
    with pytest.raises(ConfigError, match="2:9: routers must be 1 to 64"):
        load("fleet { routers: 2 }\nfleet { routers: 100 }")
