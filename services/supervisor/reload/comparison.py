"""Compares the configuration in use with the files on disk, for `natsfleet admin changes`."""

from __future__ import annotations

import os
from collections.abc import Callable

from msgspec.structs import replace

from services.shared.config.changes import ChangedFile, ConfigChanges
from services.shared.config.errors import ConfigError
from services.shared.config.load import ConfigFiles
from services.shared.config.options.node import Options
from services.shared.config.summary import summarize
from services.shared.config.tls_blocks import list_tls_blocks
from services.supervisor.reload.result import ReloadError, ReloadFunction, RestartNeededError

_NOT_SETTINGS = frozenset(("config_digest", "file_warnings", "ignored_options"))


def compare_with_files(
    options: Options, in_use: ConfigFiles, *, reload_config: ReloadFunction, check_options: Callable[[Options], None]
) -> ConfigChanges:
    """Return what a reload would do, without doing it."""
    changes = ConfigChanges(
        action="none",
        running=summarize(options),
        in_use=tuple(map(os.path.abspath, in_use.contents)),
        drop_ins=in_use.drop_ins,
    )
    if not options.config_file:
        return changes
    on_disk = in_use
    try:
        try:
            reloaded = reload_config(options)
            changes, wanted, on_disk = replace(changes, action="reload"), reloaded.options, reloaded.files
        except RestartNeededError as error:
            changes, wanted, on_disk = replace(changes, action="restart", reason=str(error)), error.options, error.files
        check_options(wanted)
    except (ReloadError, ConfigError) as error:
        # A new variable or mount can make these files valid, so what is in use must still be reported.
        changes = replace(changes, action="invalid", reason=str(error).encode(errors="replace").decode())
        wanted, on_disk = options, error.files if isinstance(error, ReloadError) else on_disk
    files = [
        ChangedFile(path=os.path.abspath(path), content=content, mode=in_use.modes.get(path, 0o600))
        for path, content in in_use.contents.items()
        if _read(path) != content
    ]
    files += [ChangedFile(path=os.path.abspath(path)) for path in on_disk.drop_ins if path not in in_use.contents]
    referenced = in_use.referenced | {file.path: file.content for tls in list_tls_blocks(options) for file in tls.files}
    paths = [file.path for file in files]
    paths += [os.path.abspath(path) for path, content in referenced.items() if _read(path) != content]
    names = [name for name in Options.__struct_fields__ if getattr(options, name) != getattr(wanted, name)]
    if not paths and changes.action == "reload":
        return replace(changes, action="none")
    return replace(
        changes,
        wanted=summarize(wanted),
        paths=tuple(paths),
        files=tuple(files),
        options=tuple(name.removesuffix("_ns").removesuffix("_bytes") for name in names if name not in _NOT_SETTINGS),
    )


def _read(path: str) -> bytes | None:
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError:
        return None
