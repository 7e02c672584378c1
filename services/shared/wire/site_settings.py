"""The settings that a hub sends to an enrolled site, and the messages about them (docs/design/site-settings.md).

Both sides send their messages in INFO lines on the leafnode connection, so no subject and no permission is involved.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Annotated, Final, Literal, TypeAlias

import msgspec
from msgspec import Meta, Struct

from natsfleet.shared.wire.untrusted_json import decode_json

CONTROL_PREFIX: Final = b'{"site_control":'
"""How the argument of such an INFO line starts."""
TO_HUB_BYTES_MAX: Final = 16 << 10
CAS_MAX: Final = 64
"""How many fingerprints of its CAs a site reports."""
REASON_CHARS_MAX: Final = 500
LOG_LINES_MAX: Final = 1000
"""How many of its latest log lines a site keeps for the hub."""
CONFIRM_DEFAULT_S: Final = 60
CONFIRM_MAX_S: Final = 3600

_Count: TypeAlias = Annotated[int, Meta(ge=0, le=1 << 62)]
_Digest: TypeAlias = Annotated[str, Meta(pattern=r"\A[0-9a-f]{0,16}\Z")]
ConfirmSeconds: TypeAlias = Annotated[int, Meta(ge=1, le=CONFIRM_MAX_S)]
FailureKind: TypeAlias = Literal["refused", "reverted", "postponed"]


def compute_digest(data: bytes) -> str:
    """Return the start of the SHA-256, which for a certificate is the start of its usual fingerprint."""
    return hashlib.sha256(data).hexdigest()[:16]


def list_fingerprints(certificates: Iterable[bytes]) -> list[str]:
    """Return the fingerprints of DER certificates, in the form in which both sides compare them."""
    return sorted({compute_digest(der) for der in certificates})[:CAS_MAX]


class SettingsText(Struct, frozen=True):
    """Options in the syntax of a configuration file. Errors name them by their `scope`."""

    scope: str
    text: str

    def __repr__(self) -> str:
        return f"SettingsText({self.scope!r})"  # The text may have passwords.


class SiteSettings(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """All that the hub sets at one site. The JSON keys are stored (docs/formats.md). Later `texts` override earlier ones.

    Without `urls`, the site dials the addresses of its token. Without `ca_pem`, it keeps the CAs that it has.
    """

    revision: _Count = 0
    texts: list[SettingsText] = []
    urls: list[str] = []
    ca_pem: str = ""

    @property
    def digest(self) -> str:
        """Identifies everything but the CAs, which a site reports by their fingerprints."""
        return compute_digest(msgspec.json.encode([self.revision, self.texts, self.urls]))


class Offer(Struct, frozen=True, kw_only=True, tag="offer"):
    """Hub to site: try these settings. A site tries settings that have failed again only with another `attempt`."""

    settings: SiteSettings
    attempt: _Count = 0
    confirm_s: ConfirmSeconds = CONFIRM_DEFAULT_S

    @property
    def id(self) -> str:
        return compute_digest(f"{self.settings.digest} {self.settings.ca_pem}".encode())


class Failure(Struct, frozen=True, kw_only=True):
    """Why a site does not have the settings of an offer."""

    kind: FailureKind
    offer: _Digest
    revision: _Count
    attempt: _Count
    reason: Annotated[str, Meta(max_length=REASON_CHARS_MAX)]


class SettingsState(Struct, frozen=True, kw_only=True, omit_defaults=True, tag="state"):
    """Site to hub: the settings that it has confirmed, and the offer that it has on `trial`, if any."""

    revision: _Count = 0
    digest: _Digest
    trial: _Digest = ""
    failure: Failure | None = None
    cas: Annotated[list[_Digest], Meta(max_length=CAS_MAX)] | None = None
    """The CAs with which it verifies the hub. The list is empty for the system's roots, and None without TLS."""
    has_own_ca: bool = False
    """Its own configuration names a `ca_file` for the hub, which the hub's CAs do not replace."""
    line_bytes_max: _Count
    """The longest line that it accepts from the hub."""


class Confirmation(Struct, frozen=True, tag="confirm"):
    """Hub to site: the state with this trial has arrived, so the link works in both directions."""

    trial: _Digest


class ReadLog(Struct, frozen=True, kw_only=True, tag="read_log"):
    """Hub to site: send up to `count` log lines that precede the line numbered `before`, or the latest ones if it is 0."""

    request: _Count
    before: _Count
    count: _Count


class LogPage(Struct, frozen=True, kw_only=True, tag="log"):
    """Site to hub: as many of those lines as fit, oldest first. `first` is the number of the oldest."""

    request: _Count
    first: _Count
    lines: list[str]


ToSite: TypeAlias = Offer | Confirmation | ReadLog
ToHub: TypeAlias = SettingsState | LogPage


class _ToSite(Struct, frozen=True):
    site_control: ToSite


class _ToHub(Struct, frozen=True):
    site_control: ToHub


def encode_control(message: ToSite | ToHub) -> bytes:
    return b"INFO " + CONTROL_PREFIX + msgspec.json.encode(message) + b"}\r\n"


def parse_to_site(text: bytes) -> ToSite:
    """Parse the argument of INFO. Raise InvalidJsonError."""
    return decode_json(text, _ToSite).site_control


def parse_to_hub(text: bytes) -> ToHub:
    """Parse the argument of INFO. Raise InvalidJsonError."""
    return decode_json(text, _ToHub, bytes_max=TO_HUB_BYTES_MAX).site_control
