"""Reload handling of ports, secrets and changed fields. Messages are tested by `spec/config/reload.txt`."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from natsfleet.shared.config.options.cluster import ClusterOptions, CompressionOptions
from natsfleet.shared.config.options.jetstream import JetStreamOptions
from natsfleet.shared.config.options.listeners import WebsocketOptions
from natsfleet.shared.config.options.node import ConsoleOptions, FleetOptions, Options, OtlpOptions
from natsfleet.shared.config.options.operators import OperatorOptions
from natsfleet.shared.config.options.tls import TlsFile, TlsOptions
from natsfleet.shared.config.reload.diff import ReloadAccepted, ReloadRejected, diff_options
from tests.kit.config_files import options


def _accepted(old: Options, new: Options) -> ReloadAccepted:
    outcome = diff_options(old=old, new=new)
    assert isinstance(outcome, ReloadAccepted)
    return outcome


def _changed(old: Options, new: Options) -> set[str]:
    """Return the names of the options that an accepted reload changes."""
    applied = _accepted(old, new).options
    return {name for name in Options.__struct_fields__ if getattr(old, name) != getattr(applied, name)} - {
        "config_digest"
    }


def _reason(old: Options, new: Options) -> str:
    outcome = diff_options(old=old, new=new)
    assert isinstance(outcome, ReloadRejected)
    return outcome.reason


def test_unchanged_config_is_accepted() -> None:
    outcome = _accepted(Options(config_digest="sha256:0"), Options(config_digest="sha256:0"))
    assert outcome.lines == (
        "Reloaded: authorization users",
        "Reloaded: accounts",
        "Reloaded server configuration (sha256:0)",
    )
    assert outcome.options == Options(config_digest="sha256:0")


def test_result_has_the_changed_options() -> None:
    text = "debug: true, max_payload: 5, accounts {A {}}, mappings {a: b}, server_tags: x"
    changed = _changed(options("port: 4222"), options(text))
    assert changed == {"log", "max_payload_bytes", "accounts", "mappings", "server_tags"}


class TestRandomPorts:
    def test_minus_one_keeps_the_ports_in_use(self) -> None:
        running = Options(port=40001, http_port=40002, websocket=WebsocketOptions(port=40003, no_tls=True))
        new = Options(port=-1, http_port=-1, websocket=WebsocketOptions(port=-1, no_tls=True))
        outcome = _accepted(running, new)
        assert (outcome.options.port, outcome.options.http_port) == (40001, 40002)
        assert outcome.options.websocket == running.websocket
        assert outcome.options == running

    def test_port_change_is_rejected(self) -> None:
        reason = _reason(Options(port=40001), Options(port=40002))
        assert reason == "config reload not supported for Port: old=40001, new=40002"

    def test_random_port_cannot_add_listener(self) -> None:
        assert _reason(Options(), Options(http_port=-1)) == "config reload not supported for HTTPPort: old=0, new=-1"


def test_resolver_cannot_change() -> None:
    old, new = (OperatorOptions(resolver="URL", url=f"http://me:hush@{host}/a/") for host in ("one", "two"))
    reason = _reason(Options(operators=old), Options(operators=new))
    assert reason == "config reload not supported for AccountResolver: old=URL http://one/a/, new=URL http://two/a/"


def test_unique_tag_cannot_change() -> None:
    old, new = (Options(jetstream=JetStreamOptions(unique_tag=tag)) for tag in ("az:", "rack:"))
    assert _reason(old, new) == "config reload not supported for JetStreamUniqueTag: old=az:, new=rack:"


def test_cluster_with_jetstream_cannot_be_renamed() -> None:
    old, new = (Options(cluster=ClusterOptions(name=name, port=6222), jetstream=JetStreamOptions()) for name in "CD")
    assert _reason(old, new) == "config reload not supported for cluster name with JetStream: old=C, new=D"


def test_encryption_key_change_is_rejected_and_redacted() -> None:
    old = options("jetstream {key: hush, prev_key: quiet}")
    for text, reason in (
        ("key: other, prev_key: quiet", "JetStreamKey: old=[REDACTED], new=[REDACTED]"),
        ("prev_key: quiet", "JetStreamKey: old=[REDACTED], new="),
        ("key: hush, prev_key: other", "JetStreamOldKey: old=[REDACTED], new=[REDACTED]"),
    ):
        assert _reason(old, options(f"jetstream {{{text}}}")) == f"config reload not supported for {reason}"
    assert "hush" not in repr(old) and "quiet" not in repr(old)


def test_tls_flags_prevent_reload() -> None:
    old = Options(tls=TlsOptions(), tls_from_flags=True)
    assert _reason(old, Options()) == "config reload not supported for TLS: old=true, new=false"


def test_fleet_data_dir_cannot_change() -> None:
    reason = _reason(Options(), Options(fleet=FleetOptions(data_dir="d")))
    assert reason == "config reload not supported for fleet data_dir: old=, new=d"


def test_refusal_names_the_changed_option_of_a_block() -> None:
    scrapers = FleetOptions(console=ConsoleOptions(scrapers=("10.0.0.0/8",)))
    assert _reason(Options(), Options(fleet=scrapers)).endswith('fleet console scrapers: old=[], new=["10.0.0.0/8"]')
    reason = _reason(Options(), Options(fleet=FleetOptions(console=ConsoleOptions(scrape_token="s3cret"))))
    assert "scrape_token" in reason and "s3cret" not in reason
    before, after = (
        Options(fleet=FleetOptions(otlp=OtlpOptions(headers={"key": key}))) for key in ("s3cret", "hidden")
    )
    reason = _reason(before, after)
    assert "fleet otlp headers: old=digest" in reason and "s3cret" not in reason and "hidden" not in reason


def test_renewed_certificates_are_reloaded() -> None:
    old = Options(
        tls=TlsOptions(files=(TlsFile("a.pem", b"a"),)),
        websocket=WebsocketOptions(tls=TlsOptions(files=(TlsFile("a.pem", b"a"),))),
    )
    new = Options(
        tls=TlsOptions(files=(TlsFile("a.pem", b"b"),)),
        websocket=WebsocketOptions(tls=TlsOptions(files=(TlsFile("a.pem", b"b"),))),
    )
    outcome = _accepted(old, new)
    assert "Reloaded: tls = enabled" in outcome.lines
    assert _changed(old, new) == {"tls", "websocket"}


@pytest.mark.parametrize("secret", ["password", "token"])
def test_websocket_secrets_are_redacted(secret: str) -> None:
    old = WebsocketOptions(port=1, no_tls=True)
    changed: dict[str, Any] = {secret: "hush"}
    reason = _reason(Options(websocket=old), Options(websocket=replace(old, **changed)))
    assert "hush" not in reason and "[REDACTED]" in reason


# Options with no reload log line of their own. Any other change must be logged or rejected.
SILENT = {"mappings", "store_dir", "config_file", "accounts", "jetstream_disabled"}


def _other(value: object) -> object:
    match value:
        case bool():
            return not value
        case int():
            return value + 1
        case str():
            return value + "x"
    return value


SIMPLE = [
    field_name
    for field_name in Options.__struct_fields__
    if field_name not in SILENT and isinstance(getattr(Options(), field_name), bool | int | str)
]


@pytest.mark.parametrize("name", SIMPLE)
def test_every_change_is_logged_or_rejected(name: str) -> None:
    old = Options()
    changed: dict[str, Any] = {name: _other(getattr(old, name))}
    new = replace(old, **changed)
    outcome = diff_options(old=old, new=new)
    assert isinstance(outcome, ReloadRejected) or outcome.lines != _accepted(old, old).lines


def test_cluster_listener_cannot_change() -> None:
    old = Options(cluster=ClusterOptions(name="C", host="a", port=6222))
    assert old.cluster is not None
    moved = replace(old, cluster=replace(old.cluster, port=6223))
    assert _reason(old, moved) == "config reload not supported for cluster port: old=6222, new=6223"
    assert _reason(old, Options()) == "config reload not supported for cluster host: old=a, new="


def test_cluster_log_lines_omit_credentials() -> None:
    old = Options(cluster=ClusterOptions(name="C", port=6222, user="r", password="s3cret"))
    assert old.cluster is not None
    new = replace(old, cluster=replace(old.cluster, password="other", routes=("nats://r:s3cret@h:1",)))
    outcome = _accepted(old, new)
    assert [line for line in outcome.lines if "cluster" in line] == ["Reloaded: cluster", "Reloaded: cluster routes"]
    assert not any(secret in line for line in outcome.lines for secret in ("s3cret", "other"))


def test_other_cluster_options_can_change() -> None:
    old = Options(
        cluster=ClusterOptions(name="C", port=6222, tls=TlsOptions(files=(TlsFile("a.pem", b"a"),)), accounts=("X",))
    )
    assert old.cluster is not None
    for new in (
        replace(old.cluster, pool_size=-1),
        replace(old.cluster, accounts=("X", "$G")),
        replace(old.cluster, tls=TlsOptions(files=(TlsFile("a.pem", b"b"),))),
        replace(old.cluster, tls=None),
        replace(old.cluster, compression=CompressionOptions(mode="off")),
        replace(old.cluster, name="D"),
    ):
        outcome = _accepted(old, replace(old, cluster=new))
        assert "Reloaded: cluster" in outcome.lines and _changed(old, outcome.options) == {"cluster"}


def test_random_cluster_port_is_unchanged() -> None:
    old = Options(cluster=ClusterOptions(name="C", port=40_123))
    _accepted(old, replace(old, cluster=ClusterOptions(name="C", port=-1)))
