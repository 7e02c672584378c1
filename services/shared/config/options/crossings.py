"""What accounts let others import, and what they import."""

from __future__ import annotations

from typing import TypeAlias

from msgspec import Struct

from services.shared.config.units import SECOND


class StreamExport(Struct, frozen=True, kw_only=True):
    """Subjects that other accounts may import; without `accounts` all of them, with them those only.

    With `account_token_position` (counted from 1) that token of an imported subject must be the importing account's name.
    With `token_required` those only who have shown a token, which are `accounts`.
    """

    subject: str
    accounts: tuple[str, ...] = ()
    account_token_position: int = 0
    token_required: bool = False


class ServiceLatency(Struct, frozen=True, kw_only=True):
    """How answers are timed: `results` is the subject of measurements, `sampling` the percentage of requests.

    Those whose headers ask for it are timed in any case; a `sampling` of 0 means only those.
    """

    results: str
    sampling: int = 100


class ServiceExport(Struct, frozen=True, kw_only=True):
    """The same for requests, and how they are answered: how often, until when, and whether that is timed."""

    subject: str
    accounts: tuple[str, ...] = ()
    account_token_position: int = 0
    token_required: bool = False
    response_type: str = "Singleton"
    response_threshold_ns: int = 120 * SECOND
    latency: ServiceLatency | None = None
    allow_trace: bool = False
    """Traces of requests show who has them."""


class StreamImport(Struct, frozen=True, kw_only=True):
    """Subjects of another account (`subject`), and what they are here: `to`, with `$n` for the wildcards of `subject`.

    With `allow_trace` traces of the other account's messages show who has them here.
    """

    account: str
    subject: str
    to: str
    allow_trace: bool = False


class ServiceImport(Struct, frozen=True, kw_only=True):
    """Requests published here on `to` go to `subject` there. With `share` they say who asks."""

    account: str
    subject: str
    to: str
    share: bool = False


Export: TypeAlias = StreamExport | ServiceExport


Import: TypeAlias = StreamImport | ServiceImport
