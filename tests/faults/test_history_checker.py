"""The checker of the history check accepts what the contract allows, and nothing else."""

import pytest

from tests.faults.history.checker import Anomaly, check
from tests.faults.history.records import (
    NEVER,
    Connection,
    DeleteMessage,
    DeleteStream,
    Fault,
    FaultKind,
    History,
    Publish,
    Purge,
    Read,
    Request,
    Stream,
    Update,
    Vacancy,
)
from tests.faults.history.report import describe

REPLICATED, SINGLE, BUCKET = Stream("S"), Stream("S", host="n3"), Stream("S", per_subject=2)
OPERATOR, PUBLISHER = Connection(1, "n1"), Connection(2, "n2")


class Script:
    """Builds the history of one stream. Add the requests in the order of time."""

    def __init__(self, stream=REPLICATED, faults=()):
        self.stream, self.history = stream, History(faults=list(faults))

    def send(self, operation, at, succeeded_at=NEVER, via=OPERATOR):
        requests = self.history.requests
        requests.append(request := Request(len(requests), via, self.stream, operation, at, succeeded_at))
        return request

    def publish(self, at, succeeded_at=None, via=PUBLISHER, subject="a"):
        message = self.send(Publish(subject), at, succeeded_at or at + 0.01, via)
        message.seq = max(each.seq for each in self.history.requests) + 1 if message.has_succeeded else 0
        return message

    def read(self, *present, at=100):
        self.history.reads.append(Read(self.stream, at, at + 0.1, frozenset(each.number for each in present)))

    def find(self, anomaly=Anomaly.LOST):
        return [message for each in check(self.history) if each.anomaly is anomaly for message in each.messages]


def test_only_messages_acknowledged_before_a_read_can_be_lost_and_each_is_reported_once():
    script = Script()
    lost, kept = script.publish(1), script.publish(2)
    script.publish(3, NEVER)
    late = script.publish(4, 11)
    script.read(kept, at=10)
    script.read(kept, late, at=20)
    assert script.find() == [lost]


@pytest.mark.parametrize("kind", list(FaultKind))
def test_no_fault_explains_a_loss(kind):
    script = Script(faults=[Fault(kind, "n3", 2, 5)])
    message = script.publish(1)
    script.read()
    assert script.find() == [message]


def test_request_after_the_read_explains_nothing():
    script = Script()
    message = script.publish(1)
    script.read(at=2)
    script.send(Purge(), 3, 3.1)
    assert script.find() == [message]


@pytest.mark.parametrize(("succeeded_at", "last_removable"), [(11, 10.9), (NEVER, 15.9), (30, 15.9)])
def test_purge_ends_with_its_success_or_its_time(succeeded_at, last_removable):
    script = Script()
    script.publish(1)
    script.send(Purge(), 10, succeeded_at)
    script.publish(last_removable)
    late = script.publish(last_removable + 0.2)
    script.read()
    assert script.find() == [late]


@pytest.mark.parametrize("operation", [Purge("a"), DeleteMessage(seq=1)])
def test_request_removes_only_what_it_selects(operation):
    script = Script()
    script.publish(1)
    other = script.publish(2, subject="b")
    script.send(operation, 3, 3.1)
    script.read()
    assert script.find() == [other]


@pytest.mark.parametrize(
    ("stream", "kind", "node", "is_served_meanwhile", "may_run_late"),
    [
        (REPLICATED, FaultKind.PAUSE, "n3", True, False),
        (REPLICATED, FaultKind.PAUSE, "n3", False, True),
        (REPLICATED, FaultKind.PAUSE, OPERATOR.node, True, True),
        (REPLICATED, FaultKind.PAUSE_ROUTER, OPERATOR.node, True, True),
        (REPLICATED, FaultKind.PAUSE_JETSTREAM, OPERATOR.node, True, False),
        (REPLICATED, FaultKind.CUT, "n3", False, False),
        (SINGLE, FaultKind.PAUSE_JETSTREAM, SINGLE.host, False, True),
        (SINGLE, FaultKind.PAUSE, "n2", False, False),
    ],
)
def test_only_a_paused_leader_or_own_node_runs_a_purge_late(stream, kind, node, is_served_meanwhile, may_run_late):
    script = Script(stream, [Fault(kind, node, 9, 30)])
    script.send(Purge(), 10)
    script.publish(12, 12.1 if is_served_meanwhile else 30.1)
    waiting, late = script.publish(29, 30.1), script.publish(37)
    script.read()
    assert script.find() == ([late] if may_run_late else [waiting, late])


