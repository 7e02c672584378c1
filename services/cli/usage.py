"""Text for `--help` and `--help_tls`. A test checks that it lists the same flags as the `flags` module."""

from __future__ import annotations

from typing import Final

SERVER_SYNOPSIS: Final = "Usage: nats-server [flags]"
UP_SYNOPSIS: Final = """Usage: natsfleet up [flags]

Runs a node like `natsfleet server`, with other defaults: the address 127.0.0.1, monitoring and the console's login on
127.0.0.1:8222, data in ./data, and JetStream unless the configuration has a cluster, gateway or leafnodes block.
Unless you set a monitoring port, it also offers the HTTP API on 127.0.0.1:8280.
If NATS_TOKEN is set and the configuration has no logins, clients need that token."""

USAGE: Final = f"""
{SERVER_SYNOPSIS}

Flags take one or two dashes, as `-flag value` or `-flag=value`, and override the configuration file.

Server:
    -a, --addr, --net HOST           Listen for clients on this host (default: 0.0.0.0)
    -p, --port PORT                  Listen for clients on this port (default: 4222; -1 picks a free port)
    -n, --name, --server_name NAME   Server name (default: the server ID)
    -P, --pid FILE                   Write the process ID to this file
    -m, --http_port PORT             Serve monitoring over HTTP on this port
    -ms, --https_port PORT           Serve monitoring over HTTPS on this port
    -c, --config FILE                Read this configuration file
    -t                               Check the configuration file and exit
        --summary                    Like -t, and print as JSON what rolling-upgrade compares before a change
        --test_reload FILE           Check that a reload can change from the configuration file to FILE, and exit
    -sl, --signal COMMAND[=PID]      Signal a running server: ldm, stop, quit, term, reopen or reload.
                                     PID is a process ID, a prefix followed by *, or the path of a pid file
        --client_advertise ADDRESS   Address to advertise to clients
        --ports_file_dir DIR         Write the ports in use to a file in this directory

Logging:
    -l, --log FILE                   Write the log to this file
    -T, --logtime                    Timestamp log lines (default: true)
        --logtime_utc                Use UTC for timestamps
    -s, --syslog                     Log to the local syslog
    -r, --remote_syslog ADDRESS      Log to this syslog server, such as udp://localhost:514
    -D, --debug                      Enable debug logging
    -V, --trace                      Trace the protocol
    -VV                              Trace the protocol, including the system account
    -DV                              -D and -V
    -DVV                             -D and -VV
        --log_size_limit BYTES       Rotate the log file at this size
        --max_traced_msg_len BYTES   Truncate traced messages to this length

JetStream:
    -js, --jetstream                 Enable JetStream
    -sd, --store_dir DIR             JetStream storage directory

Authorization:
        --user USER                  User name required for client connections
        --pass PASSWORD              Password required for client connections
        --auth TOKEN                 Token required for client connections

TLS:
        --tls                        Enable TLS; set to false to override the configuration file
        --tlscert FILE               Server certificate
        --tlskey FILE                Private key for the server certificate
        --tlsverify[=optional]       Enable TLS and require client certificates, or check those presented
        --tlscacert FILE             CA for verifying client certificates

Cluster:
        --routes URL,...             Routes to connect to
        --cluster URL                Listen for route connections on this URL
        --cluster_listen URL         Alias for --cluster
        --cluster_name NAME          Cluster name
        --cluster_advertise ADDRESS  Cluster address to advertise to other servers
        --no_advertise               Do not advertise other cluster members to clients
        --connect_retries NUMBER     Connection retries for discovered (implicit) routes

Profiling:
        --profile PORT               Serve pprof profiles on this port

Common:
    -h, --help                       Print this help
    -v, --version                    Print the version
        --help_tls                   Print help on TLS

Example:
    natsfleet server -c nats.conf -js -m 8222

The exit code is 0 after an orderly stop or a passed check, and not 0 after a failure.

"""

_TLS_INTRO: Final = """
TLS is configured in a `tls` block of the configuration file:

    tls {
        cert_file: "server-cert.pem"
        key_file: "server-key.pem"
        ca_file: "ca.pem"          # CA for verifying client certificates
        verify: true               # require a client certificate
        verify_and_map: true       # also map the certificate to a user
        min_version: "1.3"         # or "1.2"
        timeout: 2                 # handshake timeout in seconds
        handshake_first: auto      # or true, false, or a fallback delay such as "300ms"
        cipher_suites: ["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]
        curve_preferences: ["X25519", "CurveP256"]
        pinned_certs: ["<sha256 of a client's public key>"]
    }

Cipher suites; those marked with * also need `allow_insecure_cipher_suites: true`:
"""


def build_tls_help() -> str:
    """Return the TLS help, including every supported cipher suite and curve."""
    from natsfleet.shared.config.schema.tls import CIPHER_SUITES, CURVES, INSECURE_CIPHER_SUITES

    suites = [*sorted(CIPHER_SUITES), *(f"{name} *" for name in sorted(INSECURE_CIPHER_SUITES))]
    listed = "".join(f"    {name}\n" for name in suites)
    curves = "".join(f"    {name}\n" for name in sorted(CURVES))
    return f"{_TLS_INTRO}{listed}\nCurves:\n{curves}"
