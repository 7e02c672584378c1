"""The hub's records about the settings of its sites, and the requests that read and change them.

The JSON keys of `Layer`, `Rollout` and `ServerReport` are stored (docs/formats.md). Times are Unix seconds.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta, Struct

from natsfleet.shared.system.enrolment import SiteRecord
from natsfleet.shared.system.reports import SiteStatus
from natsfleet.shared.telemetry.redaction import repr_without
from natsfleet.shared.wire.site_settings import (
    CONFIRM_DEFAULT_S,
    LOG_LINES_MAX,
    ConfirmSeconds,
    Failure,
    SettingsState,
)

ENDPOINT: Final = "EDGE_SETTINGS"
"""The last token of the request subject, `$SYS.REQ.SERVER.<id>.EDGE_SETTINGS`."""
RESPONSE_BYTES_MAX: Final = 64 << 20
TEXT_BYTES_MAX: Final = 32 << 10
PARALLEL_DEFAULT: Final = 10
PARALLEL_MAX: Final = 1000
ALL_SITES: Final = "all sites"
NAMES_SHOWN_MAX: Final = 50

_Parallel: TypeAlias = Annotated[int, Meta(ge=1, le=PARALLEL_MAX)]
Standing: TypeAlias = Literal["reverted", "refused", "postponed", "trying", "pending", "unknown", "unable", "current"]
"""How a server's settings compare with those that the hub has for it, starting with the worst."""


def format_scope(*, group: str = "", site: str = "") -> str:
    if site:
        return f"site {site}"
    return f"group {group}" if group else ALL_SITES


def format_names(names: Iterable[object]) -> str:
    texts = sorted(map(str, names))
    more = len(texts) - NAMES_SHOWN_MAX
    return ", ".join(texts[:NAMES_SHOWN_MAX]) + (f" and {more:,} more" if more > 0 else "")


def list_scopes(*, group: str, site: str) -> list[str]:
    """Return the scopes that a site is in, starting with the widest."""
    return list(dict.fromkeys((ALL_SITES, format_scope(group=group), format_scope(site=site))))


def identify_device(record: SiteRecord) -> str:
    """Return a text that changes when `edge add` gives the site to another device."""
    return f"{record.added_s}.{record.token_sha256[:8]}"


class Layer(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The settings of one scope, as the rollout numbered `revision` has left them."""

    scope: str
    revision: int = 0
    text: str = ""
    urls: list[str] = []

    __repr__ = repr_without("text")


class ServerName(Struct, frozen=True, order=True):
    """A server of a site. Only a clustered site has several, and servers whose names differ from its own."""

    site: str
    server: str

    def __str__(self) -> str:
        return self.site if self.server == self.site else f"{self.site} ({self.server})"


class Progress(Struct, frozen=True, kw_only=True):
    """How far a rollout has come. `released` has the servers that are changing now."""

    state: Literal["running", "stopped", "complete"] = "running"
    attempt: int
    """Grows with each start, resumption and rollback."""
    is_rollback: bool = False
    released: list[ServerName] = []
    skipped: list[str] = []
    reason: str = ""


class Rollout(Struct, frozen=True, kw_only=True):
    """The latest change. It replaces the layer `previous` with `layer`, in the `groups` in their order."""

    layer: Layer
    previous: Layer
    groups: list[str]
    parallel: _Parallel
    confirm_s: ConfirmSeconds
    started_s: float
    progress: Progress
    lost_revision: int = 0
    """The revisions up to this one were in a stream that the hub has lost. Sites may still have them."""

    @property
    def goal(self) -> Layer:
        """The layer that the scope has once the rollout is complete."""
        return self.previous if self.progress.is_rollback else self.layer

    def includes_site(self, *, group: str, site: str) -> bool:
        return self.layer.scope in list_scopes(group=group, site=site)

    def includes(self, report: ServerReport) -> bool:
        return self.includes_site(group=report.group, site=report.name.site)

    def is_goal(self, revision: int) -> bool:
        """A site's revision is the highest of its layers, and none is higher than that of the latest rollout."""
        return (revision == self.layer.revision) != self.progress.is_rollback

    def has_reached(self, state: SettingsState | None) -> bool:
        return state is not None and not state.trial and self.is_goal(state.revision)

    def is_held_up_by(self, failure: Failure) -> bool:
        if self.progress.state == "complete":
            return False
        return failure.attempt == self.progress.attempt and self.is_goal(failure.revision)


class ServerReport(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What the hub knows about one server of a site. `node` is the hub's node, and is empty without a connection."""

    name: ServerName
    device: str
    group: str = ""
    node: str = ""
    connected_s: float
    contact_s: float
    version: str = ""
    unsent: int | None = None
    takes_settings: bool = False
    state: SettingsState | None = None
    status: SiteStatus | None = None
    """Only for a connected server, and on request."""


class ServerView(Struct, frozen=True, omit_defaults=True):
    """A report, and how it compares with the hub's settings. `reason` explains a failure."""

    report: ServerReport
    standing: Standing
    reason: str = ""


class ListServers(Struct, frozen=True, kw_only=True, tag="servers"):
    """Describe the servers of these sites, or of all if there are none."""

    sites: list[str] = []
    only_connected: bool = False
    with_status: bool = False


class ReadSiteLog(Struct, frozen=True, tag="log"):
    """`name` is that of a site, or of one of its servers."""

    name: str
    lines: Annotated[int, Meta(ge=1, le=LOG_LINES_MAX)]


class ReadLayer(Struct, frozen=True, tag="layer"):
    scope: str


class StartRollout(Struct, frozen=True, kw_only=True, tag="start"):
    """None keeps the scope's text or addresses. The groups of `order` come before the others."""

    group: str = ""
    site: str = ""
    text: str | None = None
    urls: list[str] | None = None
    order: list[str] = []
    parallel: _Parallel = PARALLEL_DEFAULT
    confirm_s: ConfirmSeconds = CONFIRM_DEFAULT_S


class UpdateRollout(Struct, frozen=True, kw_only=True, tag="update"):
    """Replace the progress, unless the rollout has changed since the response with this `seq`."""

    seq: int
    progress: Progress


SettingsRequest: TypeAlias = ListServers | ReadSiteLog | ReadLayer | StartRollout | UpdateRollout


class SettingsResponse(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The response to any request. `logs` has the lines of each server, and `ca_pem` the CAs that sites should trust."""

    error: str = ""
    rollout: Rollout | None = None
    seq: int = 0
    servers: list[ServerView] = []
    ca_pem: str = ""
    layer: Layer | None = None
    logs: dict[str, list[str]] = {}

    def list_log_lines(self) -> list[str]:
        """If there are several servers, each line starts with the name of its own."""
        lines = list[str]()
        for server, log in self.logs.items():
            prefix = f"{server}: " if len(self.logs) > 1 else ""
            lines += [prefix + line for line in log]
        return lines


def format_standing(view: ServerView) -> str:
    """Return the revision and the standing in a few words, without the reason, which may quote a secret."""
    if view.standing == "unable":
        return "unable to take settings"
    if view.report.state is None:
        return view.standing
    return f"revision {view.report.state.revision}, {view.standing}"
