"""Loads a node's options from flags, the environment and the config file.

Startup and `-t` use `load_options`, and reload uses `reload_options`. The caller checks for conflicting options
afterwards with `validation`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec import Struct, field
from msgspec.structs import asdict, replace

from natsfleet.shared.config.errors import FileError, InvalidOptionsError, ValidationError
from natsfleet.shared.config.flags.apply import apply_flags, flags_for_reload
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.syntax.includes import ReadFile

if TYPE_CHECKING:
    from natsfleet.shared.config.fallbacks import ParsedFile, Reading
    from natsfleet.shared.config.jwt.pushed_accounts import ReadStoredJwts, StoredJwts
    from natsfleet.shared.config.options.tls import TlsOptions

_ZERO_IS_A_VALUE: Final = frozenset({"max_connections"})
DEFAULTS: Final = Options()
CheckOptions = Callable[[Options], None]
"""Raises ConfigError if a node would not start with the options."""


def with_defaults(options: Options, defaults: Options = DEFAULTS) -> Options:
    """Return the options with the default of each top-level number or text that is zero or empty."""
    changed: dict[str, object] = {
        name: default
        for name, default in asdict(defaults).items()
        if default and type(default) in (int, str) and not getattr(options, name) and name not in _ZERO_IS_A_VALUE
    }
    if options.tls is not None:
        changed["tls"] = _tls_with_defaults(options.tls)
    if options.websocket is not None and options.websocket.tls is not None:
        changed["websocket"] = replace(options.websocket, tls=_tls_with_defaults(options.websocket.tls))
    if options.mqtt is not None and options.mqtt.tls is not None:
        changed["mqtt"] = replace(options.mqtt, tls=_tls_with_defaults(options.mqtt.tls))
    return replace(options, **changed) if changed else options


def _tls_with_defaults(tls: TlsOptions) -> TlsOptions:
    if tls.timeout_ns:
        return tls
    from natsfleet.shared.config.options.tls import TlsOptions

    return replace(tls, timeout_ns=TlsOptions().timeout_ns)


class ConfigFiles(Struct, frozen=True, kw_only=True):
    """The files that options were loaded from, by path.

    `contents` has those in the configuration's syntax, and `referenced` the others, such as certificates and JWTs.
    """

    contents: dict[str, bytes] = field(default_factory=dict)
    referenced: dict[str, bytes] = field(default_factory=dict)
    drop_ins: tuple[str, ...] = ()
    modes: dict[str, int] = field(default_factory=dict)
    """The permissions of `contents`, if the caller has added them."""


class LoadedConfig(Struct, frozen=True, kw_only=True):
    """Loaded options, the warnings that nats-server also prints, and the fallbacks that were needed."""

    options: Options
    warnings: tuple[str, ...] = ()
    fallbacks: frozenset[str] = frozenset()
    files: ConfigFiles = field(default_factory=ConfigFiles)


def no_stored_jwts(directory: str) -> StoredJwts:
    """Return an empty resolver store."""
    from natsfleet.shared.config.jwt.pushed_accounts import StoredJwts

    return StoredJwts()


def no_drop_ins(server_name: str) -> list[str]:
    """Return no drop-in files."""
    return []


def _validate(options: Options) -> None:
    from natsfleet.shared.config.validation import validate_options

    validate_options(options)


def load_options(
    *,
    flags: FlagOverrides,
    environ: Mapping[str, str],
    read_file: ReadFile,
    read_stored_jwts: ReadStoredJwts = no_stored_jwts,
    check: CheckOptions = _validate,
    allowed_fallbacks: frozenset[str] | None = None,
    drop_ins: Callable[[str], list[str]] = no_drop_ins,
    defaults: Options = DEFAULTS,
) -> LoadedConfig:
    """Load the startup options. Flags override the file, which overrides the defaults.

    `read_stored_jwts` reads the resolver directory. `check` and `allowed_fallbacks` matter only if the file can be read in
    several ways (see `fallbacks`). `drop_ins` lists the drop-in files for a server name. Raise FileError, ParseError,
    InvalidOptionsError (with at least one error) or ValidationError (TLS flags).
    """
    if not flags.config_file:
        return LoadedConfig(options=_with_flags(defaults, flags, read_file, defaults=defaults))
    # Imported lazily to speed up startup without a config file.
    from natsfleet.shared.config.fallbacks import ParsedFile

    files, listed = ConfigFiles(), list[str]()

    def find_drop_ins(server_name: str) -> list[str]:
        listed.extend(drop_ins(server_name))
        return listed

    read_config, read_referenced = _recording(read_file, files.contents), _recording(read_file, files.referenced)
    parsed = ParsedFile(flags.config_file, environ=environ, read_file=read_config, find_drop_ins=find_drop_ins)
    load = partial(
        parsed.load,
        lambda reading: _build(
            reading, defaults=defaults, flags=flags, read_file=read_referenced, read_stored_jwts=read_stored_jwts
        ),
        check=lambda loaded: check(loaded.options),
        allowed=allowed_fallbacks,
    )
    loaded: LoadedConfig = load()
    if loaded.options.fleet.template_file:
        loaded = _add_hub_settings(loaded, parsed, load_again=load, environ=environ, read_file=read_file)
    return replace(loaded, files=replace(files, drop_ins=tuple(listed)))


def _add_hub_settings(
    own: LoadedConfig,
    parsed: ParsedFile,
    *,
    load_again: Callable[[], LoadedConfig],
    environ: Mapping[str, str],
    read_file: ReadFile,
) -> LoadedConfig:
    """Add what an enrolled site has from its hub. Only the site's `own` options say where that is."""
    from natsfleet.shared.config import site_settings
    from natsfleet.shared.config.settings_policy import parse_settings

    directory = site_settings.find_site_directory(own.options)
    name = site_settings.TRIAL_FILE if site_settings.TRIAL_VARIABLE in environ else site_settings.CONFIRMED_FILE
    if (offer := site_settings.read_offer(f"{directory}/{name}", read_file)) is None:
        return own
    parsed.add_layers(parse_settings(text, directory=directory) for text in offer.settings.texts)
    loaded = load_again() if offer.settings.texts else own
    site_settings.check_accounts(own=own.options, merged=loaded.options)
    return replace(loaded, options=site_settings.apply_hub_access(loaded.options, offer.settings, read_file))


