"""Decides which settings a server of a site should have now, and how its own compare with them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.shared.config.urls import parse_leaf_url
from natsfleet.shared.system.site_settings import Layer, Rollout, ServerReport, ServerView, list_scopes
from natsfleet.shared.wire.site_settings import (
    Failure,
    Offer,
    SettingsState,
    SettingsText,
    SiteSettings,
    encode_control,
)


class Plan(Struct, frozen=True, kw_only=True):
    """All that the hub wants of its sites. For its own scope, the rollout takes the place of the stored layer."""

    layers: Mapping[str, Layer] = {}
    rollout: Rollout | None = None
    seq: int = 0
    """That of the rollout's record."""
    ca_pem: str = ""
    cas: Sequence[str] = ()
    """The fingerprints of `ca_pem`."""

    def find_layer(self, scope: str) -> Layer:
        """Return what a scope has, or will have when the rollout is complete."""
        if self.rollout is not None and self.rollout.layer.scope == scope:
            return self.rollout.goal
        return self.layers.get(scope, Layer(scope=scope))

    def decide_offer(self, report: ServerReport) -> Offer | None:
        """Return what to send to a server now."""
        if report.state is None or self.assess(report).standing != "pending":
            return None
        return self._build_offer(report, report.state)

    def assess(self, report: ServerReport) -> ServerView:
        state = report.state
        if state is None:
            return ServerView(report, "unknown" if report.takes_settings else "unable")
        if state.trial:
            return ServerView(report, "trying")
        if self._has_lost_settings(report, state):
            # Sending it nothing keeps its users and listeners, if the hub has lost its stream by mistake.
            return ServerView(report, "unknown", "the hub has no record of the settings that the site has")
        offer, failure = self._build_offer(report, state), state.failure
        if failure is not None:
            holds_up_rollout = self.rollout is not None and self.rollout.is_held_up_by(failure)
            is_same_offer = offer is not None and offer.id == failure.offer and not self._may_retry(report, failure)
            if is_same_offer or (holds_up_rollout and offer is None):
                return ServerView(report, failure.kind, failure.reason)
        if offer is None:
            return ServerView(report, "current")
        if (size_bytes := len(encode_control(offer))) > state.line_bytes_max:
            reason = f"they take {size_bytes} bytes, and the site's max_control_line allows {state.line_bytes_max}"
            return ServerView(report, "refused", reason)
        return ServerView(report, "pending")

    def _has_lost_settings(self, report: ServerReport, state: SettingsState) -> bool:
        """Return whether the hub has lost a server's settings, and no rollout has come to the server since."""
        if self.rollout is None:
            return state.revision > 0
        if not 0 < state.revision <= self.rollout.lost_revision:
            return False
        return not any(layer.revision for layer in self._choose_layers(report, state))

    def _may_retry(self, report: ServerReport, failure: Failure) -> bool:
        """Settings that have failed are tried again only when a later attempt of a rollout comes to the server."""
        if self.rollout is None or failure.attempt == self.rollout.progress.attempt:
            return False
        return report.name in self.rollout.progress.released

    def _build_offer(self, report: ServerReport, state: SettingsState) -> Offer | None:
        """Return None if the server has what it should."""
        layers = self._choose_layers(report, state)
        settings = SiteSettings(
            revision=max(layer.revision for layer in layers),
            texts=[SettingsText(layer.scope, layer.text) for layer in layers if layer.text],
            urls=next((layer.urls for layer in reversed(layers) if layer.urls), []),
        )
        if self._lacks_cas(state, settings):
            settings = replace(settings, ca_pem=self.ca_pem)
        elif settings.digest == state.digest:
            return None
        if self.rollout is None:
            return Offer(settings=settings)
        return Offer(settings=settings, attempt=self.rollout.progress.attempt, confirm_s=self.rollout.confirm_s)

    def _choose_layers(self, report: ServerReport, state: SettingsState) -> list[Layer]:
        scopes = list_scopes(group=report.group, site=report.name.site)
        return [self._choose_layer(scope, report, state) for scope in scopes]

    def _choose_layer(self, scope: str, report: ServerReport, state: SettingsState) -> Layer:
        """Until a rollout is complete, a server that it has not released keeps the side of it that it has."""
        rollout = self.rollout
        if rollout is None or rollout.layer.scope != scope:
            return self.find_layer(scope)
        if rollout.progress.state == "complete" or report.name in rollout.progress.released:
            return rollout.goal
        return rollout.layer if state.revision == rollout.layer.revision else rollout.previous

    def _lacks_cas(self, state: SettingsState, settings: SiteSettings) -> bool:
        uses_tls = state.cas is not None or any(parse_leaf_url(url).tls for url in settings.urls)
        return bool(self.ca_pem) and uses_tls and not state.has_own_ca and state.cas != list(self.cas)
