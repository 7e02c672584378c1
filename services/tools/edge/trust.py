"""`natsfleet edge trust`: names the sites that do not trust each CA of the hub's `ca_file`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from natsfleet.shared.client.client import Client
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.config.pem import parse_certificates
from natsfleet.shared.system.site_settings import ListServers, format_names
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.site_settings import compute_digest
from natsfleet.tools.command import progress
from natsfleet.tools.edge.hub import read_records
from natsfleet.tools.edge.overview import Site, join_sites
from natsfleet.tools.edge.settings_client import ask_settings


class Trust(msgspec.Struct):
    """Which sites trust a CA. `unknown` are those that have never said, such as the sites that run nats-server."""

    subject: str
    fingerprint: str
    trusting: list[str] = []
    lacking: list[str] = []
    unknown: list[str] = []


def assess_trust(ca_pem: str, sites: Iterable[Site]) -> list[Trust]:
    """Sites that can no longer log in do not count, and neither do those without TLS."""
    cas = [Trust(_read_subject(der), compute_digest(der)) for der in dict.fromkeys(parse_certificates(ca_pem.encode()))]
    for site in sites:
        if not site.is_admitted:
            continue
        states = [view.report.state for view in site.servers]
        bundles = [state.cas for state in states if state is not None and state.cas is not None]
        for ca in cas:
            if any(ca.fingerprint not in bundle for bundle in bundles):
                ca.lacking.append(site.record.name)
            elif not site.has_all_reports or None in states:
                ca.unknown.append(site.record.name)
            elif bundles:
                ca.trusting.append(site.record.name)
    return cas


def _read_subject(der: bytes) -> str:
    from cryptography import x509  # Lazy import: large library.

    try:
        return x509.load_der_x509_certificate(der).subject.rfc4514_string()
    except ValueError:
        return "an unreadable name"


async def show_trust(client: Client) -> Mapping[str, object]:
    """Raise CommandError unless every site is known to trust every CA."""
    records, _ = await read_records(client)
    response = await ask_settings(client, ListServers())
    if not response.ca_pem:
        raise CommandError("the edge block has no usable ca_file, so the hub sends its sites no CA")
    cas = assess_trust(response.ca_pem, join_sites(records, response.servers))
    for ca in cas:
        progress(f"{ca.subject} ({ca.fingerprint}) is trusted by {counted(len(ca.trusting), 'site')}.")
        if ca.lacking:
            progress(f"  Not yet by: {format_names(ca.lacking)}")
        if ca.unknown:
            progress(f"  Unknown, because they have not joined or cannot take settings: {format_names(ca.unknown)}")
    result = {"cas": msgspec.to_builtins(cas)}
    if at_risk := {name for ca in cas for name in (*ca.lacking, *ca.unknown)}:
        raise CommandError(f"a certificate of another CA could lock out {format_names(at_risk)}", result=result)
    return result
