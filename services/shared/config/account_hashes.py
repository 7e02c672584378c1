"""Replaces the tokens `{{account-hash()}}`, `{{account-hash-import()}}` and `{{account-hash-leaf-remote()}}`.

Each stands for the hash of an account's name, as in a qualified ack subject. They are replaced once, before a subject is
validated, so the engine never sees them.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

if TYPE_CHECKING:
    from natsfleet.shared.config.options.imports_exports import Export, Import
    from natsfleet.shared.config.options.leafnodes import RemoteOptions

_FUNCTION: Final = re.compile(
    r"\{\{\s*account-hash(?P<suffix>|-import|-leaf-remote)\s*\((?P<arguments>[^()]*)\)\s*\}\}", re.IGNORECASE | re.ASCII
)


class AccountHashError(ValueError):
    """A function cannot be replaced. The message names it."""

    def __init__(self, reason: str, token: str) -> None:
        super().__init__(f"invalid mapping destination: {reason} in {token}")


class AccountNames(NamedTuple):
    """The account that each function stands for. An empty name makes the function an error, and None leaves it."""

    own: str = ""
    exporter: str = ""
    leaf_remote: str | None = ""


def expand_hashes(subject: str, names: AccountNames) -> str:
    """Return the subject with each function replaced. Raise AccountHashError."""
    if "{{" not in subject:
        return subject
    return ".".join(_expand_token(token, names) for token in subject.split("."))


def expand_export(export: Export, account: str) -> Export:
    """Replace the functions in an export of `account`. Raise AccountHashError."""
    return replace(export, subject=expand_hashes(export.subject, AccountNames(own=account)))


def expand_import(imported: Import, account: str) -> Import:
    """Replace the functions in an import of `account`. Raise AccountHashError."""
    names = AccountNames(own=account, exporter=imported.account)
    return replace(imported, subject=expand_hashes(imported.subject, names), to=expand_hashes(imported.to, names))


def expand_deny_rules(remote: RemoteOptions, names: AccountNames) -> RemoteOptions:
    """Replace the functions in `deny_imports` and `deny_exports`. Raise AccountHashError."""
    return replace(
        remote,
        deny_imports=tuple(expand_hashes(subject, names) for subject in remote.deny_imports),
        deny_exports=tuple(expand_hashes(subject, names) for subject in remote.deny_exports),
    )


def _expand_token(token: str, names: AccountNames) -> str:
    from natsfleet.shared.wire.base62 import short_hash  # Lazy import: few configurations have a function.

    found = _FUNCTION.search(token)
    if found is None:
        return token
    if found[0] != token:
        raise AccountHashError("the function must be a whole token", token)
    if found["arguments"].strip():
        raise AccountHashError("too many arguments passed to the function", token)
    by_suffix = {"": names.own, "-import": names.exporter, "-leaf-remote": names.leaf_remote}
    name = by_suffix[found["suffix"].lower()]
    if name is None:
        return token
    if not name:
        raise AccountHashError("function is not available in this context", token)
    return short_hash(name)
