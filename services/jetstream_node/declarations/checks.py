"""Checks declarations with the rules of the JetStream API, as far as those do not depend on existing streams."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from hashlib import sha256
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams import validation
from natsfleet.jetstream_node.streams.guarantees import refuse_new_sync_interval
from natsfleet.jetstream_node.streams.staging import is_staged
from natsfleet.jetstream_node.streams.subject_index import find_first_pair
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT, jetstream_limits_by_account, system_account
from natsfleet.shared.cluster.advertised import configured_cluster
from natsfleet.shared.config.declared_json import DOMAIN_PLACEHOLDER, build_bucket_defaults
from natsfleet.shared.config.options.cluster import ClusterOptions
from natsfleet.shared.config.options.declarations import DeclaredField, EdgeOptions, StreamDeclaration
from natsfleet.shared.config.options.jetstream import JetStreamOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.site_template import list_hub_streams, list_merged_streams, list_site_streams
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.system.reports import StreamName
from natsfleet.shared.wire.go_json.decoding import decode_request
from natsfleet.shared.wire.jetstream_values import CONFIRMED_KEY, STAGED_KEY
from natsfleet.shared.wire.json_text import encode_json
from natsfleet.shared.wire.quote import quote

_DIGEST_CHARS: Final = 16
_SAMPLE_SITE: Final = "SITE"


class DeclaredStream(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A checked declaration. A new stream gets `config`, and an existing one only the `fields` that it names."""

    name: StreamName
    config: StreamConfig
    fields: frozenset[str]
    confirmed: tuple[str, ...] = ()
    """The fields that are applied even if that removes messages."""


def check_declarations(declarations: Iterable[StreamDeclaration], options: Options) -> list[DeclaredStream]:
    """Return the declarations for a node with these options. Raise ValueError, with the origin, if one is invalid."""
    accounts = [name for name, limits in jetstream_limits_by_account(options).items() if limits is not None]
    checked, origins = list[DeclaredStream](), dict[StreamName, str]()
    subjects = dict[str, list[_Subject]]()
    for declaration in declarations:
        config = _build_config(declaration, domain=options.js_domain.name)
        with _located(declaration, declaration.origin):
            name = StreamName(_choose_account(declaration.account, accounts, options), config.name)
            if name in origins:
                raise ValueError(f"it is already declared at {origins[name]}")
            normalized = _check_config(config, options)
        origins[name] = declaration.origin
        subjects.setdefault(name.account, []).extend(_Subject(each, declaration) for each in normalized.subjects)
        fields = frozenset(field.name for field in declaration.fields)
        metadata = dict(config.metadata)
        confirmed = (*declaration.confirmed, *metadata.pop(CONFIRMED_KEY, "").split())
        config = replace(config, metadata=metadata)
        checked.append(DeclaredStream(name=name, config=config, fields=fields, confirmed=confirmed))
    for each in subjects.values():
        _check_no_overlap(each)
    return checked


def check_options(options: Options) -> None:
    """Check the node's own declarations, and those of its template for edge sites. Raise ValueError."""
    own = check_declarations(options.fleet.declarations, options)
    if (edge := options.fleet.edge) is None:
        return
    # The sites and this node's cluster have limits of their own, which the API applies.
    site_streams = [replace(each, account=GLOBAL_ACCOUNT) for each in list_site_streams(edge, _SAMPLE_SITE)]
    check_declarations(site_streams, Options(jetstream=JetStreamOptions()))
    _check_hub_side(edge)
    names = {each.name for each in own}
    for each in list_merged_streams(edge):
        if StreamName(edge.account, each.name) in names:
            with _located(each, each.origin):
                raise ValueError("fleet { streams } declares it too; move its fields into the hub block")


def check_hub_declarations(declarations: Iterable[StreamDeclaration]) -> list[DeclaredStream]:
    """Like `check_declarations`, for the hub's side of the template. The results name the global account."""
    hub = Options(jetstream=JetStreamOptions(), cluster=ClusterOptions(port=1))
    return check_declarations([replace(each, account=GLOBAL_ACCOUNT) for each in declarations], hub)


def _check_hub_side(edge: EdgeOptions) -> list[DeclaredStream]:
    return check_hub_declarations([*list_hub_streams(edge, _SAMPLE_SITE), *list_merged_streams(edge)])


