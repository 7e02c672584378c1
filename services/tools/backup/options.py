"""The arguments that `natsfleet backup` and `natsfleet restore` share."""

from __future__ import annotations

import argparse
import os
from pathlib import Path

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.object_storage.directory import DirectoryStorage
from natsfleet.shared.object_storage.storage import Storage, StorageError
from natsfleet.shared.process.command_line import add_json_option
from natsfleet.shared.wire.s3_locations import S3_SCHEME, parse_s3_location
from natsfleet.shared.wire.text_files import TextEncodingError, decode_text
from natsfleet.tools.backup.manifest import Scope
from natsfleet.tools.backup.retries import RetriedStorage
from natsfleet.tools.command import progress


def add_location_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "location",
        metavar="LOCATION",
        help="a directory, or s3://BUCKET/PREFIX with the variables or the profile that the `aws` command would use",
    )
    parser.add_argument(
        "--instance-role", action="store_true", help="without other credentials, ask the metadata service of EC2 or ECS"
    )
    parser.add_argument("--passphrase-file", metavar="FILE", type=Path, help="the passphrase of an encrypted backup")
    add_json_option(parser)


def add_scope_options(parser: argparse.ArgumentParser) -> None:
    for flag, text in (("--account", "only this account"), ("--stream", "only this stream, such as KV_settings")):
        parser.add_argument(
            flag, action="append", default=[], type=_parse_name, metavar="NAME", help=f"{text}; may be repeated"
        )
    parser.add_argument("--no-jwts", action="store_true", help="leave out the resolver's JWTs")


def read_scope(options: argparse.Namespace) -> Scope:
    return Scope(sorted(set(options.account)), sorted(set(options.stream)))


def _parse_name(text: str) -> str:
    if not text or text != text.encode(errors="replace").decode():
        raise argparse.ArgumentTypeError(f"{text!r} is not a valid name")
    return text


def parse_count(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive integer")
    return int(text)


def open_storage(options: argparse.Namespace) -> Storage:
    location = options.location
    if location.startswith(S3_SCHEME):
        return open_bucket(location, allows_instance_role=options.instance_role)
    if not location or "://" in location:
        raise CommandError("the location must be a directory or s3://BUCKET/PREFIX")
    if os.path.exists(location) and not os.path.isdir(location):
        raise CommandError(f"{location} is not a directory")
    return DirectoryStorage(Path(location))


def open_bucket(location: str, *, allows_instance_role: bool) -> Storage:
    # Lazy imports of the libraries for S3.
    from natsfleet.shared.object_storage.aws_settings import AwsChoices
    from natsfleet.shared.object_storage.s3 import S3Storage

    choices = AwsChoices(allows_instance_role=allows_instance_role)
    try:
        bucket = S3Storage(parse_s3_location(location), choices, warn=lambda text: progress(f"  warning: {text}"))
    except (StorageError, ValueError) as error:
        raise CommandError(str(error)) from None
    return RetriedStorage(bucket)


def read_passphrase(path: Path | None) -> str:
    """Return the passphrase in a file, whatever its encoding and line ends, or an empty string without a file."""
    if path is None:
        return ""
    try:
        passphrase = decode_text(path.read_bytes()).replace("\r\n", "\n").strip()
    except TextEncodingError:  # its text would show a byte of the passphrase
        raise CommandError(f"{path} is not a text file; save it as UTF-8") from None
    if not passphrase:
        raise CommandError(f"{path} has no passphrase")
    return passphrase
