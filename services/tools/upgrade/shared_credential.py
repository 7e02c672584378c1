"""Finds the sites that would be locked out when a hub drops the leafnode password of release 1.2.0's `natsfleet init`.

A connected site shows its login. One that is away shows only in the hub's copy of its stream, whose source lacks the
deliver prefix that enrolment adds.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import cached_property
from pathlib import PurePath
from typing import Final, NamedTuple, TypedDict

from natsfleet.shared.client.errors import CommandError
from natsfleet.tools.upgrade.deployment import Node
from natsfleet.tools.upgrade.monitors import Monitors
from natsfleet.tools.upgrade.risks import Risk, Summary

NAMED_MAX: Final = 20
_USERS_FILE: Final = "secrets/leafnodes.conf"
_SHARED_USER: Final = re.compile(r"edge(-[0-9a-f]{8})?")
"""A replacement of the password has given the user a suffix."""
_DOMAIN_API: Final = re.compile(r"\$JS\.([^.]+)\.API")
_LEAFNODES_PAGE: Final = "/leafz?auth=true"
_STREAMS_PAGE: Final = "/jsz?accounts=true&streams=true&config=true"


class _Leafnode(TypedDict, total=False):
    name: str
    authorized_user: str


class _External(TypedDict, total=False):
    api: str
    deliver: str


class _Source(TypedDict, total=False):
    external: _External


class _Config(TypedDict, total=False):
    sources: list[_Source]


class _Stream(TypedDict):
    name: str
    config: _Config


class _Account(TypedDict, total=False):
    stream_detail: list[_Stream]


class _Sites(NamedTuple):
    """`logins` has the user of each connected leafnode, and `copied` the sites whose copies are not those of enrolment."""

    logins: Mapping[str, str]
    copied: Collection[str]


class SharedCredential:
    """Asks the nodes once, and only if one of them still has the credential."""

    def __init__(self, monitors: Monitors, nodes: Sequence[Node]) -> None:
        self._monitors = monitors
        self._nodes = nodes

    def find_risks(self, in_use: Sequence[str], wanted: Summary | None) -> list[Risk]:
        """`in_use` lists the files of a node's running configuration. Raise CommandError."""
        if wanted is None or "leafnode_users" not in wanted:
            return []
        if not any(PurePath(path).match(_USERS_FILE) for path in in_use):
            return []
        if not (sites := _list_dependents(self._sites, kept_users=wanted["leafnode_users"])):
            return []
        more = f" and {len(sites) - NAMED_MAX} more" if len(sites) > NAMED_MAX else ""
        text = (
            f"the shared leafnode credential would go, which locks out {', '.join(sites[:NAMED_MAX])}{more}. "
            "Enrol each site with `natsfleet edge add`, or give it a leafnode user in `local`; "
            "see docs/howto/upgrade.md#sites-with-the-shared-credential"
        )
        return [Risk("shared_credential", text)]

    @cached_property
    def _sites(self) -> _Sites:
        logins, copied = dict[str, str](), set[str]()
        # An interrupted run may have left a node down. Its sites have moved to the others.
        for node in filter(self._monitors.is_answering, self._nodes):
            leafnodes: list[_Leafnode] = json.loads(self._fetch(node, _LEAFNODES_PAGE)).get("leafs") or []
            logins |= {each["name"]: each.get("authorized_user", "") for each in leafnodes}
            accounts: list[_Account] = json.loads(self._fetch(node, _STREAMS_PAGE)).get("account_details") or []
            for account in accounts:
                for stream in account.get("stream_detail") or ():
                    copied.update(_list_origins(stream))
        return _Sites(logins, copied)

    def _fetch(self, node: Node, page: str) -> str:
        if (response := self._monitors.fetch(node, page)).status != 200:
            raise CommandError(f"cannot read {page} of {node.handle}: {response.text[:200]}")
        return response.text


def _list_origins(stream: _Stream) -> Iterator[str]:
    """Yield the domains that a stream copies without a deliver prefix."""
    for source in stream.get("config", {}).get("sources") or ():
        external = source.get("external") or {}
        if (found := _DOMAIN_API.fullmatch(external.get("api", ""))) and not external.get("deliver"):
            yield found[1]


def _list_dependents(sites: _Sites, *, kept_users: Collection[str]) -> list[str]:
    """A site that is away is safe if the shared user stays, or if a user has the site's name."""
    dependents = list[str]()
    for name, user in sorted(sites.logins.items()):
        if _SHARED_USER.fullmatch(user) and user not in kept_users:
            dependents.append(ascii(name))
    if not any(map(_SHARED_USER.fullmatch, kept_users)):
        for name in sorted(sites.copied):
            if name not in sites.logins and name not in kept_users:
                dependents.append(f"{name!a} (not connected)")
    return dependents
