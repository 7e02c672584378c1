"""Responses as a client sees them."""

import json

from natsfleet.shared.wire.json_text import encode_json


def as_json(value):
    """Return the dictionaries, lists and scalars that a response is encoded to."""
    return json.loads(encode_json(value))


def returning_json(build):
    """Wrap a function that builds a response."""
    return lambda *args, **keywords: as_json(build(*args, **keywords))
