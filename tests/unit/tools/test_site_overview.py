"""What the commands conclude about a site from the reports of its servers."""

from __future__ import annotations

from pathlib import Path

from natsfleet.shared.config.pem import parse_certificates
from natsfleet.shared.system.enrolment import SiteRecord, SiteServer
from natsfleet.shared.system.site_settings import ServerName, ServerReport, ServerView, identify_device
from natsfleet.shared.wire.site_settings import SettingsState, list_fingerprints
from natsfleet.tools.edge.overview import join_sites
from natsfleet.tools.edge.trust import assess_trust
from tests.kit.certificates import CertificateAuthority

PLANT = SiteRecord(name="plant", added_s=1, joined_s=1, servers=(SiteServer("a"), SiteServer("b")))


def build_view(server: str, ca_pem: str, *, device: str = identify_device(PLANT)) -> ServerView:
    cas = list_fingerprints(parse_certificates(ca_pem.encode()))
    report = ServerReport(
        name=ServerName("plant", server),
        device=device,
        node="n1",
        connected_s=0,
        contact_s=0,
        unsent=2,
        takes_settings=True,
        state=SettingsState(digest="", cas=cas, line_bytes_max=65536),
    )
    return ServerView(report, "current")


def test_site_is_unknown_until_each_server_of_its_present_device_has_reported(tmp_path: Path) -> None:
    ca_pem = CertificateAuthority(tmp_path).ca_file.read_text()
    (partial,) = join_sites([PLANT], [build_view("a", ca_pem), build_view("b", ca_pem, device="replaced")])
    assert (partial.standing, partial.backlog, assess_trust(ca_pem, [partial])[0].unknown) == (
        "unknown",
        None,
        ["plant"],
    )
    (whole,) = join_sites([PLANT], [build_view("a", ca_pem), build_view("b", ca_pem)])
    assert (whole.standing, whole.backlog, assess_trust(ca_pem, [whole])[0].trusting) == ("current", 4, ["plant"])
