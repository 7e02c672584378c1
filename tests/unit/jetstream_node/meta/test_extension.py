"""Which leafnodes wait for their hub, and what ends the wait."""

from __future__ import annotations

import pytest

from natsfleet.jetstream_node.meta.extension import Facts, Intent, Stance, decide, read_intent
from natsfleet.shared.config.options.leafnodes import LeafnodesOptions, RemoteOptions
from natsfleet.shared.config.options.node import DomainOptions, Options

SYSTEM = {"account": "$SYS"}


@pytest.mark.parametrize(
    ("remote", "hint", "standalone", "waits_after"),
    [
        (SYSTEM, "", False, [""]),
        (SYSTEM, "will_extend", False, ["", "not_offered"]),
        (SYSTEM, "will_extend", True, ["", "not_offered", "other_domain"]),
        (SYSTEM, "", True, []),
        (SYSTEM, "no_extend", False, []),
        ({"account": "APP"}, "will_extend", False, []),
        ({**SYSTEM, "hub": True}, "", False, []),
        ({**SYSTEM, "deny_imports": ("$NRG.>",)}, "", False, []),
    ],
)
def test_leafnode_waits_until_it_knows_that_it_extends_nothing(remote, hint, standalone, waits_after):
    leafnodes = LeafnodesOptions(remotes=(RemoteOptions(urls=(), **remote),))
    options = Options(leafnodes=leafnodes, js_domain=DomainOptions(extension_hint=hint))
    intent = read_intent(options, standalone=standalone)
    for refusal in ("", "not_offered", "other_domain"):
        stance = decide(intent, Facts(is_shared=False, is_separate=intent.is_ended_by(refusal), has_streams=False))
        assert stance is (Stance.WAITING if refusal in waits_after else Stance.OWN)


@pytest.mark.parametrize("intent", Intent)
@pytest.mark.parametrize("is_shared", [False, True])
def test_node_with_streams_serves_them(intent, is_shared):
    assert decide(intent, Facts(is_shared=is_shared, is_separate=False, has_streams=True)) in (Stance.OWN, Stance.SPLIT)
