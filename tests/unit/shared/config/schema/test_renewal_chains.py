"""Which chains a renewal may bring, if the server does not know the root that its clients trust."""

import time

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from natsfleet.shared.config.options.tls import TlsCertificate, TlsFile, TlsOptions
from natsfleet.shared.config.schema.renewals import RenewalError, check_renewal
from tests.kit.pki import CA, LOOPBACK, issue

PAST, FUTURE = (-9, -1), (1, 9)
ROOT, RETIRED = issue("root", CA), issue("retired", CA)
MIDDLE, OTHER = issue("middle", CA, issuer=ROOT), issue("other", CA, issuer=ROOT)
CROSS = issue("root", CA, issuer=RETIRED, key=ROOT.key)
EXPIRED_CROSS = issue("root", CA, issuer=RETIRED, key=ROOT.key, days=PAST)
EXPIRED_ROOT = issue("root", CA, key=ROOT.key, days=PAST)
EXPIRED_MIDDLE = issue("middle", CA, issuer=ROOT, key=MIDDLE.key, days=PAST)
EARLY_MIDDLE = issue("middle", CA, issuer=ROOT, key=MIDDLE.key, days=FUTURE)
EXPIRED_OTHER = issue("other", CA, issuer=ROOT, key=OTHER.key, days=PAST)


def block(rest, *, issuer=MIDDLE, path="chain", days=(-2, 2)):
    """A block whose file has a new leaf, followed by `rest`."""
    content = b"".join(each.pem for each in (issue("leaf", LOOPBACK, issuer=issuer, days=days), *rest))
    return TlsOptions(
        certificates=(TlsCertificate(cert_file=path, key_file="key"),), files=(TlsFile(path=path, content=content),)
    )


def renew(old, new, *, roots=()):
    ders = [each.certificate.public_bytes(Encoding.DER) for each in roots]
    check_renewal(new, roles=["server"], in_use=[old], now_s=int(time.time()), system_roots=lambda: ders)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param([MIDDLE, EXPIRED_CROSS], [MIDDLE, EXPIRED_CROSS], id="expired cross-certificate kept"),
        pytest.param([MIDDLE], [MIDDLE, EXPIRED_CROSS], id="expired cross-certificate added"),
        pytest.param([MIDDLE, EXPIRED_CROSS], [MIDDLE], id="expired cross-certificate removed"),
        pytest.param([MIDDLE, ROOT], [MIDDLE, EXPIRED_ROOT], id="expired edition of the root"),
        pytest.param([ROOT], [ROOT], id="only the root"),
        pytest.param([MIDDLE], [OTHER, EXPIRED_MIDDLE, ROOT, MIDDLE], id="any order"),
        pytest.param([MIDDLE, CROSS], [MIDDLE, ROOT, CROSS], id="two paths"),
    ],
)
def test_certificates_that_clients_do_not_need_are_ignored(old, new):
    assert renew(block(old), block(new)) is None


def test_trusted_root_is_found_on_any_path():
    dead_end = issue("middle", CA, issuer=RETIRED, key=MIDDLE.key)
    assert renew(block([MIDDLE]), block([dead_end, MIDDLE]), roots=[ROOT]) is None


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ([MIDDLE], block([EXPIRED_MIDDLE]), "the intermediate certificate expired"),
        ([MIDDLE], block([EARLY_MIDDLE, ROOT]), "the intermediate certificate is not valid before"),
        ([MIDDLE], block([EXPIRED_OTHER], issuer=OTHER), "the intermediate certificate expired"),
        ([MIDDLE, CROSS], block([MIDDLE, EXPIRED_CROSS]), "the intermediate certificate expired"),
        ([MIDDLE, CROSS], block([MIDDLE, ROOT]), "its chain lacks CN=root"),
        ([MIDDLE], block([]), "its chain lacks CN=middle"),
        ([MIDDLE], block([ROOT]), "no other certificate in the file is its issuer, CN=middle"),
        ([MIDDLE], block([MIDDLE], issuer=OTHER), "no other certificate in the file is its issuer, CN=other"),
    ],
)
def test_chain_that_a_present_client_could_not_verify_is_refused(old, new, reason):
    with pytest.raises(RenewalError, match=reason):
        renew(block(old), new)


def test_under_another_path_only_the_leaf_must_be_valid():
    renew(block([MIDDLE, CROSS]), block([MIDDLE, EXPIRED_CROSS], path="another"))
    renew(block([MIDDLE]), block([ROOT], path="another"))
    with pytest.raises(RenewalError, match="another: the certificate expired"):
        renew(block([MIDDLE]), block([MIDDLE], path="another", days=PAST))
