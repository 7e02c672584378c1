"""Reads the current commit from .git without running git."""

from __future__ import annotations

import os
from typing import Final

_ROOT: Final = os.path.dirname(os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__)))))
_FILE_BYTES_MAX: Final = 1024 * 1024
_SHORT: Final = 7


def read_git_commit(root: str = _ROOT) -> str:
    """Return the seven-digit hash of the commit checked out at `root`, or an empty string outside a checkout."""
    try:
        git_dir = _find_git_dir(root)
        head = _read(os.path.join(git_dir, "HEAD")).strip()
        reference = head.removeprefix("ref: ")
        commit = head if reference == head else _resolve(git_dir, reference)
    except (OSError, UnicodeDecodeError):
        return ""
    return commit[:_SHORT] if len(commit) >= _SHORT and commit.isalnum() else ""


def _find_git_dir(root: str) -> str:
    git_dir = os.path.join(root, ".git")
    if os.path.isdir(git_dir):
        return git_dir
    return os.path.join(root, _read(git_dir).strip().removeprefix("gitdir: "))  # a linked worktree


def _resolve(git_dir: str, reference: str) -> str:
    shared = git_dir
    try:
        shared = os.path.join(git_dir, _read(os.path.join(git_dir, "commondir")).strip())
    except FileNotFoundError:
        pass
    try:
        return _read(os.path.join(shared, reference)).strip()
    except FileNotFoundError:
        packed = _read(os.path.join(shared, "packed-refs"))
    for line in packed.splitlines():
        commit, _, name = line.partition(" ")
        if name == reference:
            return commit
    return ""


def _read(path: str) -> str:
    with open(path, encoding="utf-8") as file:
        return file.read(_FILE_BYTES_MAX)
