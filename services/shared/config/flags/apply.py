"""Applies the command-line flags to the options of the config file.

All flags apply at startup. As in nats-server, a reload reapplies only those in `KEPT_ON_RELOAD`, so the others appear
as changed options.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from natsfleet.shared.config.errors import ValidationError
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.nested_fields import Fields, apply_fields
from natsfleet.shared.config.options.node import Options

if TYPE_CHECKING:
    from natsfleet.shared.config.options.tls import TlsOptions


_FIELDS: Final = {
    "host": "host",
    "port": "port",
    "server_name": "server_name",
    "client_advertise": "client_advertise",
    "pid_file": "pid_file",
    "ports_file_dir": "ports_file_dir",
    "http_port": "http_port",
    "https_port": "https_port",
    "profiling_port": "profiling_port",
    "log_file": "log.log_file",
    "logtime": "log.logtime",
    "logtime_utc": "log.logtime_utc",
    "syslog": "log.syslog",
    "remote_syslog": "log.remote_syslog",
    "debug": "log.debug",
    "trace": "log.trace",
    "trace_verbose": "log.trace_verbose",
    "log_size_limit": "log.log_size_limit_bytes",
    "max_traced_msg_len": "log.max_traced_msg_len",
    "store_dir": "store_dir",
    "user": "authorization.user",
    "password": "authorization.password",
    "token": "authorization.token",
}
"""Maps a flag to its option field. TLS and cluster flags are handled separately."""

_CLUSTER_FLAGS: Final = ("cluster", "cluster_name", "cluster_advertise", "no_advertise", "connect_retries", "routes")

KEPT_ON_RELOAD: Final = frozenset(
    (
        "host",
        "port",
        "client_advertise",
        "pid_file",
        "ports_file_dir",
        "http_port",
        "log_file",
        "logtime",
        "syslog",
        "debug",
        "trace",
        "trace_verbose",
        "store_dir",
        "jetstream",
        "user",
        "password",
        "token",
        "cluster",
        "cluster_name",
        "cluster_advertise",
        "no_advertise",
        "connect_retries",
        "routes",
    )
)


def apply_flags(options: Options, flags: FlagOverrides) -> Options:
    """Return `options` overridden by `flags`. Raise ValidationError for invalid TLS or cluster flags."""
    changed: Fields = {target: value for name, target in _FIELDS.items() if (value := getattr(flags, name)) is not None}
    options = apply_fields(options, changed)
    if any(getattr(flags, name) is not None for name in _CLUSTER_FLAGS):
        from natsfleet.shared.config.flags.cluster import with_cluster_flags

        options = with_cluster_flags(options, flags)
    if flags.jetstream is not None:
        from natsfleet.shared.config.options.jetstream import JetStreamOptions

        options = replace(
            options,
            jetstream=(options.jetstream or JetStreamOptions()) if flags.jetstream else None,
            jetstream_disabled=not flags.jetstream,
        )
    if flags.tls is False:
        return replace(options, tls=None, tls_from_flags=False)
    if flags.tls is None and flags.tls_verify is None and not _tls_files(flags):
        return options
    return replace(options, tls=_tls(flags), tls_from_flags=True)


def flags_for_reload(flags: FlagOverrides) -> FlagOverrides:
    """Return only the flags that survive a reload."""
    dropped = {
        field_name: None for field_name in flags.__struct_fields__ if field_name not in KEPT_ON_RELOAD | {"config_file"}
    }
    return replace(flags, **dropped)


def _tls_files(flags: FlagOverrides) -> bool:
    return any(path is not None for path in (flags.tls_cert, flags.tls_key, flags.tls_ca_cert))


def _tls(flags: FlagOverrides) -> TlsOptions:
    """Build TLS options from the flags: one certificate and an optional CA."""
    from natsfleet.shared.config.options.tls import TlsCertificate, TlsOptions

    if not flags.tls_cert:
        raise ValidationError("TLS Server certificate must be present and valid")
    if not flags.tls_key:
        raise ValidationError("TLS Server private key must be present and valid")
    return TlsOptions(
        certificates=(TlsCertificate(cert_file=flags.tls_cert, key_file=flags.tls_key),),
        ca_file=flags.tls_ca_cert or "",
        verify=flags.tls_verify is True,
        verify_if_given=flags.tls_verify == "optional",
    )
