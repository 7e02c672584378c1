"""How a separately started role finds the router, and how the two authenticate each other.

The router sends a `Challenge`, the role a `Login`, the router a `Welcome`, each as one line of JSON. Both sides prove
that they know the token by an HMAC over both nonces, so the token is never sent. Without a token, the link must be a
Unix socket and both processes must run as the same user. All functions block, for at most `TIMEOUT_S` per line.

See `docs/design/roles.md#role-links`.
"""

from __future__ import annotations

import errno
import hashlib
import hmac
import os
import socket
import stat
import time
from collections.abc import Callable
from typing import Final, TypeVar

import msgspec

from natsfleet.shared.config.options.node import LinkAddress, Options
from natsfleet.shared.linux.sockets import enable_keepalive, format_abstract_address, read_peer_uid
from natsfleet.shared.net.listeners import ListenError, open_listener
from natsfleet.shared.process.role_plan import Identity
from natsfleet.shared.role_link.fd_passing import enlarge_send_buffer
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

VERSION: Final = 1
TIMEOUT_S: Final = 3.0
_LINE_BYTES_MAX: Final = 4096
_KEEPALIVE_S: Final = 2
_KEEPALIVE_PROBES: Final = 4

Line = TypeVar("Line")


class HandshakeError(OSError):
    """Either side rejected the handshake."""


class Challenge(msgspec.Struct):
    """The router's first line."""

    nonce: str


class Login(msgspec.Struct):
    """The role's response to the challenge."""

    version: int
    role: str
    nonce: str
    proof: str


class Welcome(msgspec.Struct):
    """The router's response: an error, or its own proof and the node's identity."""

    error: str = ""
    proof: str = ""
    server_id: str = ""
    server_name: str = ""


def router_address(options: Options) -> LinkAddress:
    """Return the router's link address. The default is an abstract Unix socket derived from the client listener."""
    if (configured := options.fleet.role_link.address) is not None:
        return configured
    config = os.path.realpath(options.config_file) if options.port < 0 else ""
    node = f"{options.server_name} {options.host} {options.port} {config}"
    return LinkAddress(path=f"@natsfleet-{hashlib.sha256(node.encode()).hexdigest()[:16]}")


def listen(address: LinkAddress, *, token: str) -> socket.socket:
    """Open the router's non-blocking listener, or raise OSError."""
    if not address.path:
        try:
            return socket.socket(fileno=open_listener(name="role link", host=address.host, port=address.port).fd)
        except ListenError as error:
            raise OSError(str(error)) from error
    is_file = not address.path.startswith("@")
    if is_file:
        _remove_stale(address)
    listener = socket.socket(socket.AF_UNIX)
    try:
        listener.bind(_unix_name(address))
        if is_file:
            os.chmod(address.path, 0o666 if token else 0o600)
        listener.listen()
    except OSError:
        listener.close()
        raise
    listener.setblocking(False)
    return listener


def _remove_stale(address: LinkAddress) -> None:
    """Remove a socket file left by a router that has exited."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        if probe.connect_ex(address.path) == errno.ECONNREFUSED and stat.S_ISSOCK(os.lstat(address.path).st_mode):
            os.unlink(address.path)


def _unix_name(address: LinkAddress) -> str:
    return format_abstract_address(address.path[1:]) if address.path.startswith("@") else address.path


def connect(address: LinkAddress) -> socket.socket:
    """Connect to the router, or raise OSError."""
    if not address.path:
        return socket.create_connection((address.host, address.port), TIMEOUT_S)
    link = socket.socket(socket.AF_UNIX)
    try:
        link.settimeout(TIMEOUT_S)
        link.connect(_unix_name(address))
    except OSError:
        link.close()
        raise
    return link


def log_in(link: socket.socket, *, role: str, token: str) -> Welcome:
    """Run the role's side of the handshake. Raise OSError on failure."""
    challenge, nonce = _read(link, Challenge), os.urandom(16).hex()
    _write(link, Login(VERSION, role, nonce, _proof(token, "login", role, challenge.nonce, nonce)))
    welcome = _read(link, Welcome)
    if welcome.error:
        raise HandshakeError(f"the router refused the link: {welcome.error}")
    expected = _proof(token, "welcome", welcome.server_id, challenge.nonce, nonce)
    if reason := _check_proof(link, token=token, provided=welcome.proof, expected=expected):
        raise HandshakeError(reason)
    _prepare(link)
    return welcome


def authenticate_role(link: socket.socket, *, token: str, identity: Identity, check_role: Callable[[str], str]) -> str:
    """Run the router's side of the handshake and return the role name. Raise OSError on failure.

    `check_role` returns a reason to reject an authenticated role, or an empty string.
    """
    nonce = os.urandom(16).hex()
    _write(link, Challenge(nonce))
    login = _read(link, Login)
    expected = _proof(token, "login", login.role, nonce, login.nonce)
    if login.version != VERSION:
        reason = f"the role speaks link version {login.version} and the router {VERSION}; run one release in all roles"
    else:
        reason = _check_proof(link, token=token, provided=login.proof, expected=expected) or check_role(login.role)
    if reason:
        _write(link, Welcome(error=reason))
        raise HandshakeError(reason)
    proof = _proof(token, "welcome", identity.server_id, nonce, login.nonce)
    _write(link, Welcome(proof=proof, server_id=identity.server_id, server_name=identity.server_name))
    _prepare(link)
    return login.role


def _proof(token: str, *parts: str) -> str:
    return hmac.new(token.encode(), " ".join(parts).encode(), hashlib.sha256).hexdigest()


def _check_proof(link: socket.socket, *, token: str, provided: str, expected: str) -> str:
    if not hmac.compare_digest(provided.encode(), expected.encode()):
        return "the router and the role have different values for role_link.token"
    if token:
        return ""
    is_same_user = read_peer_uid(link) == os.geteuid()
    return "" if is_same_user else "the router and the role run as different users; set role_link.token"


def _prepare(link: socket.socket) -> None:
    link.setblocking(False)
    if link.family == socket.AF_UNIX:
        enlarge_send_buffer(link)
        return
    # Role links have no pings, so that a busy or stopped role stays connected. TCP keepalive detects dead hosts.
    enable_keepalive(link, interval_s=_KEEPALIVE_S, probes=_KEEPALIVE_PROBES)


def _write(link: socket.socket, line: msgspec.Struct) -> None:
    link.settimeout(TIMEOUT_S)
    link.sendall(msgspec.json.encode(line) + b"\n")


def _read(link: socket.socket, kind: type[Line]) -> Line:
    """Read one line byte by byte, leaving any later data for the engine."""
    line, deadline = bytearray(), time.monotonic() + TIMEOUT_S
    while not line.endswith(b"\n") and len(line) < _LINE_BYTES_MAX:
        link.settimeout(max(deadline - time.monotonic(), 0.001))
        if not (byte := link.recv(1)):
            raise HandshakeError("the connection was closed during the handshake")
        line += byte
    try:
        return decode_json(bytes(line), kind)
    except InvalidJsonError:
        raise HandshakeError("the other side does not speak the role link protocol") from None
