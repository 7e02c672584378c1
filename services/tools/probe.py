"""Requests to a monitoring port, and `natsfleet health`. Standard library only."""

from __future__ import annotations

import argparse
import os
import ssl
import string
import urllib.error
import urllib.request
from http.client import HTTPException
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import quote, urlsplit

from natsfleet.shared.process.command_line import add_json_option, command_parser, print_json, print_line
from natsfleet.shared.wire.text_files import decode_trimmed_lines

TIMEOUT_S: Final = 12.0
DEFAULT_URL: Final = "http://127.0.0.1:8222"


class Response(NamedTuple):
    """An HTTP response. Status 0 means that the request failed, with the error in `text`."""

    status: int
    text: str


def probe(url: str, *, ca: str | None = None, is_own_port: bool = False, token: str = "") -> Response:
    """Send a GET request, ignoring the proxy variables that Docker copies into containers.

    HTTPS trusts the file `ca` as well as the system's roots. `is_own_port` says that a local node has named the URL in its
    readiness record: it holds that port, and its certificate is not made for a loopback address. `token` is that node's.
    """
    try:
        handlers: list[urllib.request.BaseHandler] = [urllib.request.ProxyHandler({})]
        if url.lower().startswith("https:"):
            context = _build_tls_context(ca)
            if is_own_port:
                context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            handlers.append(urllib.request.HTTPSHandler(context=context))
        request = urllib.request.Request(url)
        if token:
            request.add_unredirected_header("Authorization", f"Bearer {token}")
        try:
            response = urllib.request.build_opener(*handlers).open(request, timeout=TIMEOUT_S)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return Response(response.status, response.read().decode(errors="replace"))
    except (OSError, HTTPException, ValueError) as error:
        return Response(0, f"{url}: {getattr(error, 'reason', error)}")


def _build_tls_context(ca: str | None) -> ssl.SSLContext:
    # `ssl.create_default_context` is strict from Python 3.13 on, and rejects a CA made with `openssl req -x509`.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_default_certs()
    if path := ca or os.environ.get("NATS_CA"):
        try:
            context.load_verify_locations(cadata=decode_trimmed_lines(Path(path).read_bytes()))
        except (OSError, ValueError, TypeError) as error:
            raise ValueError(f"cannot use the CA {path}: {error}") from None
    return context


def _health_url(text: str) -> str:
    """Add `/healthz` to a monitoring URL, whose index page is ok on any node."""
    url = urlsplit(text if "://" in text else f"http://{text}")
    return url._replace(path=f"{url.path.rstrip('/')}/healthz").geturl()


def _find_container_url() -> str:
    """Return the monitoring URL of the node in this container, if this is a container and it has one."""
    # `rolling-upgrade` imports this module where msgspec is not installed.
    from natsfleet.shared.process.local_nodes import DATA_DIR_VARIABLE, list_run_dirs
    from natsfleet.shared.process.readiness import read_records

    run_dirs = list_run_dirs(os.environ) if DATA_DIR_VARIABLE in os.environ else []
    return next((each.monitor_url for path in run_dirs for each in read_records(path).values() if each.monitor_url), "")


def _read_own_page(path: str) -> Response:
    """Request a page from the monitoring port of the local node, with that node's token."""
    from natsfleet.shared.client.errors import CommandError
    from natsfleet.shared.client.local import select_local_node
    from natsfleet.shared.process.local_nodes import NODE_VARIABLE, ONLY_NODE

    try:
        node = select_local_node(os.environ.get(NODE_VARIABLE) or ONLY_NODE)
    except CommandError as error:
        return Response(0, str(error))
    if (key := next((each for each in node.supervisors if each.monitor_url), None)) is None:
        return Response(0, f"{node.router.server_name} names no monitoring port")
    page = quote(path.lstrip("/"), safe=string.punctuation)
    return probe(f"{key.monitor_url}/{page}", is_own_port=True, token=key.monitor_token)


def _read_url(given: str | None, *, ca: str | None) -> Response:
    """Request a page, or the `/healthz` of a monitoring URL. If a local node asks for a login, give it its token."""
    own_url = "" if given is not None else _find_container_url()
    url = given if given is not None else f"{own_url or DEFAULT_URL}/healthz"
    url = url if "://" in url else f"http://{url}"
    response = probe(url, ca=ca, is_own_port=bool(own_url) and not ca)
    if response.status == 401:
        from natsfleet.shared.process.local_nodes import find_local_nodes, find_monitor_token

        keys = (key for node in find_local_nodes(os.environ) for key in node.supervisors)
        if token := find_monitor_token(keys, url):
            response = probe(url, ca=ca, token=token)
    # The index page may be below an http_base_path, so only its content tells it from the other pages.
    if response.status == 200 and response.text.lstrip().startswith("<"):
        return probe(_health_url(url), ca=ca)
    return response


def build_parser() -> argparse.ArgumentParser:
    parser = command_parser(
        "natsfleet health",
        "Prints a node's /healthz.",
        example="natsfleet health http://n1.example.com:8222",
        exit_codes="0 if the node is healthy, 1 if it is not or cannot be reached, and 2 for wrong usage",
    )
    parser.add_argument(
        "url",
        nargs="?",
        help=f"the monitoring URL, or one of its pages (default: the container's node, or {DEFAULT_URL})",
    )
    parser.add_argument(
        "--page",
        metavar="PATH",
        help="print this page of the local node instead, such as /varz; the node's user and root need no login",
    )
    parser.add_argument("--ca", metavar="FILE", help="CA certificate for HTTPS ($NATS_CA)")
    add_json_option(parser)
    return parser


def main(arguments: list[str]) -> int:
    """Print the response and return 0 if its status is 200, for use as a container health check."""
    parser = build_parser()
    options = parser.parse_args(arguments)
    if options.page is not None and (options.url is not None or options.ca):
        parser.error("--page asks the node on this host, so it takes no URL and no --ca")
    response = _read_url(options.url, ca=options.ca) if options.page is None else _read_own_page(options.page)
    is_healthy = response.status == 200
    if options.json:
        page = {} if options.page is None else {"page": response.text}
        print_json({"status": response.status, **page}, error="" if is_healthy else response.text or "no explanation")
    else:
        print_line(response.text)
    return int(not is_healthy)
