"""Tests for redacting secrets from command-line arguments."""

from natsfleet.cli.redaction import redact_arguments, redact_tool_arguments


def test_secret_flags_are_redacted() -> None:
    argv = ["natsfleet", "server", "--user", "u", "-pass=p", "--auth=t=1", "-p", "4222"]
    assert redact_arguments(argv) == [
        "natsfleet",
        "server",
        "--user",
        "[REDACTED]",
        "-pass=[REDACTED]",
        "--auth=[REDACTED]",
        "-p",
        "4222",
    ]


def test_url_credentials_are_redacted() -> None:
    argv = ["--cluster", "nats://u:p@h:1", "--routes=nats://a:b@h:1/x,nats://h:2"]
    assert redact_arguments(argv) == [
        "--cluster",
        "nats://_REDACTED_@h:1",
        "--routes=nats://_REDACTED_@h:1/x,nats://h:2",
    ]


def test_secret_flag_without_value_is_unchanged() -> None:
    assert redact_arguments(["--pass"]) == ["--pass"]


def test_secrets_of_tools_are_redacted() -> None:
    argv = [
        "--token",
        "t",
        "--from-password=p",
        "--to=nats://t@h:1,tls://u:p@h:2",
        "--passphrase-file",
        "f",
        "s3://b/x",
    ]
    assert redact_tool_arguments(argv) == [
        *("--token", "*", "--from-password=*", "--to=nats://*@h:1,tls://*@h:2"),
        *("--passphrase-file", "f", "s3://b/x"),
    ]
