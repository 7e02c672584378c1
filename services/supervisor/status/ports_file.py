"""The ports file, which lets scripts discover the ports of a server started with port `-1`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from services.shared.config.urls.host_port import join_host_port

WILDCARD_HOSTS = frozenset({"", "0.0.0.0", "::"})


def ports_file_name(*, program: str, pid: int) -> str:
    """Return `<program>_<pid>.ports`."""
    return f"{program}_{pid}.ports"


def build_listener_urls(*, scheme: str, bound_host: str, port: int, local_hosts: Sequence[str]) -> list[str]:
    """Return a listener's URLs. A wildcard host expands to every local address."""
    hosts = local_hosts if bound_host in WILDCARD_HOSTS else [bound_host]
    return [f"{scheme}://{join_host_port(host, port)}" for host in hosts]


def encode_ports_file(entries: Mapping[str, Sequence[str]]) -> str:
    """Encode the entries as compact JSON, preserving their order."""
    import json  # lazy: only needed with `ports_file_dir`

    return json.dumps({name: list(addresses) for name, addresses in entries.items()}, separators=(",", ":"))