@pytest.mark.parametrize("has_waited", [True, False])
def test_requests_that_wait_for_a_leader_keep_the_order_of_their_connection(has_waited):
    script = Script()
    script.history.vacancies += [Vacancy(REPLICATED, OPERATOR.node, 9, 11)] * has_waited
    earlier = script.publish(10, 12, via=OPERATOR)
    script.send(Purge(), 10.1, 12.1)
    later = script.publish(10.2, 12, via=OPERATOR)
    script.publish(10.3, 12)
    script.read(earlier)
    assert (script.find(Anomaly.NOT_PURGED), script.find()) == (([earlier], [later]) if has_waited else ([], []))


@pytest.mark.parametrize("succeeded_at", [2.1, NEVER])
def test_successful_purge_must_remove_earlier_messages(succeeded_at):
    script = Script()
    message = script.publish(1)
    script.send(Purge(), 2, succeeded_at)
    script.read(message)
    assert script.find(Anomaly.NOT_PURGED) == ([] if succeeded_at == NEVER else [message])


@pytest.mark.parametrize(
    ("stream", "succeeded_at", "lost_from"), [(REPLICATED, 10.1, 0), (REPLICATED, NEVER, 1), (SINGLE, 10.1, 1)]
)
def test_deletion_of_a_stream_can_take_effect_until_a_later_update_succeeds(stream, succeeded_at, lost_from):
    script = Script(stream)
    script.send(DeleteStream(), 10, succeeded_at)
    before = script.publish(20)
    script.send(Update(), 21, 21.1)
    after = script.publish(22)
    script.read()
    assert script.find() == [before, after][lost_from:]


def test_lowered_limit_spares_the_newest_messages_and_ends_when_it_is_raised():
    script = Script()
    messages = [script.publish(at) for at in (1, 2, 3)]
    script.send(Update(max_msgs=2), 4, 4.1)
    script.send(Update(), 5, 5.1)
    messages += [script.publish(at) for at in (6, 7, 8)]
    script.read(*messages[-2:])
    assert script.find() == messages[1:4]


def test_raise_within_the_time_of_an_unanswered_lower_limit_does_not_end_it():
    script = Script()
    script.send(Update(max_msgs=1), 4)
    script.send(Update(), 5, 5.1)
    script.publish(20)
    script.read(script.publish(21))
    assert script.find() == []


def test_bucket_drops_a_value_only_for_enough_later_puts_of_its_key():
    script = Script(BUCKET)
    script.publish(1)
    second = script.publish(2)
    script.publish(3, NEVER)
    script.read(script.publish(4, subject="b"))
    assert script.find() == [second]


def test_description_has_the_fault_the_request_and_the_message():
    script = Script(faults=[Fault(FaultKind.CUT, "n3", 9, 30)])
    script.send(Purge(), 10)
    script.publish(20)
    script.read()
    [finding] = check(script.history)
    assert [line.strip() for line in describe(finding, script.history).splitlines()] == [
        "S: 1 acknowledged message(s) missing, and no limit or request explains that",
        "9.000  FAULT cut of n3 until 30.000",
        "10.000  #0 on connection 1 to n1: Purge(subject=''): no answer",
        "20.000  #1 on connection 2 to n2: Publish(subject='a'): succeeded at 20.010 with sequence 1",
        "100.000  a read returns 0 messages",
    ]
