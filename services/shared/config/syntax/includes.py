"""Path resolution and limits for `include`.

An include path is always relative to the including file, even if it starts with a slash. Cycles are rejected, and depth
and file count are limited (nats-server overflows its stack instead).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from natsfleet.shared.config.errors import FileError, ParseError, describe_os_error
from natsfleet.shared.wire.text_files import TextEncodingError, decode_text

DEPTH_MAX: Final = 32
FILES_MAX: Final = 1_000

ReadFile = Callable[[str], bytes]
"""Returns the bytes of a file, or raises OSError."""


def read_text(path: str, read_file: ReadFile) -> str:
    """Read a UTF-8 or UTF-16 file, preserving invalid UTF-8 as surrogates. Raise FileError on failure."""
    try:
        return decode_text(read_file(path), keep_invalid_bytes=True)
    except OSError as error:
        raise FileError(describe_os_error(error, path)) from error
    except TextEncodingError as error:
        raise FileError(f"read {path}: {error}") from None


def resolve(included: str, *, parent: str) -> str:
    """Resolve `included` relative to the file `parent`."""
    from posixpath import dirname, normpath

    return normpath(f"{dirname(parent) or '.'}/{included}")


class IncludeStack:
    """The files being parsed, outermost first, and the total number read."""

    def __init__(self, first: str) -> None:
        self._stack = [first]
        self._files = 1

    def enter(self, path: str) -> None:
        """Push a file. Raise ParseError on a cycle or when a limit is exceeded."""
        if path in map(_normalize, self._stack):
            raise ParseError(f"include cycle: {' -> '.join((*self._stack, path))}")
        if len(self._stack) >= DEPTH_MAX:
            raise ParseError(f"includes are nested deeper than {DEPTH_MAX} files")
        if self._files >= FILES_MAX:
            raise ParseError(f"more than {FILES_MAX} files are included")
        self._stack.append(path)
        self._files += 1

    def leave(self) -> None:
        """Pop the innermost file."""
        self._stack.pop()


def _normalize(path: str) -> str:
    from posixpath import normpath

    return normpath(path)
