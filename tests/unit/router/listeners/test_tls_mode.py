"""The order of INFO, the PROXY header and the TLS handshake."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from natsfleet.router.listeners.tls_mode import TLS_FIRST, Progress, Step, TlsMode, next_step, tls_mode
from natsfleet.shared.config.options.tls import TlsOptions

HELLO = b"\x16\x03\x01"


def steps(mode: TlsMode, *, hello: bytes = b"", choice: bytes = b"") -> list[Step]:
    """Return all steps for a client that sends `hello` before INFO and `choice` after it."""
    progress, taken = Progress(), []
    while not taken or taken[-1] not in (Step.HANDSHAKE, Step.PLAINTEXT):
        step = next_step(mode, progress)
        assert step not in taken, "a step repeats"
        taken.append(step)
        match step:
            case Step.SEND_INFO:
                progress = replace(progress, info_sent=True)
            case Step.AWAIT_CLIENT_HELLO:
                progress = replace(progress, waited_for_hello=True, received=hello)
            case Step.AWAIT_CHOICE:
                progress = replace(progress, waited_for_choice=True, received=choice)
            case Step.READ_PROXY_HEADER:
                progress = replace(progress, proxy_header_read=True, received=b"")
            case _:
                pass
    return taken


def test_info_comes_first_by_default() -> None:
    mode = tls_mode(TlsOptions(), allow_non_tls=False, proxied=False)
    assert steps(mode) == [Step.SEND_INFO, Step.HANDSHAKE]


def test_handshake_first_sends_nothing_before_tls() -> None:
    for plaintext_allowed in (False, True):
        mode = tls_mode(TlsOptions(handshake_first_delay_ns=0), allow_non_tls=plaintext_allowed, proxied=False)
        assert steps(mode) == [Step.HANDSHAKE]
    assert steps(TLS_FIRST) == [Step.HANDSHAKE]


def test_auto_waits_for_client_hello() -> None:
    mode = tls_mode(TlsOptions(handshake_first_delay_ns=50_000_000), allow_non_tls=False, proxied=False)
    assert steps(mode, hello=HELLO) == [Step.AWAIT_CLIENT_HELLO, Step.HANDSHAKE]
    assert steps(mode, hello=b"CONNECT {}") == [Step.AWAIT_CLIENT_HELLO, Step.HANDSHAKE]


def test_auto_falls_back_to_info() -> None:
    mode = tls_mode(TlsOptions(handshake_first_delay_ns=50_000_000), allow_non_tls=False, proxied=False)
    assert steps(mode) == [Step.AWAIT_CLIENT_HELLO, Step.SEND_INFO, Step.HANDSHAKE]


@pytest.mark.parametrize(
    ("choice", "end"),
    [(HELLO, Step.HANDSHAKE), (b"CONNECT {}\r\n", Step.PLAINTEXT), (b"", Step.PLAINTEXT)],
)
def test_first_byte_selects_tls_or_plaintext(choice: bytes, end: Step) -> None:
    mode = tls_mode(TlsOptions(), allow_non_tls=True, proxied=False)
    assert steps(mode, choice=choice) == [Step.SEND_INFO, Step.AWAIT_CHOICE, end]


def test_auto_with_allow_non_tls() -> None:
    mode = tls_mode(TlsOptions(handshake_first_delay_ns=1), allow_non_tls=True, proxied=False)
    assert steps(mode, choice=b"PING") == [Step.AWAIT_CLIENT_HELLO, Step.SEND_INFO, Step.AWAIT_CHOICE, Step.PLAINTEXT]
    assert steps(mode, hello=HELLO) == [Step.AWAIT_CLIENT_HELLO, Step.HANDSHAKE]


def test_proxy_header_precedes_client_data() -> None:
    plain = tls_mode(TlsOptions(), allow_non_tls=True, proxied=True)
    assert steps(plain, choice=b"PING") == [Step.SEND_INFO, Step.READ_PROXY_HEADER, Step.AWAIT_CHOICE, Step.PLAINTEXT]
    first = tls_mode(TlsOptions(handshake_first_delay_ns=0), allow_non_tls=False, proxied=True)
    assert steps(first) == [Step.READ_PROXY_HEADER, Step.HANDSHAKE]


def test_client_behind_a_proxy_header_chooses_whether_tls_comes_first() -> None:
    mode = tls_mode(TlsOptions(handshake_first_delay_ns=1), allow_non_tls=True, proxied=True)
    assert next_step(mode, Progress(waited_for_hello=True, received=b"PROXY ")) is Step.READ_PROXY_HEADER
    assert next_step(mode, Progress(proxy_header_read=True)) is Step.AWAIT_CLIENT_HELLO
    assert next_step(mode, Progress(proxy_header_read=True, received=HELLO)) is Step.HANDSHAKE
    assert next_step(mode, Progress(proxy_header_read=True, waited_for_hello=True)) is Step.SEND_INFO
    assert steps(mode) == [
        Step.AWAIT_CLIENT_HELLO,
        Step.SEND_INFO,
        Step.READ_PROXY_HEADER,
        Step.AWAIT_CHOICE,
        Step.PLAINTEXT,
    ]
