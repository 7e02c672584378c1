"""What a running node says about the difference between its configuration and the files on disk."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from services.shared.config.summary import Summary

Action = Literal["none", "reload", "restart", "invalid"]
"""What would bring the node up to date, from the least to the most severe. `invalid` means that nothing would."""


class ChangedFile(Struct, frozen=True, kw_only=True):
    """A configuration file that differs from the one in use. `content` is what is in use, or None for a new file."""

    path: str
    content: bytes | None = None
    mode: int = 0


class ConfigChanges(Struct, frozen=True, kw_only=True):
    """`paths` lists all files that differ, also certificates. `options` names the options that differ, without values.

    `running` describes the configuration in use, and `in_use` lists its files. `wanted` describes the one on disk.
    """

    action: Action
    reason: str = ""
    paths: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    files: tuple[ChangedFile, ...] = ()
    running: Summary
    wanted: Summary | None = None
    in_use: tuple[str, ...] = ()
    drop_ins: tuple[str, ...] = ()
