"""A directory of secrets. Each is generated once and readable only by its owner."""

from __future__ import annotations

import os
import secrets
from collections.abc import Callable
from pathlib import Path

from services.shared.identity import nkeys
from services.shared.runtime.durable_file import replace_durably


class SecretsDirectory:
    """Created if it is missing."""

    def __init__(self, path: Path) -> None:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._path = path

    def write(self, name: str, text: str) -> None:
        """Replaces a file atomically."""
        replace_durably(str(self._path / name), f"{text.strip()}\n".encode())

    def keep(self, name: str, generate: Callable[[], str]) -> str:
        """The file's content, generated on first use."""
        if not (self._path / name).exists():
            self.write(name, generate())
        return (self._path / name).read_text(encoding="utf-8-sig").strip()

    def password(self, name: str) -> str:
        """A random password."""
        return self.keep(f"{name}.password", lambda: secrets.token_hex(24))

    def seed(self, name: str, kind: nkeys.KeyKind) -> str:
        """An nkey seed."""
        return self.keep(f"{name}.nk", lambda: nkeys.generate(kind, entropy=os.urandom(nkeys.RAW_BYTES)))
