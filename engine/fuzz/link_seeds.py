"""Seeds for `link_feed`: the frames of routes, gateways and leafnodes, among peers that have subscribed."""

from __future__ import annotations

from typing import Final

ROUTE, PINNED_ROUTE, GATEWAY_IN, GATEWAY_OUT, LEAFNODE, HUB, CLIENT, IMPORTER = range(8)
RAW, MESSAGE, HEADER_MESSAGE, WAIT, CONTROL, RECONNECT = (action << 3 for action in (0, 2, 3, 5, 6, 7))
OPTIONS: Final = {"plain": 0x00, "restricted": 0x8F, "natsfleet": 0xF0}
SITE_OPTIONS: Final = 0xE2
"""Makes the leafnode the enrolled site `s`."""
CHUNK: Final = 2
LONG: Final = b"\xfe\xc8"
"""Stands for 800 letters."""
TRACED: Final = b"NATS/1.0\r\nNats-Trace-Dest: t\r\nNats-Trace-Hop: 1\r\nNats-Trace-Only: false\r\n\r\nx"
SAMPLED: Final = b"NATS/1.0\r\ntraceparent: 00-1-2-01\r\nAccept-Encoding: gzip\r\n\r\nx"
REQUEST: Final = b'NATS/1.0\r\nNats-Request-Info: {"acc":"A","rtt":1}\r\n\r\n{}'


def link_seeds() -> dict[str, bytes]:
    """Return the seeds by name."""
    return {
        f"{name}-{variant}": bytes([options, CHUNK]) + _interest() + steps
        for name, steps in _dialogues().items()
        for variant, options in OPTIONS.items()
    } | {"site": bytes([SITE_OPTIONS, CHUNK]) + _interest() + _site_dialogue()}


def _step(selector: int, text: bytes = b"") -> bytes:
    return bytes([0xFF, selector]) + text


def _interest() -> bytes:
    return (
        _step(LEAFNODE, b"CONNECT {}\r\nLS+ >\r\nLS+ c q 1\r\n")
        + _step(HUB, b"LS+ a.*\r\nLS+ c p 1\r\n")
        + _step(ROUTE, b"RS+ A >\r\nRS+ A c q 2\r\n")
        + _step(PINNED_ROUTE, b"RS+ >\r\n")
        + _step(GATEWAY_OUT, b"RS+ A a.>\r\nRS+ A c g 1\r\n")
        + _step(CLIENT, b"SUB > 1\r\nSUB c q 2\r\n")
        + _step(IMPORTER, b"SUB > 1\r\n")
    )


def _messages(peer: int, plain: bytes, with_headers: bytes) -> bytes:
    return (
        _step(peer | MESSAGE, plain + b"a.b r\nx")
        + _step(peer | MESSAGE, plain + b"c + r q p\n" + LONG * 2)
        + _step(peer | MESSAGE, plain + b"m." + LONG[:1] + b"\x40 $JS.ACK.S.c.1.1.1.1.0@a\n")
        + _step(peer | HEADER_MESSAGE, with_headers + b"c | q g\n" + TRACED)
        + _step(peer | HEADER_MESSAGE, with_headers + b"a _GR_.clustB.server.r\n" + SAMPLED)
        + _step(peer | HEADER_MESSAGE, with_headers + b"$JS.API.INFO r\n" + REQUEST)
        + _step(peer | MESSAGE, plain + b"_GR_.clustA.routed.r\nx")
        + _step(CLIENT | MESSAGE, b"PUB r\nx")
    )


def _site_dialogue() -> bytes:
    stalled = b"NATS/1.0 100\r\nNats-Consumer-Stalled: $JS.FC.s.h.S.c.1\r\n\r\n"
    return (
        _messages(LEAFNODE, b"LMSG ", b"HMSG ")
        + _messages(ROUTE, b"RMSG A ", b"HMSG A ")
        + _step(LEAFNODE | MESSAGE, b"LMSG $EDGE.s.hub.r r\nx")
        + _step(CLIENT | MESSAGE, b"PUB $EDGE.s.reply.r r\nx")
        + _step(LEAFNODE | MESSAGE, b"LMSG $EDGE.s.up.a $JS.ACK.s.h.S.c.1.1.1.1.0@a\nx")
        + _step(LEAFNODE | HEADER_MESSAGE, b"HMSG $EDGE.s.up.a\n" + stalled)
        + _step(LEAFNODE, b"LS+ *.* q 2\r\nLS+ > q 1\r\nLS- >\r\nLS- *.* q\r\n")
        + _step(LEAFNODE | RECONNECT)
    )


def _dialogues() -> dict[str, bytes]:
    controls = b"".join(_step(peer | CONTROL, bytes([call])) for peer, call in enumerate((10, 0, 6, 1, 11, 3, 9, 7)))
    keepalive = b"PING\r\nPONG\r\n+OK\r\nINFO {}\r\n"
    return {
        "route": _messages(ROUTE, b"RMSG A ", b"HMSG A ") + _step(ROUTE | HEADER_MESSAGE, b"LMSG J A c + r q\nx"),
        "pinned-route": _messages(PINNED_ROUTE, b"RMSG ", b"HMSG "),
        "gateway": _messages(GATEWAY_IN, b"RMSG A ", b"HMSG A ") + _step(GATEWAY_IN, b"RMSG X a 0\r\n\r\n"),
        "leafnode": _messages(LEAFNODE, b"LMSG ", b"HMSG ") + _messages(HUB, b"LMSG ", b"HMSG "),
        "route-interest": _step(ROUTE, b"LS+ J A a q 3\r\nRS+ L a\r\nRS+ $SYS $NF.HELLO\r\nRS+ A a $NF.THROTTLE 1\r\n")
        + _step(ROUTE, b"RMSG $SYS $NF.HELLO 0\r\n\r\nRMSG $SYS $SYS.REQ.a r 0\r\n\r\n")
        + controls
        + _step(ROUTE, b"LS- J A a q\r\nRS- A >\r\n" + keepalive + b"-ERR 'x'\r\n")
        + _step(ROUTE | RECONNECT),
        "gateway-interest": _step(GATEWAY_OUT, b"RS- A a.b\r\nA- B\r\nRS+ L a q 1\r\nRS- A c g\r\n" + keepalive)
        + _step(CLIENT | MESSAGE, b"PUB a.b r\nx")
        + controls
        + _step(GATEWAY_OUT, b"A+ B\r\nRS+ A a.b\r\n")
        + _step(WAIT, b"\xc8")
        + _step(GATEWAY_IN | RECONNECT),
        "leafnode-interest": _step(LEAFNODE, b"LS+ $LDS.x\r\nLS+ b." + LONG + b" q 9\r\nLS- c q\r\n" + keepalive)
        + controls
        + _step(HUB, b"LS+ c p 7\r\nLS+ _GR_.>\r\nLS- a.*\r\n-ERR 'x'\r\n")
        + _step(LEAFNODE, b"LS+ a.denied\r\n")
        + _step(LEAFNODE | RECONNECT)
        + _step(WAIT, b"\x40"),
    }
