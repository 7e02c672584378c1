"""Parse the options of a client's CONNECT.

This runs for every connection, so it decodes once and loops once over the fields. Unknown fields are ignored, names are
case-insensitive, `null` leaves a field unchanged, and a second CONNECT is merged over the first.
"""

from __future__ import annotations

import re
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.auth.errors import MalformedConnectError
from natsfleet.shared.telemetry.redaction import repr_without
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, parse_json

_JWT_START: Final = re.compile(r"(?:[Bb]earer |\ufeff)?(?:eyJ|eyA|ewo|ew0)[\w=-]{12,}\.", re.ASCII)
_INT_MIN: Final = -(1 << 63)
_INT_MAX: Final = (1 << 63) - 1


class ConnectOptions(Struct, frozen=True, kw_only=True):
    """The fields of CONNECT. The defaults apply to a client that never sends one.

    Secrets and signatures are excluded from `repr`.
    """

    verbose: bool = True
    pedantic: bool = True
    echo: bool = True
    tls_required: bool = False
    protocol: int = 0
    headers: bool = False
    no_responders: bool = False
    name: str = ""
    lang: str = ""
    version: str = ""
    user: str = ""
    password: str = ""
    auth_token: str = ""
    jwt: str = ""
    sig: str = ""
    nkey: str = ""
    proxy_sig: str = ""
    account: str = ""
    new_account: bool = False
    mqtt_client: str = ""
    """The client ID of an MQTT client."""

    __repr__ = repr_without("password", "auth_token", "jwt", "sig", "proxy_sig")

    @property
    def issued_token(self) -> str:
        """The token or the password, if it may be a JWT of an identity provider."""
        return next(filter(looks_like_jwt, (self.auth_token, self.password)), "")


def looks_like_jwt(text: str) -> bool:
    """Return whether the text starts with a JSON object in base64 and a dot, or with a common mistake before that."""
    return _JWT_START.match(text) is not None


DEFAULT_CONNECT_OPTIONS: Final = ConnectOptions()
"""Options assumed for a client that never sends CONNECT."""

_FIELDS: Final[dict[str, tuple[str, type]]] = {
    "verbose": ("verbose", bool),
    "pedantic": ("pedantic", bool),
    "echo": ("echo", bool),
    "tls_required": ("tls_required", bool),
    "protocol": ("protocol", int),
    "headers": ("headers", bool),
    "no_responders": ("no_responders", bool),
    "name": ("name", str),
    "lang": ("lang", str),
    "version": ("version", str),
    "user": ("user", str),
    "pass": ("password", str),
    "auth_token": ("auth_token", str),
    "jwt": ("jwt", str),
    "sig": ("sig", str),
    "nkey": ("nkey", str),
    "proxy_sig": ("proxy_sig", str),
    "account": ("account", str),
    "new_account": ("new_account", bool),
}
_JSON_TYPES: Final[dict[type, str]] = {
    bool: "a boolean",
    int: "an integer",
    float: "a number",
    str: "a string",
    list: "an array",
    dict: "an object",
    type(None): "null",
}


def parse_connect_options(arguments: bytes, *, previous: ConnectOptions = DEFAULT_CONNECT_OPTIONS) -> ConnectOptions:
    """Parse CONNECT arguments and merge them over `previous`.

    Raise MalformedConnectError unless they are a JSON object with correctly typed fields.
    """
    try:
        document = parse_json(arguments)
    except InvalidJsonError as error:
        raise MalformedConnectError(f"CONNECT is not JSON: {error}") from None
    if type(document) is not dict:
        if document is None:
            return previous
        raise MalformedConnectError(f"CONNECT must be an object, found {_JSON_TYPES[type(document)]}")
    changes: dict[str, Any] = {}
    for key, value in document.items():
        spec = _FIELDS.get(key) or _FIELDS.get(key.casefold())
        if spec is None or value is None:
            continue
        name, kind = spec
        if type(value) is not kind:
            raise MalformedConnectError(
                f'CONNECT field "{name}" must be {_JSON_TYPES[kind]}, found {_JSON_TYPES[type(value)]}'
            )
        changes[name] = value
    if not _INT_MIN <= changes.get("protocol", 0) <= _INT_MAX:
        raise MalformedConnectError('CONNECT field "protocol" is out of range')
    return ConnectOptions(**changes) if previous is DEFAULT_CONNECT_OPTIONS else replace(previous, **changes)


def parse_mqtt_connect(arguments: bytes, *, operator_mode: bool) -> ConnectOptions:
    """Parse the JSON that the engine makes of an MQTT CONNECT. The password also serves as token and as JWT."""
    fields = parse_json(arguments)
    password = fields["pass"]
    return ConnectOptions(
        verbose=False,
        pedantic=False,
        user=fields["user"],
        password=password,
        auth_token=password,
        jwt=password if operator_mode else "",
        mqtt_client=fields["mqtt_client"],
    )
