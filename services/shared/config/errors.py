"""Configuration errors. Their `str()` matches what nats-server prints after `nats-server: `."""

from __future__ import annotations

from types import TracebackType
from typing import Final, NamedTuple

MISSING_VARIABLE: Final = "can not be found"


class ConfigError(Exception):
    """Base class of configuration errors."""


class ParseError(ConfigError):
    """A syntax error, undefined variable or failed include. Parsing stops at the first one."""


def explain_missing_variable(text: str) -> str:
    """Complete an error that a running node's variables have led to, if one of them is missing."""
    hint = " in the running node's environment, which changes only when the node is started with another"
    return text + hint * text.endswith(MISSING_VARIABLE)


class NullSecretError(ParseError):
    """A file has null as a password, token or encryption key. nats-server would take the text `null` as that secret."""


class FileError(ConfigError):
    """The configuration file itself could not be read."""


class ValidationError(ConfigError):
    """Options conflict. Checked at startup, on reload and by `-t`."""


class Position(NamedTuple):
    """A source position. `line` is 1-based; `column` is 0-based on line 1 and 1-based on other lines."""

    file: str
    line: int
    column: int

    def __str__(self) -> str:
        return f"{self.file}:{self.line}:{self.column}"


class InvalidOptionsError(ConfigError):
    """All errors and warnings for a file. Warnings alone do not prevent startup."""

    def __init__(self, *, warnings: tuple[str, ...], errors: tuple[str, ...]) -> None:
        super().__init__(warnings, errors)
        self.warnings = warnings
        self.errors = errors

    def __str__(self) -> str:
        return "".join(f"{line}\n" for line in (*self.warnings, *self.errors))


class OptionError(Exception):
    """One invalid option. Always caught within this package and added to `Diagnostics`."""

    def __init__(self, message: str, *, at: Position) -> None:
        super().__init__(message)
        self.message = message
        self.at = at


class Diagnostics:
    """Collects warnings and errors in file order."""

    def __init__(self) -> None:
        self._warnings: list[str] = []
        self._errors: list[str] = []

    @property
    def error_count(self) -> int:
        return len(self._errors)

    def add_error(self, message: str, *, at: Position) -> None:
        """Record an error that prevents startup."""
        self._errors.append(f"{at}: {message}")

    def collecting(self) -> Diagnostics:
        """In a `with` statement, record an OptionError that ends the block, so that the next entry is still checked."""
        return self

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: TracebackType | None) -> bool:
        if isinstance(error, OptionError):
            self.add_error(error.message, at=error.at)
            return True
        return False

    def warn(self, field: str, reason: str, *, at: Position) -> None:
        """Warn about a field that is accepted but misused."""
        self._warnings.append(f'{at}: invalid use of field "{field}": {reason}')

    def warn_value(self, reason: str, *, at: Position) -> None:
        """Warn that a value was replaced by another."""
        self._warnings.append(f"{at}: {reason}")

    def warn_empty(self, file: str) -> None:
        """Warn that the file has no options."""
        self._warnings.append(f"{file}: config has no values or is empty")

    def to_error(self) -> InvalidOptionsError | None:
        """Return the collected errors and warnings, or None if there are none."""
        if not self._warnings and not self._errors:
            return None
        return InvalidOptionsError(warnings=tuple(self._warnings), errors=tuple(self._errors))


def describe_os_error(error: OSError, path: str) -> str:
    """Format an OS error like nats-server: `open F: no such file or directory`."""
    reason = (error.strerror or str(error)).lower()
    verb = "read" if isinstance(error, IsADirectoryError) else "open"
    return f"{verb} {path}: {reason}"
