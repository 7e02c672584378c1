"""What NATS_TOKEN changes in the options of `natsfleet up` and the image."""

import pytest

from natsfleet.cli.default_token import require_token
from natsfleet.shared.config.errors import ValidationError
from natsfleet.shared.config.options.authorization import AuthorizationOptions
from natsfleet.shared.config.options.cluster import ClusterOptions
from natsfleet.shared.config.options.listeners import MqttOptions, WebsocketOptions
from natsfleet.shared.config.options.node import Options


@pytest.mark.parametrize(("http_host", "requires_login"), [("", True), ("127.0.0.1", False)])
def test_open_server_gets_the_token_and_guards_a_reachable_monitor(http_host, requires_login):
    fleet = require_token(Options(http_host=http_host), "secret").fleet
    assert (fleet.client_token, fleet.console.require_login) == ("secret", requires_login)


def test_other_logins_stay():
    options = Options(authorization=AuthorizationOptions(user="app", password="word"))
    assert require_token(options, "secret") == options


def test_user_without_credentials_cannot_get_around_the_token():
    with pytest.raises(ValidationError, match="NATS_TOKEN is set"):
        require_token(Options(no_auth_user="guest"), "secret")


@pytest.mark.parametrize(("name", "block"), [("mqtt", MqttOptions), ("websocket", WebsocketOptions)])
def test_listeners_user_without_credentials_cannot_get_around_the_token(name, block):
    listener = {name: block(port=1883, no_auth_user="app")}
    with pytest.raises(ValidationError, match=f"its {name} port"):
        require_token(Options(authorization=AuthorizationOptions(user="app", password="word"), **listener), "secret")


@pytest.mark.parametrize("login", [{}, {"user": "ruser", "password": "T0pS3cr3t"}], ids=["none", "public"])
def test_route_without_a_secret_cannot_get_around_the_token(login):
    with pytest.raises(ValidationError, match="through the route port"):
        require_token(Options(cluster=ClusterOptions(port=6222, **login)), "secret")
    on_loopback = Options(cluster=ClusterOptions(host="127.0.0.1", port=6222, **login))
    assert require_token(on_loopback, "secret").fleet.client_token == "secret"
