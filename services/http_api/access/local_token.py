"""The token with which a caller proves that it can read the server's files, and so needs no credentials."""

from __future__ import annotations

import os
import secrets
from contextlib import suppress
from pathlib import Path
from typing import Final

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.summary import authenticates_clients
from natsfleet.shared.files.atomic_write import write_atomically
from natsfleet.shared.telemetry.log import Logger

FILE_NAME: Final = "http_api.token"
_TOKEN_BYTES: Final = 24


class LocalToken:
    """Only a server that has a `data_dir`, and admits clients without credentials, has one. It outlasts a restart."""

    def __init__(self, log: Logger) -> None:
        self._log = log
        self._token = ""
        self.path = ""

    def prepare(self, options: Options) -> None:
        if self._token or not options.fleet.data_dir or authenticates_clients(options):
            return
        path = os.path.join(options.fleet.data_dir, FILE_NAME)
        token = ""
        with suppress(OSError, ValueError):
            token = Path(path).read_text().strip()
        try:
            if len(token) < _TOKEN_BYTES:
                token = secrets.token_hex(_TOKEN_BYTES)
                os.makedirs(options.fleet.data_dir, mode=0o700, exist_ok=True)
                write_atomically(path, f"{token}\n".encode())
        except OSError as error:
            self._log.warn(f"HTTP API: cannot write the token for callers on this host: {error}")
            return
        self._token = token
        self.path = path
        self._log.info(f"HTTP API: callers on this host need no other credentials than the bearer token in {path}")

    def matches(self, token: str) -> bool:
        return bool(self._token) and secrets.compare_digest(token.encode(), self._token.encode())
