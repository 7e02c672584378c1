"""Loads a node's options from flags, the environment and the config file.

Startup and `-t` use `load_options`, and reload uses `reload_options`. The caller checks for conflicting options
afterwards with `validation`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

from services.shared.config.defaults import with_defaults
from services.shared.config.errors import FileError, InvalidOptionsError, ValidationError
from services.shared.config.flags.overrides import FlagOverrides, apply_flags, flags_for_reload
from services.shared.config.options.node import Options
from services.shared.config.syntax.includes import ReadFile, read_text

if TYPE_CHECKING:
    from services.shared.config.jwt.pushed_accounts import ReadStoredJwts, StoredJwts
    from services.shared.config.options.tls import TlsOptions


class LoadedConfig(Struct, frozen=True, kw_only=True):
    """Loaded options and the warnings to print."""

    options: Options
    warnings: tuple[str, ...] = ()


def no_stored_jwts(directory: str) -> StoredJwts:
    """Return an empty resolver store."""
    from services.shared.config.jwt.pushed_accounts import StoredJwts

    return StoredJwts()


def load_options(
    *,
    flags: FlagOverrides,
    environ: Mapping[str, str],
    read_file: ReadFile,
    read_stored_jwts: ReadStoredJwts = no_stored_jwts,
) -> LoadedConfig:
    """Load the startup options. Flags override the file, which overrides the defaults.

    `read_stored_jwts` reads the resolver directory. Raise FileError, ParseError, InvalidOptionsError (with at least one
    error) or ValidationError (TLS flags).
    """
    loaded = LoadedConfig(options=Options())
    if flags.config_file:
        loaded = _load_file(flags.config_file, environ=environ, read_file=read_file, read_stored_jwts=read_stored_jwts)
    options = apply_flags(loaded.options, flags)
    if options.tls_from_flags and options.tls is not None:
        options = replace(options, tls=_check_flag_files(options.tls, read_file))
    return replace(loaded, options=with_defaults(options))


def reload_options(
    *,
    flags: FlagOverrides,
    environ: Mapping[str, str],
    read_file: ReadFile,
    read_stored_jwts: ReadStoredJwts = no_stored_jwts,
) -> LoadedConfig:
    """Reread the config file and apply the flags that survive a reload.

    Raise the same errors as `load_options`, or FileError if the node was started without a config file.
    """
    if not flags.config_file:
        raise FileError("can only reload config when a file is provided using -c or --config")
    return load_options(
        flags=flags_for_reload(flags), environ=environ, read_file=read_file, read_stored_jwts=read_stored_jwts
    )


def _load_file(
    path: str, *, environ: Mapping[str, str], read_file: ReadFile, read_stored_jwts: ReadStoredJwts
) -> LoadedConfig:
    options, diagnostics = _read(path, environ=environ, read_file=read_file, read_stored_jwts=read_stored_jwts)
    if diagnostics is None:
        return LoadedConfig(options=options)
    if diagnostics.errors:
        raise diagnostics
    return LoadedConfig(options=options, warnings=diagnostics.warnings)


def _read(
    path: str, *, environ: Mapping[str, str], read_file: ReadFile, read_stored_jwts: ReadStoredJwts
) -> tuple[Options, InvalidOptionsError | None]:
    # Imported lazily to speed up startup without a config file.
    from services.shared.config.schema.top_level import build_options
    from services.shared.config.syntax.digest import config_digest
    from services.shared.config.syntax.parser import parse

    config = parse(read_text(path, read_file), file=path, environ=environ, read_file=read_file)
    base = Options(config_file=path, config_digest=config_digest(config))
    options, diagnostics = build_options(
        config, file=path, read_file=read_file, base=base, read_stored_jwts=read_stored_jwts
    )
    return options, diagnostics.to_error()


def _check_flag_files(tls: TlsOptions, read_file: ReadFile) -> TlsOptions:
    from services.shared.config.schema.tls import TlsFileError, check_tls_files

    try:
        return check_tls_files(tls, read_file=read_file)
    except TlsFileError as error:
        raise ValidationError(str(error)) from None
