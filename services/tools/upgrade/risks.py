"""Changes that would open a cluster, move it or split it. A rollout makes them only if `--allow-change` names them."""

from __future__ import annotations

from typing import NamedTuple, TypedDict


class Risk(NamedTuple):
    """`name` is the value for `--allow-change`, and `text` says what would happen."""

    name: str
    text: str


class Summary(TypedDict, total=False):
    """The output of `natsfleet server --summary`. Of a node of release 1.0.0 or earlier, only a part is known."""

    server_name: str
    store_dir: str
    domain: str
    authenticates_clients: bool
    requires_tls: bool
    cluster_name: str
    has_route_tls: bool
    monitoring: str
    key: str
    previous_key: str


def compare_summaries(running: Summary, wanted: Summary, *, needs_restart: bool) -> list[Risk]:
    """Return the risks of replacing one configuration with another."""

    def differs(field: str) -> bool:
        return field in running and field in wanted and running.get(field) != wanted.get(field)

    risks = [
        Risk(field, f"{field} would change from {running.get(field)!r} to {wanted.get(field)!r}, {consequence}")
        for field, consequence in (
            ("server_name", "so the cluster would not know the node"),
            ("store_dir", "so the node would lose sight of its streams"),
            ("domain", "so the node would leave its JetStream cluster"),
            ("cluster_name", "so the node would leave its cluster"),
            ("monitoring", "so this command could not see the node again"),
        )
        if differs(field)
    ]
    if differs("authenticates_clients") and not wanted["authenticates_clients"]:
        risks.append(Risk("authentication", "clients could connect without credentials"))
    if differs("requires_tls") and not wanted["requires_tls"]:
        risks.append(Risk("tls", "clients could connect without TLS"))
    if differs("has_route_tls") and needs_restart:
        text = "a restarted node could not join the others; change `cluster { tls }` by itself, which a reload applies"
        risks.append(Risk("route_tls", text))
    if differs("key") and running["key"] not in ("", wanted["previous_key"]):
        risks.append(
            Risk(
                "encryption",
                "the node could not read its encrypted store; to change `key`, give the old one as `prev_key`",
            )
        )
    return risks


def changes_store_key(running: Summary, wanted: Summary) -> bool:
    """Return whether the node would rewrite its store with a key that the running configuration lacks."""
    return wanted.get("key", "") != running.get("key", wanted.get("key", ""))
