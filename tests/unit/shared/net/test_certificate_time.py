"""The cluster's time applies to every certificate of a chain, and to the TLS contexts of libraries."""

import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from natsfleet.shared.net.certificate_time import read_chain_end_s, set_https_time
from tests.kit.pki import CA, LOOPBACK, issue

DAY_S = 86_400


def test_chain_ends_with_its_ca_on_both_sides(tmp_path):
    own = issue("both", LOOPBACK, issuer=issue("root", CA, days=(-2, 2)), days=(-2, 30))
    server = own.context(tmp_path, ssl.PROTOCOL_TLS_SERVER)
    server.verify_mode = ssl.CERT_REQUIRED
    server.load_verify_locations(own.write_root(tmp_path))
    client = ssl.create_default_context(cafile=own.write_root(tmp_path))
    client.verify_flags &= ~ssl.VERIFY_X509_STRICT
    client.load_cert_chain(own.write(tmp_path))

    def connect():
        near, far = socket.socketpair()
        with ThreadPoolExecutor(1) as pool, near, far:
            accepting = pool.submit(server.wrap_socket, far, server_side=True)
            with client.wrap_socket(near, server_hostname="localhost"), accepting.result() as accepted:
                return read_chain_end_s(accepted)

    try:
        set_https_time(time.time_ns() + 10 * DAY_S * 10**9)
        with pytest.raises(ssl.SSLCertVerificationError, match="expired by the cluster's time"):
            connect()
    finally:
        set_https_time(0)
    assert connect() == pytest.approx(time.time() + 2 * DAY_S, abs=60)
