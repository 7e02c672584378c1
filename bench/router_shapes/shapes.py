"""The shapes, their connections and their configuration. This module does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

MAIN_ACCOUNT, MAIN_USER = "A0", "u0"
BYSTANDER, SYSTEM_USER, EXPORTER, DENIED_USER, ADDED_USER = "other", "system", "exporter", "denied", "added"
IMPORTED, MAPPED = "news", "mapped"


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A connection that subscribes to the subjects `s.<name>.0`, `s.<name>.1` and so on."""

    name: str
    subscriptions: int
    user: str = MAIN_USER
    account: str = MAIN_ACCOUNT

    def subject(self, number: int) -> str:
        """Return one of the subjects."""
        return f"s.{self.name}.{number}"

    @property
    def last_subject(self) -> str:
        """The subject that the member subscribes to last."""
        return self.subject(self.subscriptions - 1)


@dataclass(frozen=True, slots=True, kw_only=True)
class Shape:
    """What a server holds. The first client is in the main account, and has `large` subscriptions if that is set."""

    clients: int = 1
    subscriptions_each: int = 1
    large: int = 0
    users: int = 1
    accounts: int = 1
    leafnodes: int = 0

    @property
    def is_configured(self) -> bool:
        """Whether it is the configuration that is large."""
        return self.users > 1 or self.accounts > 1

    def list_clients(self) -> list[Member]:
        """Return the clients, which use the users and the accounts in turn."""
        return [
            Member(
                name=f"c{number}",
                subscriptions=self.large if self.large and not number else self.subscriptions_each,
                user=f"u{number % self.users}",
                account=f"A{number % self.accounts}",
            )
            for number in range(self.clients)
        ]

    def list_leafnodes(self) -> list[Member]:
        """Return the leafnodes, which are all in the main account."""
        return [Member(name=f"l{number}", subscriptions=self.subscriptions_each) for number in range(self.leafnodes)]


def _scaled(size: int, scale: float) -> int:
    return max(round(size * scale), 2)


SHAPES: Mapping[str, Callable[[float], Shape]] = {
    "subscriptions": lambda s: Shape(clients=101, subscriptions_each=_scaled(5_000, s), large=_scaled(500_000, s)),
    "connections": lambda s: Shape(clients=_scaled(20_000, s)),
    "users": lambda s: Shape(clients=_scaled(10_000, s), users=_scaled(10_000, s)),
    "accounts": lambda s: Shape(clients=_scaled(10_000, s), users=_scaled(10_000, s), accounts=_scaled(10_000, s)),
    "leafnodes": lambda s: Shape(leafnodes=_scaled(500, s), subscriptions_each=10, large=_scaled(10_000, s)),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The parts of the main account that a reload changes."""

    has_added_user: bool = False
    import_to: str = "imported"
    map_to: str = "renamed"


def format_accounts(shape: Shape, settings: Settings) -> str:
    """Return the `accounts` block. Each of the shape's accounts imports a stream and a service."""
    exports = f'exports: [ {{ stream: "feed.*" }}, {{ stream: {IMPORTED} }}, {{ service: "help.*" }} ]'
    lines = [
        f"SYS {{ users: [ {_format_user(SYSTEM_USER)} ] }}",
        f"OTHER {{ users: [ {_format_user(BYSTANDER)} ] }}",
        f"HUB {{ users: [ {_format_user(EXPORTER)} ], {exports} }}",
        *(_format_account(shape, number, settings) for number in range(shape.accounts)),
    ]
    return "\n".join(["system_account: SYS", "accounts {", *lines, "}\n"])


def _format_account(shape: Shape, number: int, settings: Settings) -> str:
    users = [
        _format_user(f"u{user}", f'publish: "s.>", subscribe: "s.c{user}.>"' if user >= shape.accounts else "")
        for user in range(number, shape.users, shape.accounts)
    ]
    imports = [
        f'{{ stream: {{ account: HUB, subject: "feed.{number}" }}, to: "s.c{number}.0" }}',
        f'{{ service: {{ account: HUB, subject: "help.{number}" }}, to: "help" }}',
    ]
    mappings = ""
    if number == 0:
        users.append(_format_user(DENIED_USER, 'publish: { deny: "secret.>" }'))
        users += [_format_user(ADDED_USER)] if settings.has_added_user else []
        imports.append(f'{{ stream: {{ account: HUB, subject: {IMPORTED} }}, to: "{settings.import_to}" }}')
        mappings = f', mappings: {{ {MAPPED}: "{settings.map_to}" }}'
    return f"A{number} {{ users: {_format_list(users)}, imports: {_format_list(imports)}{mappings} }}"


def _format_user(name: str, permissions: str = "") -> str:
    return f"{{ user: {name}, password: {name}{f', permissions: {{ {permissions} }}' if permissions else ''} }}"


def _format_list(entries: Sequence[str]) -> str:
    return "\n".join(["[", *entries, "]"])
