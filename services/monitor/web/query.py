"""Parse URL query parameters into system request options.

The accepted values and the error messages match nats-server's.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from natsfleet.shared.wire.quote import quote

_TRUE: Final = frozenset({"1", "t", "T", "TRUE", "true", "True"})
_FALSE: Final = frozenset({"0", "f", "F", "FALSE", "false", "False"})
_INT: Final = re.compile(r"[+-]?[0-9]+", re.ASCII)
_UINT: Final = re.compile(r"[0-9]+", re.ASCII)
_INT_RANGE: Final = range(-(1 << 63), 1 << 63)
_UINT_RANGE: Final = range(1 << 64)
_STATES: Final = {"": 0, "open": 0, "closed": 1, "any": 2, "all": 2}


class QueryError(Exception):
    """An invalid query parameter. The message becomes the response body."""


Options = dict[str, Any]
QueryParser = Callable[[Mapping[str, str]], Options]


def parse_bool(query: Mapping[str, str], name: str) -> bool:
    """Parse a boolean parameter; false if missing or empty. Raises QueryError."""
    text = query.get(name, "")
    if not text or text in _FALSE:
        return False
    if text in _TRUE:
        return True
    raise QueryError(f"Error decoding boolean for '{name}': strconv.ParseBool: parsing {quote(text)}: invalid syntax")


def parse_int(query: Mapping[str, str], name: str) -> int:
    """Parse a signed integer parameter; 0 if missing or empty. Raises QueryError."""
    return _parse_number(query, name, kind="int", go_function="Atoi", pattern=_INT, valid=_INT_RANGE)


def parse_uint(query: Mapping[str, str], name: str) -> int:
    """Parse an unsigned integer parameter; 0 if missing or empty. Raises QueryError."""
    return _parse_number(query, name, kind="uint64", go_function="ParseUint", pattern=_UINT, valid=_UINT_RANGE)


def _parse_number(
    query: Mapping[str, str], name: str, *, kind: str, go_function: str, pattern: re.Pattern[str], valid: range
) -> int:
    if not (text := query.get(name, "")):
        return 0
    reason = "invalid syntax"
    if pattern.fullmatch(text):
        if len(text) <= 20 and int(text) in valid:
            return int(text)
        reason = "value out of range"
    raise QueryError(f"Error decoding {kind} for '{name}': strconv.{go_function}: parsing {quote(text)}: {reason}")


def parse_state(query: Mapping[str, str]) -> int:
    """Parse the connection `state` parameter into its numeric value. Raises QueryError."""
    text = query.get("state", "")
    state = _STATES.get(text.lower())
    if state is None:
        raise QueryError(f"Error decoding state for {text}")
    return state


def parse_subscriptions(query: Mapping[str, str]) -> Options:
    """Parse the `subs` parameter, which is a boolean or `detail`. Raises QueryError."""
    if query.get("subs", "").lower() == "detail":
        return {"subscriptions": True, "subscriptions_detail": True}
    return {"subscriptions": parse_bool(query, "subs")}


def parse_no_params(query: Mapping[str, str]) -> Options:
    """Return empty options, for endpoints that take no parameters."""
    return {}


def parse_connz(query: Mapping[str, str]) -> Options:
    """Parse the `/connz` parameters in the same order as nats-server."""
    return {
        "sort": query.get("sort", ""),
        "auth": parse_bool(query, "auth"),
        **parse_subscriptions(query),
        "offset": parse_int(query, "offset"),
        "limit": parse_int(query, "limit"),
        "cid": parse_uint(query, "cid"),
        "state": parse_state(query),
        "user": query.get("user", ""),
        "acc": query.get("acc", ""),
        "mqtt_client": query.get("mqtt_client", ""),
        "filter_subject": query.get("filter_subject", ""),
    }


def parse_subsz(query: Mapping[str, str]) -> Options:
    return {
        "subscriptions": parse_bool(query, "subs"),
        "offset": parse_int(query, "offset"),
        "limit": parse_int(query, "limit"),
        "test": query.get("test", ""),
        "account": query.get("acc", ""),
    }


def parse_accountz(query: Mapping[str, str]) -> Options:
    return {"account": query.get("acc", "")}


def parse_accstatz(query: Mapping[str, str]) -> Options:
    return {"include_unused": parse_bool(query, "unused")}


def parse_gatewayz(query: Mapping[str, str]) -> Options:
    return {
        "accounts": parse_bool(query, "accs"),
        "name": query.get("gw_name", ""),
        "account_name": query.get("acc_name", ""),
        **parse_subscriptions(query),
    }


def parse_leafz(query: Mapping[str, str]) -> Options:
    options: Options = {"subscriptions": parse_bool(query, "subs"), "account": query.get("acc", "")}
    # Servers of other releases reject the option, so it is sent only when it is asked for.
    return options | {"auth": True} if query.get("auth") in ("1", "true") else options


def parse_jsz(query: Mapping[str, str]) -> Options:
    return {
        "accounts": parse_bool(query, "accounts"),
        "streams": parse_bool(query, "streams"),
        "consumer": parse_bool(query, "consumers"),
        "direct_consumer": parse_bool(query, "direct-consumers"),
        "config": parse_bool(query, "config"),
        "offset": parse_int(query, "offset"),
        "limit": parse_int(query, "limit"),
        "leader_only": parse_bool(query, "leader-only"),
        "raft": parse_bool(query, "raft"),
        "stream_leader_only": parse_bool(query, "stream-leader-only"),
        "account": query.get("acc", ""),
    }


def parse_healthz(query: Mapping[str, str]) -> Options:
    return {
        "js-enabled": parse_bool(query, "js-enabled"),
        "js-enabled-only": parse_bool(query, "js-enabled-only"),
        "js-server-only": parse_bool(query, "js-server-only"),
        "js-meta-only": parse_bool(query, "js-meta-only"),
        "account": query.get("account", ""),
        "stream": query.get("stream", ""),
        "consumer": query.get("consumer", ""),
        "details": parse_bool(query, "details"),
    }


def parse_ipqueuesz(query: Mapping[str, str]) -> Options:
    return {"all": parse_bool(query, "all"), "filter": query.get("queues", "")}


def parse_raftz(query: Mapping[str, str]) -> Options:
    return {"account": query.get("acc", ""), "group": query.get("group", "")}


def parse_stacksz(query: Mapping[str, str]) -> Options:
    """Return the options for a text dump of all stacks. The endpoint takes no parameters."""
    return {"name": "goroutine", "debug": 2}
