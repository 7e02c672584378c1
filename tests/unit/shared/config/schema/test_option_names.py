"""Every nats-server option is either supported or explicitly rejected, never both."""

from __future__ import annotations

import tomllib
from collections.abc import Mapping

import pytest

from natsfleet.shared.config.errors import InvalidOptionsError
from natsfleet.shared.config.schema import (
    accounts,
    authorization,
    cluster,
    gateway,
    jetstream,
    listeners,
    mappings,
    permissions,
    tls,
    top_level,
)
from natsfleet.shared.config.schema.rules import Rule
from natsfleet.shared.config.schema.unsupported import UNSUPPORTED
from tests.kit.config_files import load
from tests.kit.config_tables import SPEC_DIR

NAMES = {block: names.split() for block, names in tomllib.loads((SPEC_DIR / "names.toml").read_text()).items()}
SUPPORTED: dict[str, Mapping[str, Rule]] = {
    "top level": top_level._RULES,
    "authorization": authorization._RULES,
    "user": authorization._USER_RULES,
    "permissions": permissions._RULES,
    "responses": permissions._RESPONSE_RULES,
    "account": accounts._RULES,
    "limits": accounts._LIMIT_RULES,
    "destination": mappings._RULES,
    "tls": tls._RULES,
    "cluster": cluster._RULES,
    "cluster authorization": cluster._AUTHORIZATION_RULES,
    "gateway": gateway._RULES,
    "remote gateway": gateway._REMOTE_RULES,
    "gateway authorization": gateway._AUTHORIZATION_RULES,
    "jetstream": jetstream._RULES,
    "jetstream limits": jetstream._LIMIT_RULES,
    "account jetstream": jetstream._ACCOUNT_RULES,
    "websocket": listeners._RULES,
    "websocket authorization": listeners._AUTHORIZATION_RULES,
    "mqtt": listeners._MQTT_RULES,
}
NATSFLEET_ONLY = {
    "account jetstream": {"tiers", "max_tiered"},
    "top level": {"fleet", "max_connect_line"},
    "gateway": {"ping_interval", "ping_max"},
    "websocket": {"proxy_protocol"},
    "cluster authorization": {"alternate_password"},
    "user": {"limits"},
    "limits": {"max_msgs_per_sec", "max_bytes_per_sec", "over_rate", "per_user"},
}


@pytest.mark.parametrize("block", NAMES)
def test_tables_match_nats_server_options(block: str) -> None:
    unsupported = set(UNSUPPORTED.get(block, ()))
    assert not unsupported & set(SUPPORTED[block])
    assert unsupported | set(SUPPORTED[block]) == set(NAMES[block]) | NATSFLEET_ONLY.get(block, set())


@pytest.mark.parametrize("name", sorted(UNSUPPORTED["jetstream"]))
def test_unsupported_error_has_name_and_position(name: str) -> None:
    with pytest.raises(InvalidOptionsError, match=rf'^node.conf:2:1: option "{name}" is not supported yet: \w.*\n$'):
        load(f"jetstream {{\n{name.title()}: x1 }}")
