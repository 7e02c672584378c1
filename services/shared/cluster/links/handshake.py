"""What the sans-IO handshakes of routes, gateways and leafnodes have in common."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Generic, TypeAlias, TypeVar

from msgspec import Struct

from natsfleet.shared.telemetry.redaction import repr_without

_Outcome = TypeVar("_Outcome")


class Credentials(Struct, frozen=True, kw_only=True):
    """A username and password; empty if unset. A listener also accepts `alternate_password`."""

    user: str = ""
    password: str = ""
    alternate_password: str = ""

    __repr__ = repr_without("password", "alternate_password")


class ServerConnect(Struct, frozen=True, kw_only=True):
    """The CONNECT of a route or gateway. `gateway` is the cluster name that a gateway sends."""

    gateway: str
    user: str
    password: str

    __repr__ = repr_without("password")


class StartTls(Struct, frozen=True, kw_only=True):
    """The caller must run the TLS handshake, starting with the bytes in `received`, then call `on_tls_established`."""

    received: bytes


class StartCompression(Struct, frozen=True, kw_only=True):
    """Enable compression in both directions after sending the pending `output`.

    `received` is compressed input that was already read. `info_line` is the first data to send compressed.
    """

    mode: str
    received: bytes
    info_line: bytes = b""


class CheckPassword(Struct, frozen=True, kw_only=True):
    """Asks the caller to run a slow bcrypt check and pass the result to `on_password_checked`."""

    hash: str
    password: str

    __repr__ = repr_without("hash", "password")


Request: TypeAlias = StartTls | StartCompression | CheckPassword
"""I/O that a handshake needs before it can go on."""


class Handshake(ABC, Generic[_Outcome]):
    """One side of a handshake. The caller sends and clears `output`.

    A step is an outcome, a `Request`, or None if more input is needed. A subclass overrides the `on_` methods of the
    requests that it makes.
    """

    __slots__ = ("output",)
    output: bytes

    @abstractmethod
    def receive(self, data: bytes) -> _Outcome | Request | None:
        """Process input and return the next step."""

    def on_tls_established(self) -> _Outcome | Request | None:
        raise AssertionError("this handshake does not start TLS")

    def on_password_checked(self, matches: bool, /) -> _Outcome | Request | None:
        raise AssertionError("this handshake checks no password")

    def on_compression_started(self, mode: str) -> None:
        """Learn the S2 mode that is in use."""


def check_credentials(expected: Credentials, connect: ServerConnect) -> bool | CheckPassword:
    """Check the credentials in CONNECT. Return `CheckPassword` if a bcrypt check is needed."""
    if not expected.user:
        return True
    from natsfleet.shared.identity.passwords import is_bcrypt, matches_plain

    user = matches_plain(stored=expected.user, provided=connect.user)
    if (
        user
        and expected.alternate_password
        and matches_plain(stored=expected.alternate_password, provided=connect.password)
    ):
        return True
    if user and is_bcrypt(expected.password):
        return CheckPassword(hash=expected.password, password=connect.password)
    return matches_plain(stored=expected.password, provided=connect.password) and user
