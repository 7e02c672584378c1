"""Chooses the configuration of a container whose command names a default one."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final

_ORIGINALS: Final = "/usr/share/natsfleet"
_SERVICE_CONFIG: Final = "/etc/natsfleet/service.conf"
_DEFAULT_CONFIGS: Final = ("/etc/nats/nats-server.conf", "/nats-server.conf")
"""The paths in the official image's `alpine` and `scratch` variants."""


def choose_config(path: str, *, has_token: bool, is_replaced: Callable[[str], bool]) -> str:
    """Prefer a file that the user has mounted over any default, and then the one that uses NATS_TOKEN."""
    if path not in _DEFAULT_CONFIGS:
        return path
    replaced = filter(is_replaced, (path, *_DEFAULT_CONFIGS, _SERVICE_CONFIG))
    return next(replaced, _SERVICE_CONFIG if has_token else path)


def differs_from_original(path: str) -> bool:
    """Return whether a default configuration is not the image's. Starting with an unreadable one reports its error."""
    original = os.path.join(_ORIGINALS, "service.conf" if path == _SERVICE_CONFIG else "container.conf")
    try:
        with open(path, "rb") as file, open(original, "rb") as original_file:
            return file.read() != original_file.read()
    except FileNotFoundError:
        return False  # a mounted directory hides it
    except OSError:
        return True
