"""Product name and version constants.

Clients and tools gate features on the server version, so INFO, `/varz` and `-v` report the compatible nats-server
release. natsfleet's version is a separate field.
"""

from __future__ import annotations

from typing import Final

COMPATIBLE_RELEASE: Final = "2.15.1"
"""The nats-server release that natsfleet is compatible with."""

PRODUCT: Final = "natsfleet"
PRODUCT_VERSION: Final = "1.2.0"
"""natsfleet's version. spec/generate.py copies it from pyproject.toml."""

STORE_FORMAT_MIN: Final = 12
"""The oldest stored format that this build writes: that of the previous release. It converts an older store."""
STORE_FORMAT_MAX: Final = 13
"""The newest stored format that this build can read (docs/formats.md)."""

SERVER_PROGRAM: Final = "nats-server"
"""The name that tools expect as process name, message prefix and ports file prefix."""

VERSION_LINE: Final = f"nats-server: v{COMPATIBLE_RELEASE}"
"""The output of `-v`. Client scripts compare the whole line."""
