"""A directory of secrets, and the configuration files that are generated from them. Only its owner can read a secret."""

from __future__ import annotations

import json
import os
import secrets
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final
from urllib.parse import quote

from natsfleet.shared.files.atomic_write import write_atomically
from natsfleet.shared.identity import nkeys
from natsfleet.shared.identity.nkeys import public_key
from natsfleet.shared.wire.text_files import decode_trimmed_lines

NEXT: Final = ".next"
"""The suffix of a value that is accepted, but not in use yet."""
PREVIOUS: Final = ".previous"
"""The suffix of a value that has been replaced, but is still accepted."""
ROUTE_FILE: Final = "route.password"
SYSTEM_FILE: Final = "system.nk"


class SecretsDirectory:
    """Reads and writes secrets in a directory, which is created if necessary."""

    def __init__(self, path: Path) -> None:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._path = path

    def has(self, name: str) -> bool:
        """Return whether a file exists."""
        return (self._path / name).exists()

    def read(self, name: str) -> str:
        """Return a file's contents."""
        return decode_trimmed_lines((self._path / name).read_bytes()).strip()

    def write(self, name: str, text: str) -> None:
        """Replace a file atomically. If root does that, the file belongs to the directory's owner, who runs the node."""
        write_atomically(str(self._path / name), f"{text.strip()}\n".encode())
        if os.geteuid() == 0:
            owner = self._path.stat()
            os.chown(self._path / name, owner.st_uid, owner.st_gid)

    def remove(self, *names: str) -> None:
        """Remove files if they exist."""
        for name in names:
            (self._path / name).unlink(missing_ok=True)

    def read_or_create(self, name: str, generate: Callable[[], str]) -> str:
        """Return a file's contents, generating them on first use."""
        if not self.has(name):
            self.write(name, generate())
        return self.read(name)

    def accepted(self, name: str) -> list[str]:
        """Return the value in use, followed by the other one while the secret is being replaced."""
        names = [name, *filter(self.has, (name + NEXT, name + PREVIOUS))]
        return list(dict.fromkeys(map(self.read, names)))

    def promote(self, name: str, *, source: str, keep_as: str) -> None:
        """Use the value with the suffix `source`, if there is one. Both values are accepted at every moment."""
        if self.has(name + source):
            if (value := self.read(name + source)) != self.read(name):
                self.write(name + keep_as, self.read(name))
                self.write(name, value)
            self.remove(name + source)

    def password(self, name: str) -> str:
        """Return the named password, generating it on first use."""
        return self.read_or_create(f"{name}.password", lambda: secrets.token_hex(24))

    def seed(self, name: str, kind: nkeys.KeyKind) -> str:
        """Return the named nkey seed, generating it on first use."""
        return self.read_or_create(f"{name}.nk", lambda: nkeys.generate(kind, entropy=os.urandom(nkeys.RAW_BYTES)))


def write_routes(hub: SecretsDirectory, addresses: Iterable[str]) -> None:
    """Write `routes.conf` for these HOST:PORT addresses."""
    password, *others = hub.accepted(ROUTE_FILE)
    authorization = {"user": "route", "password": password} | ({"alternate_password": others[0]} if others else {})
    routes = [f"nats://route:{quote(password, safe='')}@{address}" for address in addresses]
    hub.write("routes.conf", format_config(authorization=authorization, routes=routes))


def write_system_users(hub: SecretsDirectory) -> None:
    """Write `system.conf`."""
    hub.write("system.conf", format_config(users=[{"nkey": public_key(seed)} for seed in hub.accepted(SYSTEM_FILE)]))


def format_config(**options: object) -> str:
    """Return these options in the configuration's syntax."""
    return "\n".join(f"{name}: {json.dumps(value, ensure_ascii=False)}" for name, value in options.items())
