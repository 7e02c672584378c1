"""The resolver directory: one `<account public key>.jwt` file per account, as in nats-server."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final

from natsfleet.shared.files.atomic_write import fsync_directory, write_atomically
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.wire.text_files import TextEncodingError, decode_text

_SUFFIX: Final = ".jwt"
_DELETED: Final = ".deleted"
_HARD_DELETES: Final = "hard-deletes"
"""This subdirectory has the records of hard deletes, which leave no file among the JWTs."""


def read_jwt_files(directory: str) -> dict[str, str]:
    """Return the JWTs by account. A missing directory has none; other failures raise OSError."""
    return _read_files(directory, _SUFFIX)


def read_deleted_jwts(directory: str) -> dict[str, str]:
    """Return what deletes have left behind, by account. May raise OSError.

    That is the operator's request. Release 1.2.0, and nats-server before 2.15.4, left the account's last JWT instead.
    """
    soft = _read_files(directory, _SUFFIX + _DELETED)
    hard = _read_files(os.path.join(directory, _HARD_DELETES), _SUFFIX + _DELETED)
    return soft | hard


def _read_files(directory: str, suffix: str) -> dict[str, str]:
    tokens = {}
    try:
        names = sorted(os.listdir(directory))
    except FileNotFoundError:
        return {}
    for name in names:
        account = name.removesuffix(suffix)
        if account != name and is_public(account, KeyKind.ACCOUNT):
            tokens[account] = _read(os.path.join(directory, name))
    return tokens


def _read(path: str) -> str:
    with open(path, "rb") as file:
        return decode_jwt(file.read())


def decode_jwt(raw: bytes) -> str:
    """Return the JWT in a file or message, without byte order mark, white space, and BEGIN and END lines.

    Content that is not text is passed on, to fail validation.
    """
    try:
        text = decode_text(raw)
    except TextEncodingError:
        return raw.decode(errors="replace")
    lines = (line.strip() for line in text.splitlines())
    return "".join(line for line in lines if not (line.startswith("---") and " " in line))


def write_jwt_file(directory: str, account: str, token: str, *, syncs_directory: bool = True) -> None:
    """Write a JWT atomically and fsync it, as `write_atomically` does. May raise OSError."""
    write_atomically(os.path.join(directory, account + _SUFFIX), token.encode(), syncs_directory=syncs_directory)


def record_delete(directory: str, account: str, request: str, *, is_hard: bool) -> None:
    """Durably keep the operator's request to delete an account, in place of any earlier record. May raise OSError."""
    name = account + _SUFFIX + _DELETED
    subdirectory = os.path.join(directory, _HARD_DELETES)
    if is_hard:
        os.makedirs(subdirectory, exist_ok=True)
        fsync_directory(directory)
    write_atomically(os.path.join(subdirectory if is_hard else directory, name), request.encode())
    other = directory if is_hard else subdirectory
    with suppress(FileNotFoundError):
        os.unlink(os.path.join(other, name))
        fsync_directory(other)


def delete_jwt_file(directory: str, account: str) -> None:
    """Delete a JWT file durably. May raise OSError."""
    os.unlink(os.path.join(directory, account + _SUFFIX))
    fsync_directory(directory)
