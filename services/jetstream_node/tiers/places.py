"""Opens the storage that a tier's options name, and keeps those options in the store for `natsfleet store`."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import msgspec

from natsfleet.shared.config.options.tiers import TierOptions
from natsfleet.shared.files.atomic_write import write_atomically
from natsfleet.shared.object_storage.directory import DirectoryStorage
from natsfleet.shared.object_storage.storage import Storage
from natsfleet.shared.wire.s3_locations import S3_SCHEME, parse_s3_location
from natsfleet.shared.wire.untrusted_json import decode_json

DIRECTORY: Final = "tiers"
OPTIONS_FILE: Final = f"{DIRECTORY}/options.json"


def open_storage(options: TierOptions, *, warn: Callable[[str], None]) -> Storage:
    """This blocks, and may raise StorageError."""
    if not options.url.startswith(S3_SCHEME):
        return DirectoryStorage(Path(options.url), must_exist=True)
    # Lazy imports of the libraries for S3.
    from natsfleet.shared.object_storage.aws_settings import AwsChoices
    from natsfleet.shared.object_storage.s3 import S3Storage

    choices = AwsChoices(
        allows_instance_role=options.instance_role,
        role_option="instance_role",
        profile=options.profile,
        endpoint=options.endpoint,
        region=options.region,
    )
    return S3Storage(parse_s3_location(options.url), choices, warn=warn)


def save_options(store_directory: str, tiers: Sequence[TierOptions]) -> None:
    """The options have no secret. May raise OSError."""
    write_atomically(os.path.join(store_directory, OPTIONS_FILE), msgspec.json.format(msgspec.json.encode(tiers)))


def read_options(store_directory: str) -> list[TierOptions]:
    """May raise OSError or ValueError."""
    return decode_json(Path(store_directory, OPTIONS_FILE).read_bytes(), list[TierOptions])
