"""The image's own configuration does not leave a way around the logins that its flags add."""

import os
import shutil

import pytest

from natsfleet.cli import container
from tests.kit.servers import REPOSITORY

OWN_ROUTE_LOGIN = ["--cluster", "nats://routes:secret@0.0.0.0:6222"]


@pytest.mark.parametrize(
    ("flags", "starts"),
    [
        ([], True),
        (["--auth", "secret"], False),
        (["--user", "app", "--pass", "secret"], False),
        (["--auth", "secret", *OWN_ROUTE_LOGIN], True),
    ],
)
def test_logins_need_a_route_port_with_a_secret(flags, starts, tmp_path, monkeypatch, capsys):
    originals = REPOSITORY / "deploy/configs"
    default = str(shutil.copy(originals / "container.conf", tmp_path / "nats-server.conf"))
    started = []
    monkeypatch.setattr(container, "_ORIGINALS", str(originals))
    monkeypatch.setattr(container, "_DEFAULT_CONFIGS", (default,))
    monkeypatch.setattr(container, "_SERVICE_CONFIG", str(tmp_path / "service.conf"))
    monkeypatch.setattr(os, "environ", {})
    monkeypatch.setattr(os, "execvp", lambda _, arguments: started.append(arguments))
    container.start_container(["-c", default, *flags])
    assert bool(started) == starts
    assert ("through the route port" in capsys.readouterr().err) != starts