def digest_template(edge: EdgeOptions) -> str:
    """Like `digest_declarations`, for the hub's side of the template."""
    return digest_declarations(_check_hub_side(edge))


def digest_declarations(streams: Iterable[DeclaredStream]) -> str:
    """Return a text that is equal on nodes with the same declarations in any order, and empty if there are none."""
    lines = sorted(msgspec.json.encode(each, order="deterministic") for each in streams)
    return sha256(b"\n".join(lines)).hexdigest()[:_DIGEST_CHARS] if lines else ""


@contextmanager
def _located(declaration: StreamDeclaration, origin: str) -> Iterator[None]:
    try:
        yield
    except (ValueError, ApiError) as error:
        name = declaration.name.removeprefix("KV_") if declaration.is_bucket else declaration.name
        kind = "bucket" if declaration.is_bucket else "stream"
        raise ValueError(f"{origin}: {kind} {quote(name)}: {error}") from None


def _build_config(declaration: StreamDeclaration, *, domain: str) -> StreamConfig:
    values = dict[str, object]()
    for field in (DeclaredField("name", encode_json(declaration.name), declaration.origin), *declaration.fields):
        with _located(declaration, field.origin):
            if field.name not in StreamConfig.__struct_fields__:
                raise ValueError(f"unknown field {quote(field.name)}")
            if DOMAIN_PLACEHOLDER.encode() in field.json and not domain:
                raise ValueError(f"{DOMAIN_PLACEHOLDER} needs `jetstream {{ domain }}`")
            value = field.json.replace(DOMAIN_PLACEHOLDER.encode(), encode_json(domain)[1:-1])
            body = b'{"%b":%b}' % (field.name.encode(), value)
            try:
                values[field.name] = getattr(decode_request(body, StreamConfig, strict=True), field.name)
            except ValueError as error:
                raise ValueError(f"{field.name}: {error}") from None
    defaults = build_bucket_defaults(declaration.name, is_mirror="mirror" in values) if declaration.is_bucket else {}
    return replace(StreamConfig(), **(defaults | values))


def _choose_account(name: str, with_jetstream: Sequence[str], options: Options) -> str:
    if name == GLOBAL_ACCOUNT:
        return name  # It may lack JetStream, so that a file which includes such declarations and adds accounts starts.
    if name and name == system_account(options):
        raise ValueError("the system account cannot have streams")
    if options.operators.enabled:
        if not is_public(name, KeyKind.ACCOUNT):
            raise ValueError(f"`account` must be a public account key in operator mode, got {quote(name)}")
    elif not name:
        if len(with_jetstream) != 1:
            raise ValueError(f"`account` is required, because {len(with_jetstream)} accounts have JetStream")
        return with_jetstream[0]
    elif name not in with_jetstream:
        raise ValueError(f"there is no account {quote(name)} with JetStream")
    return name


def _check_config(config: StreamConfig, options: Options) -> StreamConfig:
    """Return the configuration with its defaults. Raise ValueError or ApiError if no stream can be created with it."""
    assert options.jetstream is not None, "validate_options refuses declarations without JetStream"
    if is_staged(config):
        raise ValueError(f"the metadata key {STAGED_KEY} is only for restores and migrations")
    validation.check_creatable(config)
    normalized = validation.normalize_config(config, limits=options.jetstream.limits)
    validation.check_replicas(normalized, standalone=configured_cluster(options) is None)
    validation.check_metadata_keys(normalized)
    if not options.fleet.stream_sync_intervals:
        refuse_new_sync_interval(normalized, old=None)
    return normalized


class _Subject(Struct, frozen=True):
    text: str
    declaration: StreamDeclaration


def _check_no_overlap(subjects: Sequence[_Subject]) -> None:
    if not subjects:
        return
    with _located(subjects[-1].declaration, subjects[-1].declaration.origin):
        pair = find_first_pair([each.text for each in subjects])
    if pair is not None:
        earlier, later = subjects[pair.earlier], subjects[pair.later]
        with _located(later.declaration, later.declaration.origin):
            other = f"{quote(earlier.text)} of the declaration at {earlier.declaration.origin}"
            raise ValueError(f"subject {quote(later.text)} overlaps with {other}")
