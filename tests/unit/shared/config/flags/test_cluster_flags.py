"""Cluster flags override the config file."""

from __future__ import annotations

import pytest

from natsfleet.shared.config.errors import ValidationError
from natsfleet.shared.config.flags.apply import apply_flags
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.options.cluster import ClusterOptions
from natsfleet.shared.config.options.node import Options

FILE = Options(
    cluster=ClusterOptions(name="C", host="10.0.0.1", port=6222, user="u", password="p", routes=("nats://a:1",))
)


def cluster(options: Options, **flags: object) -> ClusterOptions:
    result = apply_flags(options, FlagOverrides(**flags)).cluster  # type: ignore[arg-type]
    assert result is not None
    return result


def test_url_replaces_address_and_credentials() -> None:
    """A URL without credentials clears those from the file."""
    result = cluster(FILE, cluster="nats://127.0.0.1:-1")
    assert result == ClusterOptions(name="C", host="127.0.0.1", port=-1, routes=("nats://a:1",))
    result = cluster(FILE, cluster="nats://x:y%21@h:7222")
    assert (result.host, result.port, result.user, result.password) == ("h", 7222, "x", "y!")


def test_routes_flag_replaces_routes() -> None:
    assert cluster(FILE, routes="nats://b:2, nats://c:3").routes == ("nats://b:2", "nats://c:3")


def test_empty_url_disables_cluster() -> None:
    assert cluster(FILE, cluster="").port == 0


def test_remaining_flags_set_their_fields() -> None:
    result = cluster(
        Options(), cluster="nats://h:1", cluster_name="N", cluster_advertise="a:2", no_advertise=True, connect_retries=3
    )
    assert result == ClusterOptions(name="N", host="h", port=1, advertise="a:2", no_advertise=True, connect_retries=3)


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        ({"cluster": "nats://u@h:1"}, "expected cluster password to be set"),
        ({"cluster": "nats://h"}, "error parsing cluster URL: expected a port after the host"),
        ({"routes": "nats://u:secret@h:x"}, 'error parsing route url ["nats://h:x"]'),
    ],
)
def test_invalid_flags_are_rejected(flags: dict[str, str], text: str) -> None:
    with pytest.raises(ValidationError) as raised:
        apply_flags(Options(), FlagOverrides(**flags))
    assert str(raised.value) == text
