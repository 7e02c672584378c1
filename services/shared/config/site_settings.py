"""Where an enrolled site keeps the settings from its hub, and how they change its link to the hub."""

from __future__ import annotations

import posixpath
from typing import Final

from msgspec.structs import replace

from natsfleet.shared.config.errors import FileError, ValidationError, describe_os_error
from natsfleet.shared.config.options.leafnodes import RemoteOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.config.pem import parse_certificates
from natsfleet.shared.config.syntax.includes import ReadFile
from natsfleet.shared.config.units import SECOND
from natsfleet.shared.config.urls import parse_leaf_url
from natsfleet.shared.wire.edge import SITE_USER
from natsfleet.shared.wire.site_settings import Offer, SiteSettings, compute_digest, list_fingerprints
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

CONFIRMED_FILE: Final = "settings.json"
TRIAL_FILE: Final = "settings.trial.json"
TRIAL_VARIABLE: Final = "NATSFLEET_SETTINGS_TRIAL"
"""The supervisor sets it for itself while settings are on trial. Any other start uses the confirmed ones."""
CA_PREFIX: Final = "hub-ca"
"""How the names of the files with the hub's CAs start, also of the one from the token."""
TLS_TIMEOUT_NS: Final = 5 * SECOND


def find_site_directory(options: Options) -> str:
    return posixpath.dirname(options.fleet.template_file) or "."


def format_ca_name(ca_pem: str) -> str:
    """The name follows from the content, so a trial never touches the CAs of the confirmed settings."""
    return f"{CA_PREFIX}-{compute_digest(ca_pem.encode())}.pem"


def read_offer(path: str, read_file: ReadFile) -> Offer | None:
    """Return the content of a settings file, or None if there is none. Raise FileError."""
    try:
        return decode_json(read_file(path), Offer)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise FileError(describe_os_error(error, path)) from None
    except InvalidJsonError as error:
        raise FileError(f"{path} is damaged ({error}); delete it, and the hub sends its settings again") from None


def check_accounts(*, own: Options, merged: Options) -> None:
    """Raise ValidationError if the hub's settings add an account to those of the site's own files.

    The first one would take JetStream from the global account, and with it the messages that the hub lacks.
    """
    known = {account.name for account in own.accounts}
    for account in merged.accounts:
        if account.name not in known:
            raise ValidationError(f"the hub can set the users of the site's accounts, but cannot add {account.name}")


def is_hub_remote(remote: RemoteOptions) -> bool:
    """Return whether a site logs in there with its key."""
    return any(parse_leaf_url(url).user == SITE_USER for url in remote.urls)


def find_hub_remote(options: Options) -> RemoteOptions | None:
    remotes = () if options.leafnodes is None else options.leafnodes.remotes
    return next(filter(is_hub_remote, remotes), None)


def has_own_ca(remote: RemoteOptions) -> bool:
    if remote.tls is None or not remote.tls.ca_file:
        return False
    return not posixpath.basename(remote.tls.ca_file).startswith(CA_PREFIX)


def list_trusted_cas(remote: RemoteOptions) -> list[str] | None:
    """Return the fingerprints of the remote's CAs, or None if it does not use TLS."""
    if remote.tls is None:
        return None
    bundle = next((file.content for file in remote.tls.files if file.path == remote.tls.ca_file), b"")
    return list_fingerprints(parse_certificates(bundle))


def apply_hub_access(options: Options, settings: SiteSettings, read_file: ReadFile) -> Options:
    """Give the remote for the hub the addresses and the CAs of the settings. Raise ValidationError."""
    if options.leafnodes is None or (old := find_hub_remote(options)) is None:
        return options
    new = _replace_urls(old, settings.urls) if settings.urls else old
    if settings.ca_pem and new.tls is not None and not has_own_ca(new):
        from natsfleet.shared.config.schema.tls import TlsFileError, check_tls_files

        ca_file = f"{find_site_directory(options)}/{format_ca_name(settings.ca_pem)}"
        try:
            new = replace(new, tls=check_tls_files(replace(new.tls, ca_file=ca_file), read_file=read_file))
        except TlsFileError as error:
            raise ValidationError(f"cannot use the hub's CAs: {error}") from None
    remotes = tuple(new if each is old else each for each in options.leafnodes.remotes)
    return replace(options, leafnodes=replace(options.leafnodes, remotes=remotes))


def _replace_urls(remote: RemoteOptions, urls: list[str]) -> RemoteOptions:
    """A remote keeps its `tls` block, so no address can take TLS away from a site that has it."""
    try:
        parsed = [parse_leaf_url(url) for url in urls]
    except ValueError as error:
        raise ValidationError(str(error)) from None
    if any("://" not in url or "@" in url for url in urls):
        raise ValidationError("the hub's addresses must be URLs without credentials")
    own = next(url for url in remote.urls if parse_leaf_url(url).user == SITE_USER)
    login = own.rpartition("://")[2].rpartition("@")[0]
    tls = remote.tls
    if tls is None and any(url.tls for url in parsed):
        tls = TlsOptions(timeout_ns=TLS_TIMEOUT_NS)
    return replace(remote, urls=tuple(url.replace("://", f"://{login}@", 1) for url in urls), tls=tls)
