"""What the requests of a logged-in user have in common."""

from __future__ import annotations

from typing import Annotated, TypeAlias

from msgspec import Meta, Struct

from natsfleet.shared.client.client import RequestError
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError, JetStream
from natsfleet.shared.client.user_client import UserClient
from natsfleet.shared.net.jetstream import encode_body
from natsfleet.shared.operations.names import check_filter as check_filter
from natsfleet.shared.operations.names import check_name as check_name
from natsfleet.shared.wire.go_json.fields import JsonObject

Count: TypeAlias = Annotated[int, Meta(ge=0, le=1 << 62)]


class Request(Struct, frozen=True, kw_only=True, tag_field="action", forbid_unknown_fields=True):
    """`account` is that of the page. Streams of different accounts can share a name, so it must be the user's."""

    account: str = ""


class Impact(Struct, frozen=True):
    """What a change would remove or repeat. The user confirms it by typing `name`, unless that is empty.

    `fields` are added to the request, so that it does no more than was shown.
    """

    text: str
    name: str
    fields: dict[str, int | str] = {}


class Outcome(Struct, frozen=True, omit_defaults=True):
    """What a change has done. If `next` is set, the change goes on when it is sent again with those fields."""

    outcome: str
    next: dict[str, int] | None = None
    is_warning: bool = False
    """The change has not done all that was asked."""


class Change(Request, frozen=True, kw_only=True):
    """A request that changes something. With `preview`, it asks only for its impact.

    Each also has `describe`, which gives a text without the payload for the log, and `run`, which returns an `Outcome`
    or raises CommandError.
    """

    confirmed: bool = False
    preview: bool = False

    async def assess(self, api: JetStream) -> Impact | None:
        """Return None unless the change is destructive."""
        return None


class Response(Struct, frozen=True):
    """The fields of the server's responses that outcomes mention."""

    stream: str = ""
    seq: int = 0
    duplicate: bool = False
    purged: int = 0
    num_pending: int = 0
    data: object = None
    config: JsonObject = {}


async def send_once(api: JetStream, endpoint: str, body: object = None) -> Response:
    """Send an API request that is not repeated after a timeout, because it may have taken effect."""
    return api.decode(await api.request(api.prefix + endpoint, encode_body(body)), Response)


def explain(error: CommandError, *, is_change: bool) -> str:
    """Return the text of an error. A change that got no answer may still take effect."""
    cause = error.unanswered if isinstance(error, ApiError) else error
    if not isinstance(cause, RequestError):
        return str(error)
    if not cause.is_transient:
        return str(cause)
    if is_change and cause.may_have_arrived:
        return f"the outcome is unknown ({cause}); it may still take effect, so look before you repeat it"
    return str(error)


def user_of(api: JetStream) -> UserClient:
    """Return the session's connection, which the operations take."""
    assert isinstance(api.client, UserClient), "every session has one"
    return api.client
