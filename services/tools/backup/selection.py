"""What a restore is asked to do: the streams and JWTs that it takes from a run, and how it changes the streams."""

from __future__ import annotations

import hashlib
import re
from typing import Final, Literal, NamedTuple

import msgspec

from natsfleet.shared.backup.consumers import SavedConsumer
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.engine.queries import LetterBackup
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.quote import quote_unprintable
from natsfleet.tools.backup.manifest import RECORD_EXTRA_BYTES, Run, Scope, StreamBackup, StreamKey
from natsfleet.tools.backup.planning import find_feeders, list_dead_letter_targets, order_streams
from natsfleet.tools.migrate.selection import adapt_config

MARKER_START: Final = "restore of run "
_CONNECTING_FIELDS: Final = ("subjects", "mirror", "mirror_direct", "sources", "republish", "subject_transform")
_FOR_READING: Final[JsonObject] = {"retention": "limits", "allow_msg_schedules": False}
_WITHOUT_EXPIRY: Final[JsonObject] = {"max_age": 0, "allow_msg_ttl": False, "subject_delete_marker_ttl": 0}


class RestoreSettings(NamedTuple):
    """`new_name` is empty unless one stream is restored under another name."""

    scope: Scope
    is_run_chosen: bool
    existing: Literal["refuse", "skip", "replace"]
    deletes_first: bool
    replicas: int | None
    drop_placement: bool
    new_name: str
    keeps_expired: bool
    with_jwts: bool
    with_digests: bool
    """Only `--json` shows them. On some processors they take a third of a restore's CPU time."""


class WantedStream(NamedTuple):
    """A stream of the backup, with the name, the configuration and the consumers that it is to get."""

    saved: StreamBackup
    key: StreamKey
    config: JsonObject
    consumers: dict[str, SavedConsumer]
    dead_letters: list[LetterBackup]

    @property
    def stored_bytes(self) -> int:
        """Its size on the server. A memory stream that gains replicas takes as much as a file stream."""
        saved = self.saved
        grows = saved.config.get("storage") == "memory" and self.config["num_replicas"] > saved.config["num_replicas"]
        return saved.estimate_stored_bytes() + (RECORD_EXTRA_BYTES * saved.messages if grows else 0)


class Selection:
    """Raises CommandError on construction if the run lacks what the settings name.

    `streams` are in the order of their activation. Those that exchange no messages with others come first, so that
    the others follow each other closely. `takers` has the streams into which each one's messages move or are copied.
    """

    def __init__(self, run: Run, settings: RestoreSettings, *, is_system: bool) -> None:
        scope = settings.scope
        chosen = {stream.key: stream for stream in run.streams if scope.has(stream.key)}
        accounts = {key.account for key in chosen}
        jwts = {account: jwt for account, jwt in run.jwts.items() if scope.has_account(account)}
        for name in set(scope.accounts) - {stream.account for stream in run.streams} - jwts.keys():
            raise CommandError(f"run {run.number} has no account {quote_unprintable(name)}")
        for name in set(scope.streams) - {key.stream for key in chosen}:
            raise CommandError(f"run {run.number} has no stream {quote_unprintable(name)}")
        if not chosen and not jwts:
            raise CommandError(f"run {run.number} is empty; choose another with --run or --time")
        if not is_system and len(accounts) > 1:
            raise CommandError(
                f"run {run.number} has several accounts; choose one with --account, or log in to the system account"
            )
        if settings.new_name and len(chosen) != 1:
            raise CommandError(f"--as takes one stream, and {len(chosen)} are selected; add --stream or --account")
        if settings.new_name in {key.stream for key in chosen}:
            raise CommandError("--as needs another name than the stream's own")
        self.run_number: Final = run.number
        self.jwts: Final = {
            account: jwt
            for account, jwt in jwts.items()
            if settings.with_jwts and is_system and not settings.new_name and (not scope.streams or account in accounts)
        }
        feeders = find_feeders(list(chosen.values()))
        self.takers: Final = dict[StreamKey, list[StreamKey]]()
        for key, others in feeders.items():
            for other in others:
                self.takers.setdefault(other, []).append(key)
        self.movers: Final = {
            key: sorted(other for other in others if other != key and _gives_up_messages(chosen[other], to=key))
            for key, others in feeders.items()
        }
        """The streams that keep no copy of the messages which each one takes from them."""
        keys = [key for group in order_streams(list(chosen.values())) for key in group]
        keys.sort(key=lambda key: bool(feeders[key]) or key in self.takers)
        self.streams: Final = [_adapt(chosen[key], settings) for key in keys]
        changes = [settings.replicas, settings.drop_placement, settings.new_name, settings.keeps_expired]
        digest = hashlib.sha256(msgspec.json.encode([run.finished, sorted(chosen), changes])).hexdigest()[:16]
        self.marker_start: Final = f"{MARKER_START}{run.number}, {digest}, begun "
        """Starts the marker of this restore's staged streams. The time at which it was first tried follows."""


def parse_marker_run(marker: str) -> int:
    """Return the number of the run from which a staged stream is restored, or 0."""
    return int(found[1]) if (found := re.match(f"{MARKER_START}([0-9]{{1,18}}),", marker)) else 0


def _gives_up_messages(stream: StreamBackup, *, to: StreamKey) -> bool:
    return stream.config.get("retention", "limits") != "limits" or to in list_dead_letter_targets(stream)


def _adapt(saved: StreamBackup, settings: RestoreSettings) -> WantedStream:
    """A copy under another name is for reading. It must not act on the subjects and streams of the live one."""
    config = adapt_config(saved.config, replicas=settings.replicas, drop_placement=settings.drop_placement)
    if settings.keeps_expired:
        config |= _WITHOUT_EXPIRY
    if not (name := settings.new_name):
        return WantedStream(saved, saved.key, config, saved.consumers, saved.dead_letters)
    config = {key: value for key, value in config.items() if key not in _CONNECTING_FIELDS}
    config |= _FOR_READING | {"name": name}
    return WantedStream(saved, StreamKey(saved.account, name), config, consumers={}, dead_letters=[])
