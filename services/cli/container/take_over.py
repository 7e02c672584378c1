"""Gives the server's user what the configuration makes it write, and then becomes that user. It needs root."""

from __future__ import annotations

import glob
import os
import pwd
import stat
from collections.abc import Callable
from functools import partial

from services.shared.config.options.node import Options


def take_over(options: Options, store: str, user: pwd.struct_passwd, *, warn: Callable[[str], None]) -> None:
    """Change the owner of the `store`, of the server's other files, and of directories that hide them from the user."""
    trees = [store, *glob.glob(f"{glob.escape(store)}-*")] if store else []
    trees += [os.path.join(options.fleet.data_dir, "run")] if options.fleet.data_dir else []
    trees += [options.operators.directory.path] if options.operators.directory is not None else []
    log_file = options.log.log_file
    rotated = os.path.dirname(log_file) if options.log.log_size_limit_bytes else ""
    steps = [partial(_take_tree, path) for path in trees]
    steps += [partial(_take_file, path) for path in (log_file, options.pid_file) if path]
    steps += [partial(_take, path) for path in (rotated, options.ports_file_dir) if path]
    for step in steps:
        try:
            step(user)
        except OSError as error:  # the server says whether it can do without
            warn(f"Cannot give {error.filename} to user {user.pw_uid}: {error.strerror}")


def become(user: pwd.struct_passwd) -> None:
    """Drop root for good. Raise PermissionError if the container lacks the capabilities for that."""
    os.setgroups([group for group in os.getgroups() if group != 0])
    os.setgid(user.pw_gid)
    os.setuid(user.pw_uid)
    os.environ["HOME"] = user.pw_dir


def _take_tree(path: str, user: pwd.struct_passwd) -> None:
    os.makedirs(parent := os.path.dirname(os.path.abspath(path)), exist_ok=True)
    os.makedirs(path, mode=0o700, exist_ok=True)
    _make_reachable(parent, user)
    _take(path, user)
    # The server's user may have made a symbolic link here, so none is followed.
    for directory, directories, files in () if os.path.islink(path) else os.walk(path):
        for name in (*directories, *files):
            _take(os.path.join(directory, name), user)


def _take_file(path: str, user: pwd.struct_passwd) -> None:
    if not os.path.lexists(path):
        os.close(os.open(path, os.O_CREAT | os.O_EXCL, 0o640))
    if stat.S_ISREG(os.lstat(path).st_mode):
        _make_reachable(os.path.dirname(os.path.abspath(path)), user)
        _take(path, user)


def _make_reachable(directory: str, user: pwd.struct_passwd) -> None:
    while directory != "/":
        if not os.stat(directory).st_mode & stat.S_IXOTH:
            _take(directory, user)
        directory = os.path.dirname(directory)


def _take(path: str, user: pwd.struct_passwd) -> None:
    if os.lstat(path).st_uid != user.pw_uid:
        os.chown(path, user.pw_uid, user.pw_gid, follow_symlinks=False)
