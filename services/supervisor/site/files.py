"""The files in which a site keeps its hub's settings. Only the start of a trial needs free space."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from natsfleet.shared.config.site_settings import CA_PREFIX, CONFIRMED_FILE, TRIAL_FILE, format_ca_name, read_offer
from natsfleet.shared.files.atomic_write import fsync_directory, is_disk_full, write_atomically
from natsfleet.shared.wire.site_settings import Offer

PROBE_BYTES: Final = 256 << 10
"""More than the files of a trial take."""
_CA_FILES: Final = f"{CA_PREFIX}-{'[0-9a-f]' * 16}.pem*"


class SettingsFiles:
    """Reading raises FileError, and writing OSError."""

    def __init__(self, directory: str) -> None:
        self._directory = Path(directory)
        self._confirmed = self._directory / CONFIRMED_FILE
        self._trial = self._directory / TRIAL_FILE

    def read_confirmed(self) -> Offer | None:
        return read_offer(str(self._confirmed), _read_file)

    def read_trial(self) -> Offer | None:
        return read_offer(str(self._trial), _read_file)

    def write_trial(self, offer: Offer, *, ca_pem: str) -> None:
        """Store an offer, and the CAs in it if they are new."""
        if ca_pem:
            write_atomically(str(self._directory / format_ca_name(ca_pem)), ca_pem.encode())
        write_atomically(str(self._trial), msgspec.json.encode(offer))

    def confirm_trial(self) -> None:
        self._trial.replace(self._confirmed)
        # If a power loss undoes the renaming, the next start reports the trial as reverted, which it then is.
        with suppress(OSError):
            fsync_directory(str(self._directory))

    def remove_trial(self, *, ca_pem: str) -> None:
        """Remove what a trial has left, except for these CAs. Never raise, because nothing depends on it."""
        kept = format_ca_name(ca_pem)
        with suppress(OSError):
            for path in (*self._directory.glob(f"{TRIAL_FILE}*"), *self._directory.glob(_CA_FILES)):
                if path.name != kept:
                    path.unlink()

    def has_room(self) -> bool:
        """Write a file, because the free space of the file system does not show a quota."""
        probe = self._directory / f"{TRIAL_FILE}.probe"
        try:
            probe.write_bytes(bytes(PROBE_BYTES))
        except OSError as error:
            return not is_disk_full(error)
        finally:
            with suppress(OSError):
                probe.unlink()
        return True


def _read_file(path: str) -> bytes:
    return Path(path).read_bytes()
