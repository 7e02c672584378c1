"""Parsing of `host:port` addresses."""

from __future__ import annotations


def is_ip_address(host: str) -> bool:
    """Return whether `host` looks like an IP address rather than a hostname."""
    return ":" in host or host.replace(".", "").isdigit()


def split_host_port(text: str) -> tuple[str, str] | None:
    """Split at the last colon and strip IPv6 brackets. Return None if the address is malformed."""
    host, colon, port = text.rpartition(":")
    if not colon or set("[]") & set(port):
        return None
    if host.startswith("["):
        host = host[1:-1] if host.endswith("]") else "["
    elif ":" in host:
        return None
    return None if set("[]") & set(host) else (host, port)


def join_host_port(host: str, port: int) -> str:
    """Format `host:port`, bracketing an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
