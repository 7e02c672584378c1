"""The record of an enrolled edge site, and the requests with which `natsfleet edge` manages it. Times are Unix seconds."""

from __future__ import annotations

import hashlib
from typing import Final, Literal, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.shared.wire.go_json.fields import JsonObject

ENDPOINT: Final = "EDGE"
"""The last token of the request subject, `$SYS.REQ.SERVER.<id>.EDGE`."""

SiteState: TypeAlias = Literal["invited", "expired", "joined", "revoked"]


class SiteServer(Struct, frozen=True, omit_defaults=True):
    """One server of a clustered site. `key` is empty until it has used its token."""

    name: str
    key: str = ""


class SiteRecord(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The JSON keys are stored (docs/formats.md). `key` is empty until a device has used the token.

    A clustered site has `servers`, and its `key` is that of the first one to join.
    """

    name: str
    group: str = ""
    key: str = ""
    token_sha256: str = ""
    expires_s: int = 0
    added_s: int = 0
    joined_s: int = 0
    revoked_s: int = 0
    servers: tuple[SiteServer, ...] = ()

    def find_state(self, now_s: float) -> SiteState:
        if self.revoked_s:
            return "revoked"
        if self.joined_s:
            return "joined"
        return "invited" if self.key or now_s < self.expires_s else "expired"

    def find_key(self, server: str) -> str | None:
        """Return the key of one of the site's servers, which may be empty, or None if it has no such server."""
        if not self.servers:
            return self.key if server == self.name else None
        return next((each.key for each in self.servers if each.name == server), None)

    def with_key(self, server: str, key: str) -> SiteRecord:
        servers = tuple(SiteServer(server, key) if each.name == server else each for each in self.servers)
        return replace(self, key=self.key or key, servers=servers)


def format_server_label(site: str, server: str) -> str:
    """Return the name under which the hub lists the link of one server of a clustered site."""
    return f"{site}/{server}"


def hash_secret(secret: str) -> str:
    return hashlib.sha256(secret.encode(errors="replace")).hexdigest()


class AddSite(Struct, frozen=True, kw_only=True, tag="add"):
    """Invite a device that has the token, or admit the one that has `key`. `urls` default to the node's own."""

    name: str
    group: str = ""
    key: str = ""
    token_sha256: str = ""
    lifetime_s: int = 0
    replaces: bool = False
    urls: list[str] = []
    allows_plaintext: bool = False
    servers: list[str] = []
    """The names of the servers of a clustered site."""


class RevokeSite(Struct, frozen=True, tag="revoke"):
    name: str


class SetGroup(Struct, frozen=True, tag="group"):
    name: str
    group: str


class ListSites(Struct, frozen=True, tag="list"):
    after: int = 0


class ListConnected(Struct, frozen=True, tag="connected"):
    pass


SiteRequest: TypeAlias = AddSite | RevokeSite | SetGroup | ListSites | ListConnected


class HubDetails(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a site needs for its first start."""

    urls: list[str]
    ca_pem: str = ""
    is_tls_first: bool = False
    template: JsonObject = {}


class SiteResponse(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The response to any request. `after` continues a list, and `connected` has each site's hub node.

    For a clustered site, it also has the node of each server, under that server's label.
    """

    error: str = ""
    warnings: list[str] = []
    records: list[SiteRecord] = []
    after: int = 0
    connected: dict[str, str] = {}
    hub: HubDetails | None = None
    site_streams: list[JsonObject] = []
    hub_streams: list[str] = []
