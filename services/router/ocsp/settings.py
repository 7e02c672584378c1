"""Which certificates are stapled and which peers are checked. Loads the X.509 library only if it is needed."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from typing import Final

from msgspec import Struct

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import OcspCacheOptions, OcspOptions, OcspPeerOptions, TlsOptions
from natsfleet.shared.net.tls import LinkKind
from natsfleet.shared.net.tls_files import load_chain, load_roots

_TLS_FEATURE_OID: Final = bytes.fromhex("06082b06010505070118")


class StapleSettings(Struct, frozen=True, kw_only=True):
    """How one certificate is stapled. `leaf` and `issuer` are DER; `urls` override the certificate's responders.

    With `is_required`, the server runs only while the status is good. Responses are read from `directory`, if set, and
    written there if `is_stored`.
    """

    kind: LinkKind
    cert_file: str
    leaf: bytes
    issuer: bytes
    urls: tuple[str, ...]
    clock_skew_ns: int
    is_required: bool
    directory: str
    is_stored: bool


class StapleKey(Struct, frozen=True):
    """A certificate file on one kind of connection."""

    kind: LinkKind
    cert_file: str


class OcspSettings(Struct, frozen=True, kw_only=True):
    """The OCSP settings of all `tls` blocks. `cache` is None if no peers are checked."""

    staples: Mapping[StapleKey, StapleSettings]
    cache: OcspCacheOptions | None
    peer_checks: tuple[tuple[LinkKind, OcspPeerOptions], ...]
    warnings: tuple[str, ...]


class TlsBlock(Struct, frozen=True, kw_only=True):
    """A `tls` block that is in use, and the kind of its connections."""

    kind: LinkKind
    tls: TlsOptions
    is_listener: bool = True


def tls_blocks(options: Options) -> tuple[TlsBlock, ...]:
    """Return the `tls` blocks of the router's listeners and remotes."""
    return tuple(
        TlsBlock(kind=kind, tls=tls, is_listener=is_listener)
        for kind, tls, is_listener in _candidates(options)
        if tls is not None
    )


def _candidates(options: Options) -> Iterator[tuple[LinkKind, TlsOptions | None, bool]]:
    yield "Client", options.tls, True
    if options.websocket is not None and options.websocket.port and not options.websocket.no_tls:
        yield "Client", options.websocket.tls, True
    if options.mqtt is not None and options.mqtt.port:
        yield "Client", options.mqtt.tls, True
    if options.cluster is not None and options.cluster.port:
        yield "Router", options.cluster.tls, True
    if options.gateway is not None and options.gateway.port:
        yield "Gateway", options.gateway.tls, True
        yield from (("Gateway", remote.tls, False) for remote in options.gateway.gateways)
    if options.leafnodes is not None:
        yield "Leafnode", options.leafnodes.tls, True
        yield from (("Leafnode", remote.tls, False) for remote in options.leafnodes.remotes)


def compile_ocsp(options: Options, *, is_first_router: bool = True) -> OcspSettings:
    """Read the certificates and decide what to staple. Raise ValueError if the options cannot work."""
    blocks, ocsp = tls_blocks(options), options.ocsp or OcspOptions()
    staples: dict[StapleKey, StapleSettings] = {}
    warnings: list[str] = []
    for block in blocks:
        _check_peer_options(block)
        # As in nats-server, leafnode connections carry no staples.
        if block.kind == "Leafnode" or (block.kind != "Client" and not is_first_router):
            continue
        for files in block.tls.certificates:
            leaf, *intermediates = load_chain(block.tls, files.cert_file)
            is_demanded = _must_staple(leaf)
            if ocsp.mode == "never" and is_demanded:
                warnings.append(f"Certificate at '{files.cert_file}' has MustStaple but OCSP is disabled")
            elif ocsp.mode == "always" or is_demanded:
                candidates = intermediates + load_roots(block.tls)
                staples[StapleKey(block.kind, files.cert_file)] = StapleSettings(
                    kind=block.kind,
                    cert_file=files.cert_file,
                    leaf=leaf,
                    issuer=_issuer(leaf, candidates, cert_file=files.cert_file, urls=ocsp.urls),
                    urls=ocsp.urls,
                    clock_skew_ns=ocsp.clock_skew_ns,
                    is_required=ocsp.mode != "auto",
                    directory=options.store_dir and os.path.join(options.store_dir, "ocsp"),
                    is_stored=is_first_router and all(other.leaf != leaf for other in staples.values()),
                )
    cache = options.ocsp_cache or OcspCacheOptions()
    peer_checks = tuple((block.kind, block.tls.ocsp_peer) for block in blocks if block.tls.ocsp_peer is not None)
    return OcspSettings(
        staples=staples, cache=cache if peer_checks else None, peer_checks=peer_checks, warnings=tuple(warnings)
    )


def _check_peer_options(block: TlsBlock) -> None:
    tls = block.tls
    if tls.ocsp_peer is None:
        return
    if block.is_listener and block.kind in ("Client", "Leafnode"):
        if not (tls.verify or tls.verify_and_map or tls.verify_if_given):
            raise ValueError("OCSP peer verification for client connections requires TLS verify (mTLS) to be enabled")
    elif tls.insecure:
        raise ValueError("'ocsp_peer' needs a verified certificate chain, so it cannot be combined with 'insecure'")


def _must_staple(leaf: bytes) -> bool:
    if _TLS_FEATURE_OID not in leaf:
        return False
    from natsfleet.router.ocsp.responses import must_staple

    return must_staple(leaf)


def _issuer(leaf: bytes, candidates: list[bytes], *, cert_file: str, urls: tuple[str, ...]) -> bytes:
    from natsfleet.router.ocsp.responses import ChainLink, find_issuer

    issuer = find_issuer(leaf, candidates)
    if issuer is None:
        raise ValueError(
            f"no issuers found for the OCSP staple of '{cert_file}': add its CA to that file or to ca_file"
        )
    if not urls and not ChainLink(leaf, issuer=issuer).responders:
        raise ValueError(f"no available ocsp servers for '{cert_file}': it names no responder, and 'ocsp' has no url")
    return issuer
