"""What the requests of a logged-in user have in common."""

from __future__ import annotations

import re
from typing import Final

from msgspec import Struct

from services.shared.client.errors import CommandError
from services.shared.wire.jetstream_values import is_valid_name

KEY_OPERATION: Final = "KV-Operation"
_KEY: Final = re.compile(r"[-/_=a-zA-Z0-9]+(\.[-/_=a-zA-Z0-9]+)*")


class Request(Struct, frozen=True, kw_only=True, tag_field="action", forbid_unknown_fields=True):
    """`account` is that of the page. Streams of different accounts can share a name, so it must be the user's."""

    account: str = ""


def check_name(name: str) -> str:
    """Return a name that is safe as one token of a subject, or raise CommandError."""
    if not name or not is_valid_name(name):
        raise CommandError(f"{name!r} is not a valid name")
    return name


def check_key(stream: str, key: str) -> str:
    """Return the subject of a key, or the start of all such subjects if it is empty. Raise CommandError."""
    if not check_name(stream).startswith("KV_"):
        raise CommandError(f"{stream} is not a key-value bucket")
    if key and not _KEY.fullmatch(key):
        raise CommandError(f"{key!r} is not a valid key; it may have letters, digits and - / _ = .")
    return f"$KV.{stream.removeprefix('KV_')}.{key}"
