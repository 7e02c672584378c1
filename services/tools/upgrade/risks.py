"""Changes that would open a cluster, move it or split it. A rollout makes them only if `--allow-change` names them."""

from __future__ import annotations

from typing import NamedTuple, TypedDict


class Risk(NamedTuple):
    """`name` is the value for `--allow-change`, and `text` says what would happen."""

    name: str
    text: str


class Summary(TypedDict, total=False):
    """The output of `natsfleet server --summary`."""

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
    listeners: dict[str, str]
    route_logins: list[str]
    accepted_route_logins: list[str]
    leafnode_users: list[str]
    max_file_store: int
    max_memory_store: int


class StorageUse(TypedDict, total=False):
    """The bytes that a node's file and memory streams hold, as `/varz` names them."""

    storage: int
    memory: int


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
            ("monitoring", "so its scrapers would lose the node"),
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
    if _routes_log_in(running, running) and not (_routes_log_in(running, wanted) and _routes_log_in(wanted, running)):
        text = "changed and unchanged nodes would refuse each other's routes; see docs/howto/replace-secrets.md"
        risks.append(Risk("route_login", text))
    for kind, address in running["listeners"].items() if differs("listeners") else ():
        if (moved := wanted["listeners"].get(kind)) != address:
            risks.append(
                Risk("ports", f"the {kind} listener on {address} would {f'move to {moved}' if moved else 'close'}")
            )
    return risks


def _routes_log_in(dialing: Summary, listening: Summary) -> bool:
    accepted = listening.get("accepted_route_logins")
    return not accepted or all(login in accepted for login in dialing.get("route_logins", ()))


def compare_storage_limits(running: Summary, wanted: Summary, used: StorageUse) -> list[Risk]:
    """Return the risks of new storage limits that the node's streams exceed already."""
    return [
        Risk(name, f"{name} would be {new} bytes and the streams hold {size}, so the node would refuse all messages")
        for name, old, new, size in (
            ("max_file_store", running.get("max_file_store"), wanted.get("max_file_store", -1), used.get("storage", 0)),
            (
                "max_memory_store",
                running.get("max_memory_store"),
                wanted.get("max_memory_store", -1),
                used.get("memory", 0),
            ),
        )
        if new != old and 0 <= new < size
    ]


def changes_store_key(running: Summary, wanted: Summary) -> bool:
    """Return whether the node would rewrite its store with a key that the running configuration lacks."""
    return wanted.get("key", "") != running.get("key", wanted.get("key", ""))
