"""Credentials do not appear in the `repr` of a struct."""

import pytest
from msgspec import Struct

from natsfleet.shared.cluster.links.handshake import ServerConnect
from natsfleet.shared.config.options.authorization import AuthorizationOptions
from natsfleet.shared.telemetry.redaction import repr_without


class Login(Struct):
    user: str
    password: str

    __repr__ = repr_without("password")


def test_secret_field_is_omitted():
    assert repr([Login("app", "s3cret")]) == "[Login(user='app')]"


def test_configured_credentials_are_omitted():
    assert "s3cret" not in repr(AuthorizationOptions(password="s3cret", token="s3cret"))


def test_misspelled_secret_field_is_an_error():
    class Misspelled(Login):
        __repr__ = repr_without("pasword")

    with pytest.raises(AttributeError, match="no field 'pasword'"):
        repr(Misspelled("app", "s3cret"))


def test_gateway_password_is_omitted():
    assert "s3cret" not in repr(ServerConnect(gateway="east", user="app", password="s3cret"))
