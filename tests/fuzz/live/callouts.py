"""Inputs that are the replies of an auth callout service."""

from __future__ import annotations

import base64
import json
from contextlib import ExitStack
from random import Random
from typing import Final

from tests.fuzz.live.claims import user_claims
from tests.fuzz.live.connection import TIMEOUT_S, Message, dial, json_line
from tests.fuzz.live.session import Session
from tests.fuzz.live.setups import Json, Port, key
from tests.fuzz.live.variations import sign, vary, vary_token
from tests.kit.auth_callout import AUTH_SUBJECT

LOGINS: Final = 20


def callout_replies(session: Session, random: Random) -> list[Message]:
    """Mutate the user's claims, the response's claims or the message that carries them."""
    service_key = key("account", "AUTH")
    user_issuer = key("account", "DELEGATED") if session.setup.has_operator else service_key
    with ExitStack() as stack:
        service = stack.enter_context(session.connect("AUTH"))
        service.subscribe(AUTH_SUBJECT.encode())
        service.flush()
        for _ in range(LOGINS):
            login = json_line(b"CONNECT", session.setup.delegated_login())
            stack.enter_context(dial(Port.CLIENT)).sendall(login + b"SUB s.> 1\r\nPUB s.a r 0\r\n\r\n")
        if not service.wait(lambda: len(service.received) >= LOGINS, TIMEOUT_S):
            raise TimeoutError("the server does not delegate logins")
        replies = []
        for message in service.take_all()[:LOGINS]:
            request, layer = _decode_claims(message.payload)["nats"], random.randrange(5)
            user = user_claims(request["user_nkey"], issuer=user_issuer.public, audience="DELEGATED")
            jwt = vary_token(user, user_issuer, random) if layer < 3 else sign(json.dumps(user).encode(), user_issuer)
            response = {
                "iat": 1,
                "iss": service_key.public,
                "sub": request["user_nkey"],
                "aud": request["server_id"]["id"],
                "nats": {"jwt": jwt, "error": "", "issuer_account": "", "type": "authorization_response", "version": 2},
            }
            token = (
                vary_token(response, service_key, random)
                if layer == 3
                else sign(json.dumps(response).encode(), service_key)
            )
            reply = Message(message.reply, token.encode())
            replies.append(vary(reply, random) if layer == 4 else reply)
        service.publish(replies)
        service.flush()
        session.settle()
        return replies


def _decode_claims(token: bytes) -> Json:
    return json.loads(base64.urlsafe_b64decode(token.split(b".")[1] + b"=="))
