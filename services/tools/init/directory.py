"""A directory of secrets. Each is generated once and readable only by its owner."""

from __future__ import annotations

import os
import secrets
from collections.abc import Callable
from pathlib import Path

from services.shared.files.atomic_write import write_atomically
from services.shared.files.text import decode_trimmed_lines
from services.shared.identity import nkeys


class SecretsDirectory:
    """Reads and writes secrets in a directory, which is created if necessary."""

    def __init__(self, path: Path) -> None:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._path = path

    def write(self, name: str, text: str) -> None:
        """Replace a file atomically."""
        write_atomically(str(self._path / name), f"{text.strip()}\n".encode())

    def read_or_create(self, name: str, generate: Callable[[], str]) -> str:
        """Return a file's contents, generating them on first use."""
        if not (self._path / name).exists():
            self.write(name, generate())
        return decode_trimmed_lines((self._path / name).read_bytes()).strip()

    def password(self, name: str) -> str:
        """Return the named password, generating it on first use."""
        return self.read_or_create(f"{name}.password", lambda: secrets.token_hex(24))

    def seed(self, name: str, kind: nkeys.KeyKind) -> str:
        """Return the named nkey seed, generating it on first use."""
        return self.read_or_create(f"{name}.nk", lambda: nkeys.generate(kind, entropy=os.urandom(nkeys.RAW_BYTES)))
