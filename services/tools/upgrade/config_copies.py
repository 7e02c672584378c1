"""Keeps the configuration files that a change replaces, and puts them back.

A copy stays beside its file, because it may hold secrets. This module's source runs on a node's host, so it imports only
the standard library.
"""

import base64
import os
from typing import NamedTuple

PREVIOUS = ".previous"
REJECTED = ".rejected"


class Replaced(NamedTuple):
    """A file that differs from the one in use. `content` is the latter in base64, or None if the file is new."""

    path: str
    content: str | None
    mode: int


def keep(files: list[Replaced], *, outdated: list[str]) -> None:
    """Save the contents in use, and delete the copies of an earlier change."""
    for path in outdated:
        if os.path.exists(path + PREVIOUS):
            os.unlink(path + PREVIOUS)
    for path, content, mode in files:
        if content is not None:
            # A copy is private, unless it will take the place of a file that has been deleted.
            _write_copy(
                path + PREVIOUS, base64.b64decode(content), like=path, mode=0o600 if os.path.exists(path) else mode
            )


def restore(*, changed: list[str], added: list[str]) -> None:
    """Put back the `changed` files and set aside the `added` ones. What the operator wrote is kept. This can be repeated."""
    for path in added:
        if os.path.exists(path):
            os.replace(path, path + REJECTED)
    for path in changed:
        if not os.path.exists(path + PREVIOUS):
            continue
        if not os.path.exists(path):
            os.replace(path + PREVIOUS, path)
            continue
        with open(path + PREVIOUS, "rb") as copy, open(path, "r+b") as file:
            previous, rejected = copy.read(), file.read()
            if rejected != previous:
                _write_copy(path + REJECTED, rejected, like=path, mode=os.stat(path).st_mode & 0o777)
                # The file is overwritten in place, because a container may have mounted it.
                file.seek(0)
                file.write(previous)
                file.truncate()
                os.fsync(file.fileno())
        os.unlink(path + PREVIOUS)


def _write_copy(path: str, content: bytes, *, like: str, mode: int) -> None:
    owner = os.stat(like if os.path.exists(like) else os.path.dirname(like))
    with open(os.open(f"{path}.new", os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW, 0o600), "wb") as file:
        file.write(content)
        file.flush()
        if os.geteuid() == 0:
            os.fchown(file.fileno(), owner.st_uid, owner.st_gid)
        has_same_group = os.fstat(file.fileno()).st_gid == owner.st_gid
        os.fchmod(file.fileno(), mode if has_same_group else mode & ~0o070)
        os.fsync(file.fileno())
    os.replace(f"{path}.new", path)
