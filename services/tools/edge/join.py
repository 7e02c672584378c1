"""`natsfleet edge join`: sets a site up from its token."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.files.atomic_write import is_disk_full
from natsfleet.shared.files.directory_lock import LOCK_FILE, DirectoryLockedError, lock_directory
from natsfleet.shared.identity.errors import NkeyError
from natsfleet.shared.identity.nkeys import KeyKind
from natsfleet.shared.system.enrolment import hash_secret
from natsfleet.tools.command import progress
from natsfleet.tools.edge.first_login import try_login
from natsfleet.tools.edge.join_token import decode_token
from natsfleet.tools.edge.site_files import forget_hub_access, write_site
from natsfleet.tools.init.directory import SecretsDirectory

TOKEN_FILE: Final = "join.token"
"""The token that the directory was last set up with. It is written last."""
EXIT_TIMEOUT_S: Final = 5.0
"""How long to wait for a server that is still exiting."""


def set_up_site(directory: Path, text: str | None) -> str:
    """Write the site's files, and return its name. Without a token, use the one of the last call. Raise CommandError.

    Only a new token is tried at the hub, so a site that is started again works whatever the hub thinks of it.
    """
    given = None if text is None else decode_token(text)
    if given is None and not (directory / TOKEN_FILE).exists():
        raise CommandError(f"no site has joined in {directory}; give the token that `natsfleet edge add` has printed")
    files = SecretsDirectory(directory)
    earlier = decode_token(files.read(TOKEN_FILE)) if files.has(TOKEN_FILE) else None
    token = given or earlier
    assert token is not None, "one of them was checked above"
    if earlier is not None and earlier.name != token.name:
        raise CommandError(f"{directory} belongs to the site {earlier.name}; give {token.name} another --dir")
    if earlier is not None and earlier.server_name != token.server_name:
        raise CommandError(
            f"{directory} belongs to the server {earlier.server_name}; give {token.server_name} another --dir"
        )
    _check_stopped(directory / "jetstream", token.name)
    if earlier is not None and not files.has("site.nk") and token == earlier:
        raise CommandError(
            f"the site's key {directory / 'site.nk'} is missing; `edge add --replace` issues a new token"
        )
    # Each token gets a new key, which no earlier copy of the disk has. It is stored before the hub can learn it, and
    # replaces the present key only if the hub does not refuse it.
    key = "site" if token == earlier else f"joining-{hash_secret(token.secret)[:16]}"
    try:
        seed = files.seed(key, KeyKind.USER)
        failure = "" if token == earlier else try_login(token, seed)
    except (NkeyError, ValueError) as error:
        raise CommandError(f"cannot use the site's key {directory / key}.nk: {error}") from None
    try:
        write_site(files, directory, token, seed=seed, is_new_token=token != earlier)
    except OSError as error:
        # On a full disk, the site starts with the files of its last start.
        if token != earlier or not is_disk_full(error):
            raise
    if text is not None and token != earlier:
        forget_hub_access(files)
        files.write("site.nk", seed)
        files.write(TOKEN_FILE, text)
        files.remove(*(path.name for path in directory.glob("joining-*.nk")))
        outlook = "The site works without it, and joins if it connects before the token expires."
        progress(f"The hub has not answered ({failure}). {outlook}" if failure else f"{token.name} has joined its hub.")
    return token.name


def _check_stopped(store: Path, name: str) -> None:
    """A running server would keep its earlier key, and a second one would take its connection before it fails."""
    if (store / LOCK_FILE).exists():
        try:
            os.close(lock_directory(str(store), holder=name, timeout_s=EXIT_TIMEOUT_S))
        except DirectoryLockedError as error:
            raise CommandError(f"{error}; stop it first") from None
