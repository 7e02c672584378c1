"""Tests for mapping signals to supervisor actions."""

import signal

import pytest

from natsfleet.supervisor.lifecycle.signals import (
    FORCE_STOP_AFTER_NS,
    HANDLED_SIGNALS,
    Phase,
    SignalAction,
    decide_action,
    format_trapped_line,
)

TABLE = {
    signal.SIGINT: (SignalAction.STOP, SignalAction.STOP, SignalAction.FORCE_STOP),
    signal.SIGTERM: (SignalAction.STOP, SignalAction.IGNORE, SignalAction.IGNORE),
    signal.SIGHUP: (SignalAction.RELOAD, SignalAction.RELOAD, SignalAction.IGNORE),
    signal.SIGUSR1: (SignalAction.REOPEN_LOG, SignalAction.REOPEN_LOG, SignalAction.REOPEN_LOG),
    signal.SIGUSR2: (SignalAction.LAME_DUCK, SignalAction.IGNORE, SignalAction.IGNORE),
    signal.SIGQUIT: (SignalAction.DUMP_AND_QUIT, SignalAction.DUMP_AND_QUIT, SignalAction.DUMP_AND_QUIT),
    signal.SIGCHLD: (SignalAction.REAP, SignalAction.REAP, SignalAction.REAP),
}


@pytest.mark.parametrize("signum", HANDLED_SIGNALS)
def test_signal_action_in_each_phase(signum: signal.Signals) -> None:
    phases = (Phase.SERVING, Phase.LAME_DUCK, Phase.STOPPING)
    assert (
        tuple(decide_action(int(signum), phase, in_phase_ns=FORCE_STOP_AFTER_NS) for phase in phases) == TABLE[signum]
    )


def test_duplicate_sigint_does_not_force_stop() -> None:
    assert decide_action(signal.SIGINT, Phase.STOPPING, in_phase_ns=FORCE_STOP_AFTER_NS - 1) is SignalAction.IGNORE


def test_unknown_signal_is_ignored() -> None:
    assert decide_action(signal.SIGWINCH, Phase.SERVING, in_phase_ns=0) is SignalAction.IGNORE


def test_signal_log_names_match_nats_server() -> None:
    assert format_trapped_line(signal.SIGUSR2) == 'Trapped "user defined signal 2" signal'
    assert format_trapped_line(signal.SIGCHLD) is None
