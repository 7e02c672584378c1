"""Build the HEALTHZ response. Without JetStream, a router is healthy as long as it accepts connections."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

OPTION_TYPES: Final = {
    "js-enabled": "bool",
    "js-enabled-only": "bool",
    "js-server-only": "bool",
    "js-meta-only": "bool",
    "account": "string",
    "stream": "string",
    "consumer": "string",
    "details": "bool",
}
"""Request options and their Go types."""


def healthz(options: Mapping[str, Any], *, closed: Sequence[str]) -> dict[str, Any]:
    """Return the health status, with the HTTP status in `status_code`.

    `closed` names listeners that have stopped accepting.
    """
    if error := _options_error(options):
        return _unhealthy(error, kind="BAD_REQUEST", status=400, options=options)
    if closed:
        error = f"failed to be ready for connections after 1ms: {', '.join(closed)}"
        return _unhealthy(error, kind="CONNECTION", status=500, options=options)
    return {"status": "ok", "status_code": 200}


def _unhealthy(error: str, *, kind: str, status: int, options: Mapping[str, Any]) -> dict[str, Any]:
    details = {"errors": [{"type": kind, "error": error}]} if options.get("details") else {"error": error}
    return {"status": "error", "status_code": status, **details}


def _options_error(options: Mapping[str, Any]) -> str:
    if options.get("stream") and not options.get("account"):
        return '"account" must not be empty when checking stream health'
    if options.get("consumer") and not options.get("stream"):
        return '"stream" must not be empty when checking consumer health'
    return ""
