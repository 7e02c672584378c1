"""The errors and side effects of `fleet { issuers }`."""

import json

import pytest

from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.summary import authenticates_clients
from natsfleet.shared.config.validation import validate_options
from tests.kit.config_files import options
from tests.kit.jwts import Issuer, operator_config

VALID = 'issuer: "https://id.example.com", audience: nats, rules: [{ account: "$G" }]'


def config(issuer=VALID):
    return f"fleet {{ issuers: [{{ {issuer} }}] }}\n"


def with_rule(text):
    return config(VALID.replace('account: "$G"', f'account: "$G", {text}'))


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (config(VALID.replace("https", "http")), "must be an HTTPS URL"),
        (config(VALID.replace("//", "//user:secret@")), "without credentials"),
        (config(VALID.replace(".com", ".com/?a")), "no query"),
        (config(VALID.replace("https://", "a\\n") + ", keys_file: a"), "only printable characters"),
        (config(VALID.replace("audience: nats,", "")), "needs an audience"),
        (config(VALID.replace("nats", '""')), "audience must not be empty"),
        (config(VALID.replace('{ account: "$G" }', "")), "needs a rule"),
        (config(VALID.replace('account: "$G"', "claims: { a: b }")), "needs an account"),
        (config(VALID.replace("$G", "SHOP")), 'unknown account "SHOP"'),
        (config(f"{VALID} }}, {{ {VALID}"), "listed twice"),
        (config(f'{VALID}, keys_url: "http://id.example.com"'), "must be an HTTPS URL"),
        (config(f"{VALID}, keys_file: a, ca_file: b"), "fetches nothing"),
        (config(f'{VALID}, keys_refresh: "1ms"'), "at least a second"),
        (with_rule("claim: { a: b }"), 'unknown field "claim"'),
        (with_rule("claims: {}"), "must not be empty"),
        (with_rule("claims: { a: [] }"), "needs a text"),
        (with_rule('permissions: { publish: "a.{{name()}}" }'), "not a valid template"),
        (with_rule('permissions: { subscribe: "a.{{ sub}}" }'), "not a valid template"),
        (with_rule('permissions: { publish: "a.{{sub}}-{{azp}}" }'), "two claims in one token"),
        (config() + operator_config(Issuer("operator")), "cannot be combined with an operator"),
        # Other options of an earlier block are left out if they are invalid.
        (config(VALID.replace("https", "http")) + "fleet { routers: 1 }", "must be an HTTPS URL"),
        (config(VALID.replace("$G", "SHOP")) + "fleet { routers: 1 }", 'unknown account "SHOP"'),
    ],
    ids=lambda value: value if len(value) < 40 else "",
)
def test_errors(text, error):
    with pytest.raises(ConfigError, match=error):
        validate_options(options(text))


def test_null_does_not_remove_a_condition():
    rule = {"account": "$G", "claims": {"groups": "tills", "tenant": None}}
    text = json.dumps({"fleet": {"issuers": [{"issuer": "https://id.example.com", "audience": "a", "rules": [rule]}]}})
    loaded = options(text)
    assert [each.values for each in loaded.fleet.issuers[0].rules[0].conditions] == [("tills",), ("null",)]
    assert '"tenant" is null' in loaded.file_warnings[0]


def test_issuers_close_the_port():
    assert authenticates_clients(options(config()))


def test_control_line_has_room_for_tokens():
    assert options(config()).max_control_line_bytes == 20_480
    limited = options(config() + "max_control_line: 4096")
    assert limited.max_control_line_bytes == 4096
    assert "longer tokens of issuers cannot log in" in limited.file_warnings[0]
