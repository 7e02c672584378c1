"""What a hub may set at a site, and how that combines with the site's own options."""

from __future__ import annotations

import msgspec
import pytest

from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.load import load_options
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.settings_policy import check_settings
from natsfleet.shared.wire.site_settings import Offer, SettingsText, SiteSettings

OWN = """
max_payload: 1000, max_connections: 7
jetstream { store_dir: "/site" }
leafnodes { remotes: [{ url: "nats://$EDGE:secret@old:7422" }, { url: "nats://other:7422" }] }
fleet { template_file: "/site/template.conf" }
"""


def load(*texts: str, urls: tuple[str, ...] = (), drop_in: str = "") -> Options:
    settings = SiteSettings(texts=[SettingsText("all sites", text) for text in texts], urls=list(urls))
    files = {
        "/site/site.conf": OWN.encode(),
        "/site/settings.json": msgspec.json.encode(Offer(settings=settings)),
        "/local/own.conf": drop_in.encode(),
    }
    return load_options(
        flags=FlagOverrides(config_file="/site/site.conf"),
        environ={"SECRET": "x"},
        read_file=files.__getitem__,
        drop_ins=lambda _: ["/local/own.conf"],
    ).options


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("server_name: other", 'cannot set "server_name"'),
        ("LeafNodes { port: 7422 }", 'cannot set "LeafNodes"'),
        ("fleet { data_dir: elsewhere }", 'cannot set "fleet"'),
        ("pid_file: site.nk", 'cannot set "pid_file"'),
        ("jetstream: false", "must be a block"),
        ("jetstream { store_dir: elsewhere }", 'cannot set "store_dir" in jetstream'),
        ("accounts { A { jetstream: disabled } }", 'cannot set "jetstream" in an account'),
        ('log_file: "/tmp/site.log"', "within the site's directory"),
        ("logfile: site.nk", "ends with .log"),
        ('log_file: "jetstream/a.log"', "without a directory"),
        ('mqtt { tls { certs: [{ Key_File: "a/../../key.pem" }] } }', "within the site's directory"),
        ('include "hub.conf"', "cannot include a file"),
        ("authorization { token: $SECRET }", "can not be found"),
        ("max_payload: lots", "settings of all sites:1"),
    ],
)
def test_hub_and_site_refuse(text: str, cause: str) -> None:
    with pytest.raises(ConfigError, match=cause):
        check_settings(SettingsText("all sites", text))
    with pytest.raises(ConfigError, match=cause):
        load(text)


@pytest.mark.parametrize(
    "text",
    [
        "authorization { token: SECRET }",
        "mqtt { port: 1883, authorization { user: till, Pass: SECRET } }",
        "accounts { A { users: [{ user: till, password: SECRET }] } }",
        "TILLS: SECRET\nauthorization { users: [{ user: till, password: $TILLS }] }",
    ],
)
def test_hub_stores_a_secret_only_as_a_hash(text: str) -> None:
    with pytest.raises(ConfigError, match="must be a bcrypt hash") as refusal:
        check_settings(SettingsText("all sites", text.replace("SECRET", "hunter2")))
    assert "hunter2" not in str(refusal.value)
    check_settings(SettingsText("all sites", text.replace("SECRET", f'"$2a$11${"a" * 53}"')))


def test_hub_accepts_files_that_only_the_site_has() -> None:
    text = "websocket { port: 8443, tls { cert_file: till.pem, key_file: till-key.pem } }"
    check_settings(SettingsText("all sites", text))
    with pytest.raises(KeyError, match=r"/site/till\.pem"):
        load(text)


def test_variable_does_not_set_the_option_of_its_name() -> None:
    options = load("pid_file: till\nauthorization { user: $pid_file, password: secret }")
    assert (options.pid_file, options.authorization.user) == ("", "till")


def test_later_layers_override_the_file_and_drop_ins_override_them() -> None:
    options = load(
        "max_payload: 2000, ping_max: 5, jetstream { max_file: 1GB }", "max_payload: 3000", drop_in="ping_max: 6"
    )
    assert (options.max_connections, options.max_payload_bytes, options.ping_max) == (7, 3000, 6)
    assert (options.store_dir, options.jetstream.max_file_bytes) == ("/site", 1 << 30)


def test_addresses_replace_only_those_of_the_hub_and_keep_the_login() -> None:
    hub, other = load(urls=("tls://new:7422",)).leafnodes.remotes
    assert (hub.urls, other.urls) == (("tls://$EDGE:secret@new:7422",), ("nats://other:7422",))
    assert hub.tls is not None
