"""Compares the settings of a form with those that the server has stored. It adjusts some without an error."""

from __future__ import annotations

from natsfleet.monitor.console.login.requests import Outcome
from natsfleet.monitor.console.settings import SETTINGS, Kind
from natsfleet.shared.wire.go_json.fields import JsonObject


def report_applied(kind: Kind, success: str, *, wanted: JsonObject, stored: JsonObject) -> Outcome:
    """Return `success`, or a warning that names each adjusted setting. An empty field leaves the choice to the server."""
    adjusted = list[str]()
    for setting in SETTINGS[kind]:
        asked = setting.format(wanted) if setting.name in wanted else ""
        actual = setting.format(stored)
        if asked and asked != actual:
            adjusted.append(f"{setting.label} is {actual or 'not set'} instead of {asked}.")
    if adjusted:
        return Outcome(f"The server has adjusted the settings. {' '.join(adjusted)}", is_warning=True)
    return Outcome(success)
