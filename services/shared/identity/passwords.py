"""Verification of plaintext and bcrypt-hashed passwords and tokens.

bcrypt is slow by design, so it has a separate function that callers run off the event loop.
"""

from __future__ import annotations

from typing import Final

BCRYPT_PASSWORD_BYTES: Final = 72
"""bcrypt ignores everything after this many bytes."""

_BCRYPT_PREFIXES: Final = ("$2a$", "$2b$", "$2x$", "$2y$")


def is_bcrypt(stored: str) -> bool:
    """Return whether the stored secret is a bcrypt hash."""
    return (
        stored.startswith(_BCRYPT_PREFIXES) and stored[4:6].isdecimal() and stored[4:6].isascii() and stored[6:7] == "$"
    )


def matches_plain(*, stored: str, provided: str) -> bool:
    """Compare two secrets in constant time."""
    # Imported lazily because it loads OpenSSL.
    from hmac import compare_digest

    return compare_digest(_bytes(stored), _bytes(provided))


def matches_bcrypt(*, stored: str, provided: str) -> bool:
    """Return whether `provided` matches the hash. A malformed hash matches nothing.

    This takes milliseconds to seconds; call it from a worker thread.
    """
    import bcrypt

    try:
        return bcrypt.checkpw(_bytes(provided)[:BCRYPT_PASSWORD_BYTES], _bytes(stored))
    except ValueError:
        return False


def _bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")
