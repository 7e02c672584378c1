"""Decides which browsers may log in.

The session token is sent in a header that the page sets, never in a cookie, so another site cannot use a session. What
remains is to keep other sites from logging in, which needs no credentials on a server without authentication.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_address
from typing import NamedTuple
from urllib.parse import urlsplit


class LoginPolicy(NamedTuple):
    """If the port `is_published_on_loopback`, a container engine forwards the host's loopback to it, and nothing else."""

    is_offered: bool
    is_published_on_loopback: bool


class Visitor(NamedTuple):
    """The sender of a request. The names of its `headers` are in lower case."""

    ip: str
    is_tls: bool
    headers: Mapping[str, str]


def _is_loopback(host: str) -> bool:
    try:
        address = ip_address(host)
    except ValueError:
        return host == "localhost"
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback


def is_local(visitor: Visitor, policy: LoginPolicy) -> bool:
    """Return whether a browser on this host has asked for a loopback name. After DNS rebinding, it asks for another."""
    try:
        host = urlsplit(f"//{visitor.headers.get('host', '')}").hostname or ""
    except ValueError:
        return False
    is_proxied = any(name in visitor.headers for name in ("forwarded", "x-forwarded-for", "x-real-ip"))
    return _is_loopback(host) and not is_proxied and (policy.is_published_on_loopback or _is_loopback(visitor.ip))


def why_no_login(visitor: Visitor, policy: LoginPolicy) -> str:
    """Return why this visitor is not offered a login, or an empty string."""
    if not policy.is_offered:
        return "The login is off. To offer it, set fleet { console { login: true } }."
    if not visitor.is_tls and not is_local(visitor, policy):
        return "The login works only over HTTPS, or at localhost on the server's own host."
    return ""


def why_refused(visitor: Visitor, policy: LoginPolicy) -> str:
    """Return why this visitor's request must not log in or use a session, or an empty string."""
    headers = visitor.headers
    own_origin = f"{'https' if visitor.is_tls else 'http'}://{headers.get('host', '')}"
    if headers.get("origin", own_origin) != own_origin or headers.get("sec-fetch-site", "same-origin") != "same-origin":
        return "The request comes from another site."
    # A browser sends this type to another origin only after a preflight request, which is never granted.
    if headers.get("content-type", "").partition(";")[0].strip() != "application/json":
        return "The request must have the type application/json."
    return why_no_login(visitor, policy)
