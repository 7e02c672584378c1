"""Reads a local node's `/problems` for `natsfleet status`."""

from __future__ import annotations

import ssl
import urllib.request
from http.client import HTTPException
from typing import Final

from natsfleet.shared.problems.kinds import ProblemList
from natsfleet.shared.telemetry.log import sanitize_line
from natsfleet.shared.wire.untrusted_json import decode_json

TIMEOUT_S: Final = 1.5
"""Short, because `status` is also a health check."""
WITHIN_MS: Final = 800
"""After this time, the monitor answers with what it knows."""


def fetch_problems(monitor_url: str, *, token: str) -> ProblemList | str:
    """Return the problems, or why they are unknown."""
    # The node itself has named the port that it holds, and its certificate is not made for a loopback address.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    try:
        request = urllib.request.Request(f"{monitor_url}/problems?within_ms={WITHIN_MS}")
        request.add_unredirected_header("Authorization", f"Bearer {token}")
        with opener.open(request, timeout=TIMEOUT_S) as response:
            return decode_json(response.read(), ProblemList)
    except (OSError, HTTPException, ValueError) as error:
        return f"{monitor_url}/problems: {getattr(error, 'reason', error)}"


def format_problems(found: ProblemList | str) -> list[str]:
    """Return the lines that follow a node's roles."""
    if isinstance(found, str):
        return [f"problems    unknown ({found})"]
    lines = [] if found.problems else ["problems    none"]
    for problem in found.problems:
        lines += [f"{problem.severity:11} {problem.title}, since {problem.since}"]
        lines += [f"{'':11} {text}" for text in (problem.cause, problem.action)]
    return [*map(sanitize_line, lines), *([f"{'':11} and {found.omitted} more"] if found.omitted else [])]
