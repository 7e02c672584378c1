"""Requests to a monitoring port, and `natsfleet health`. Standard library only."""

from __future__ import annotations

import argparse
import urllib.error
import urllib.request
from http.client import HTTPException
from typing import Final, NamedTuple

TIMEOUT_S: Final = 15.0


class Response(NamedTuple):
    """An HTTP response. Status 0 means that the request failed, with the error in `text`."""

    status: int
    text: str


def probe(url: str) -> Response:
    """Send a GET request, ignoring the proxy variables that Docker copies into containers."""
    try:
        try:
            response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=TIMEOUT_S)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return Response(response.status, response.read().decode(errors="replace"))
    except (OSError, HTTPException, ValueError) as error:
        return Response(0, f"{url}: {getattr(error, 'reason', error)}")


def main(arguments: list[str]) -> int:
    """Print the response and return 0 if its status is 200, for use as a container health check."""
    parser = argparse.ArgumentParser(prog="natsfleet health", description="Prints /healthz; exits with 0 if it is ok.")
    parser.add_argument("url", nargs="?", default="http://127.0.0.1:8222/healthz")
    response = probe(parser.parse_args(arguments).url)
    print(response.text)
    return int(response.status != 200)
