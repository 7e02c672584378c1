"""Precedence of flags over the config file, at startup and on reload."""

from __future__ import annotations

import pytest

from natsfleet.shared.config.errors import FileError, ValidationError
from natsfleet.shared.config.flags.apply import KEPT_ON_RELOAD, flags_for_reload
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.load import load_options, reload_options
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsCertificate
from tests.kit.config_files import FILE, load, make_file_reader
from tests.kit.config_tables import tls_files


def _flags(**overrides: object) -> FlagOverrides:
    return FlagOverrides(config_file=FILE, **overrides)  # type: ignore[arg-type]


def test_defaults_and_flags_apply_without_file() -> None:
    loaded = load_options(flags=FlagOverrides(port=-1), environ={}, read_file=make_file_reader({}))
    assert loaded.options.port == -1
    assert loaded.options.config_file == loaded.options.config_digest == ""
    assert load_options(flags=FlagOverrides(), environ={}, read_file=make_file_reader({})).options == Options()


def test_false_flag_overrides_file() -> None:
    loaded = load("debug: true, port: 1, host: h, log_file: f", flags=_flags(debug=False, port=2, log_file="g"))
    assert (loaded.options.log.debug, loaded.options.port, loaded.options.host) == (False, 2, "h")
    assert loaded.options.log.log_file == "g"


def test_port_zero_selects_default() -> None:
    assert load("port: 1", flags=_flags(port=0)).options.port == 4222


def test_auth_flags_merge_with_block() -> None:
    options = load("authorization {user: a, password: b, timeout: 5}", flags=_flags(password="c")).options
    assert (options.authorization.user, options.authorization.password) == ("a", "c")
    assert options.authorization.timeout_ns == 5_000_000_000


class TestTlsFlags:
    def test_flags_replace_tls_block(self) -> None:
        flags = _flags(tls_cert="ec.crt", tls_key="ec.key", tls_ca_cert="ec2.crt", tls_verify=True)
        options = load(
            "tls {cert_file: rsa.crt, key_file: rsa.key, timeout: 9}", flags=flags, files=tls_files()
        ).options
        assert options.tls is not None and options.tls_from_flags
        assert options.tls.certificates == (TlsCertificate(cert_file="ec.crt", key_file="ec.key"),)
        assert (options.tls.ca_file, options.tls.verify) == ("ec2.crt", True)
        assert options.tls.files

    def test_tls_can_be_switched_off(self) -> None:
        options = load("tls {cert_file: ec.crt, key_file: ec.key}", flags=_flags(tls=False), files=tls_files()).options
        assert options.tls is None and not options.tls_from_flags

    @pytest.mark.parametrize(
        ("flags", "reason"),
        [
            (FlagOverrides(tls=True), "TLS Server certificate must be present and valid"),
            (FlagOverrides(tls_verify=True), "TLS Server certificate must be present and valid"),
            (FlagOverrides(tls_cert="ec.crt"), "TLS Server private key must be present and valid"),
            (
                FlagOverrides(tls_cert="x", tls_key="y"),
                "error parsing X509 certificate/key pair: open x: no such file or directory",
            ),
        ],
    )
    def test_invalid_flags_are_rejected(self, flags: FlagOverrides, reason: str) -> None:
        with pytest.raises(ValidationError) as raised:
            load_options(flags=flags, environ={}, read_file=make_file_reader({}))
        assert str(raised.value) == reason


class TestReload:
    def test_startup_only_flags_are_dropped(self) -> None:
        flags = _flags(port=1, debug=True, server_name="x", https_port=5, tls=True, tls_cert="a", log_size_limit=5)
        kept = flags_for_reload(flags)
        assert kept == _flags(port=1, debug=True)

    def test_a_kept_flag_wins_over_the_new_file(self) -> None:
        flags = _flags(debug=False, server_name="x")
        options = reload_options(flags=flags, environ={}, read_file=make_file_reader({FILE: "debug: true"})).options
        assert (options.log.debug, options.server_name) == (False, "")

    def test_a_node_without_a_file_cannot_reload(self) -> None:
        with pytest.raises(FileError) as raised:
            reload_options(flags=FlagOverrides(), environ={}, read_file=make_file_reader({}))
        assert str(raised.value) == "can only reload config when a file is provided using -c or --config"

    def test_every_kept_flag_exists(self) -> None:
        assert set(FlagOverrides.__struct_fields__) >= KEPT_ON_RELOAD


def test_missing_file_error_includes_path() -> None:
    with pytest.raises(FileError) as raised:
        load_options(flags=FlagOverrides(config_file="nope.conf"), environ={}, read_file=make_file_reader({}))
    assert str(raised.value) == "open nope.conf: no such file or directory"