def _recording(read_file: ReadFile, record: dict[str, bytes]) -> ReadFile:
    def read(path: str) -> bytes:
        record[path] = read_file(path)
        return record[path]

    return read


def demands_credentials(options: Options) -> bool:
    """Return whether the `authorization` block, an issuer or an operator keeps out a client without credentials."""
    authorization = options.authorization
    has_users = bool(authorization.token or authorization.user or authorization.users or options.fleet.issuers)
    return (has_users or options.operators.enabled) and not options.no_auth_user


def reload_options(
    *,
    flags: FlagOverrides,
    environ: Mapping[str, str],
    read_file: ReadFile,
    read_stored_jwts: ReadStoredJwts = no_stored_jwts,
    check: CheckOptions = _validate,
    allowed_fallbacks: frozenset[str] = frozenset(),
    drop_ins: Callable[[str], list[str]] = no_drop_ins,
    defaults: Options = DEFAULTS,
) -> LoadedConfig:
    """Reread the config file and apply the flags that survive a reload.

    Allow only the fallbacks that the node already uses, so that a mistake in an edit is rejected and removes no setting.
    Raise the same errors as `load_options`, or FileError if the node was started without a config file.
    """
    if not flags.config_file:
        raise FileError("can only reload config when a file is provided using -c or --config")
    return load_options(
        flags=flags_for_reload(flags),
        environ=environ,
        read_file=read_file,
        read_stored_jwts=read_stored_jwts,
        check=check,
        allowed_fallbacks=allowed_fallbacks,
        drop_ins=drop_ins,
        defaults=defaults,
    )


def _build(
    reading: Reading, *, defaults: Options, flags: FlagOverrides, read_file: ReadFile, read_stored_jwts: ReadStoredJwts
) -> LoadedConfig:
    from natsfleet.shared.config.schema.top_level import build_options

    base = replace(
        defaults, config_file=flags.config_file, config_digest=reading.digest, file_warnings=reading.warnings
    )
    options, diagnostics = build_options(
        reading.config, file=flags.config_file, read_file=read_file, base=base, read_stored_jwts=read_stored_jwts
    )
    found = diagnostics.to_error()
    if found is not None and found.errors:
        raise InvalidOptionsError(warnings=(*reading.syntax_warnings, *found.warnings), errors=found.errors)
    if flags.token and options.fleet.client_token not in ("", flags.token):
        warning = f"{flags.config_file}: fleet client_token replaces the token of the --auth flag"
        options = replace(options, file_warnings=(*options.file_warnings, warning))
    return LoadedConfig(
        options=_with_flags(options, flags, read_file, defaults=defaults),
        warnings=() if found is None else found.warnings,
        fallbacks=reading.fallbacks,
    )


def _with_flags(options: Options, flags: FlagOverrides, read_file: ReadFile, *, defaults: Options) -> Options:
    options = apply_flags(options, flags)
    if options.tls_from_flags and options.tls is not None:
        options = replace(options, tls=_check_flag_files(options.tls, read_file))
    if options.fleet.template_file and options.accounts:
        from natsfleet.shared.config.site_account import bind_site_account

        options = bind_site_account(options)
    return with_defaults(options, defaults)


def _check_flag_files(tls: TlsOptions, read_file: ReadFile) -> TlsOptions:
    from natsfleet.shared.config.schema.tls import TlsFileError, check_tls_files

    try:
        return check_tls_files(tls, read_file=read_file)
    except TlsFileError as error:
        raise ValidationError(str(error)) from None
