"""What a site may read of the hub's streams through its mirrors."""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple

from natsfleet.shared.config.copy_rules import EVERYTHING, Source, read_subject_settings
from natsfleet.shared.config.declared_json import SITE_PLACEHOLDER
from natsfleet.shared.config.options.declarations import EdgeOptions, SiteGrant, StreamDeclaration
from natsfleet.shared.config.site_template import (
    CACHED_TEMPLATES,
    complete_template,
    fill_in_text,
    list_mirror_consumers,
)
from natsfleet.shared.subjects.tokens import covers, is_valid_subject


class MirrorRight(NamedTuple):
    """A site's right to one stream: the names that its consumers may have, and the subjects that they may select."""

    consumers: list[str]
    filters: list[str]

    @property
    def is_filtered(self) -> bool:
        return EVERYTHING not in self.filters

    def allows(self, filters: Iterable[str]) -> bool:
        """Return whether a consumer with these filters reads only what the site may."""
        for wanted in filters:
            if not is_valid_subject(wanted) or not any(covers(each, wanted) for each in self.filters):
                return False
        return True


def list_mirror_rights(edge: EdgeOptions, site: str, group: str) -> dict[str, MirrorRight]:
    """Return the site's rights by stream. The filters of the template's mirrors add up, and a `mirror` grant has none."""
    rights = {stream: MirrorRight(names, []) for stream, names in list_mirror_consumers(edge, site, group).items()}
    for mirror in _list_mirrors(complete_template(edge.template, edge.commands)):
        if (right := rights.get(fill_in_text(mirror.name, site))) is not None:
            right.filters.extend(fill_in_text(each, site) for each in mirror.list_filters())
    for grant in (edge.grant, edge.groups.get(group, SiteGrant()), edge.sites.get(site, SiteGrant())):
        for stream in grant.mirror:
            rights[stream.replace(SITE_PLACEHOLDER, site)].filters.append(EVERYTHING)
    return rights


@lru_cache(CACHED_TEMPLATES)
def _list_mirrors(declarations: tuple[StreamDeclaration, ...]) -> tuple[Source, ...]:
    mirrors = (read_subject_settings(each).mirror for each in declarations)
    return tuple(each for each in mirrors if each is not None)
