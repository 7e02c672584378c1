"""Restores a hub's record of its edge sites. An older record would admit the devices that were locked out since.

The live record therefore stays, and only gains the sites that it lacks.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Final, TypedDict

from natsfleet.shared.backup.archive import read_entry
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError, JetStream
from natsfleet.shared.system.enrolment import SiteRecord
from natsfleet.shared.wire.edge import RECORDS_PREFIX, RECORDS_STREAM, find_name_error
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json
from natsfleet.tools.backup.manifest import StreamBackup
from natsfleet.tools.backup.repository import Repository
from natsfleet.tools.stream_reader import StreamReader
from natsfleet.tools.tasks import compute

_IF_MISSING: Final = b"NATS/1.0\r\nNats-Expected-Last-Subject-Sequence:0\r\n\r\n"


class AdmittedSite(TypedDict):
    account: str
    site: str


def _read_messages(entries: bytes) -> Iterator[tuple[str, bytes]]:
    rest = bytearray(entries)
    while (entry := read_entry(rest)) is not None:
        del rest[: entry.size]
        if entry.name.startswith(RECORDS_PREFIX):
            yield entry.name.removeprefix(RECORDS_PREFIX), entry.payload


async def read_saved_records(repository: Repository, saved: StreamBackup) -> dict[str, bytes]:
    """Return the backup's records by site."""
    held, records = saved.decode_sequences(), dict[str, bytes]()
    for chunk in saved.chunks:
        entries = await compute(repository.read_chunk, chunk)
        records.update(_read_messages(held.select(entries)))
    return records


async def list_live_sites(js: JetStream) -> set[str]:
    """Return the sites of which the hub has a record, in any state."""
    reader, sites = StreamReader(js, RECORDS_STREAM), set[str]()
    async with reader.capture(consumers=False) as head:
        async for entries in reader.chunks(head.state.first_seq, head.state.last_seq):
            sites.update(name for name, _ in _read_messages(entries))
    return sites


def check_can_add(records: dict[str, bytes], *, is_system: bool) -> None:
    """Raise CommandError if the login cannot write the records. A backup grant covers only the JetStream API."""
    if records and is_system:
        raise CommandError(
            f"the hub's record lacks {counted(len(records), 'site')} of the backup, and only a user of the account can "
            f"add to it; as such a user, restore with --stream '{RECORDS_STREAM}' --replace"
        )


async def add_records(js: JetStream, records: dict[str, bytes]) -> None:
    """Write the records, except of a site that has got one meanwhile."""
    for name, record in records.items():
        try:
            await js.publish(RECORDS_PREFIX + name, record, headers=_IF_MISSING)
        except ApiError as error:
            if error.err_code not in (ErrorCode.WRONG_LAST_SEQUENCE, ErrorCode.WRONG_LAST_SEQUENCE_IN_BATCH):
                raise


def list_admitted(records: dict[str, bytes]) -> list[str]:
    """Return the sites whose key or token the records admit."""
    admitted = list[str]()
    for name, payload in sorted(records.items()):
        try:
            record = decode_json(payload, SiteRecord)
        except InvalidJsonError:
            continue  # The hub refuses such a site.
        if not find_name_error(name) and record.find_state(time.time()) in ("invited", "joined"):
            admitted.append(name)
    return admitted
