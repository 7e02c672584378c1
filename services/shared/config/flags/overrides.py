"""Command-line flags that override the config file."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from natsfleet.shared.telemetry.redaction import repr_without


class FlagOverrides(Struct, frozen=True, kw_only=True):
    """Option values from the command line; None means not given. `tls` reflects only the `--tls` flag itself."""

    config_file: str = ""
    host: str | None = None
    port: int | None = None
    server_name: str | None = None
    client_advertise: str | None = None
    pid_file: str | None = None
    ports_file_dir: str | None = None
    http_port: int | None = None
    https_port: int | None = None
    profiling_port: int | None = None
    log_file: str | None = None
    logtime: bool | None = None
    logtime_utc: bool | None = None
    syslog: bool | None = None
    remote_syslog: str | None = None
    debug: bool | None = None
    trace: bool | None = None
    trace_verbose: bool | None = None
    log_size_limit: int | None = None
    max_traced_msg_len: int | None = None
    store_dir: str | None = None
    jetstream: bool | None = None
    user: str | None = None
    password: str | None = None
    token: str | None = None
    cluster: str | None = None
    cluster_name: str | None = None
    cluster_advertise: str | None = None
    no_advertise: bool | None = None
    connect_retries: int | None = None
    routes: str | None = None
    tls: bool | None = None
    tls_cert: str | None = None
    tls_key: str | None = None
    tls_ca_cert: str | None = None
    tls_verify: bool | Literal["optional"] | None = None

    __repr__ = repr_without("password", "token", "cluster", "routes")
