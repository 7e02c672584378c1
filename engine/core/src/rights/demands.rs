//! The things that a message can ask a server or another client to do on its sender's behalf.

use crate::mqtt::headers::Summary;
use crate::mqtt::topic::push_subject;
use crate::protocol::header_fields;

/// One thing that a message asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Demand {
    /// A receiver responds to this subject, which a header names.
    Respond(Vec<u8>),
    /// A consumer or a snapshot delivers to this subject.
    Deliver(Vec<u8>),
    /// The origin of a mirror or source delivers to subjects like this one, through consumers that the stream creates.
    DeliverToCopy(Vec<u8>),
    /// A stream republishes to the subjects of this filter.
    Republish(Vec<u8>),
    /// The stream that stores the message also writes to this subject.
    Schedule(Vec<u8>),
    /// The stream that stores the message removes all its other messages.
    RollUpAll,
    /// A consumer sends dead letters to the stream of this name.
    DeadLetters(Vec<u8>),
    /// A mirror or source sends its requests to this subject.
    AskOrigin(Vec<u8>),
    /// A mirror or source reads this stream, through the named consumer or one of its own. `api` is the prefix of an
    /// external origin's API.
    Consume { stream: Vec<u8>, consumer: Option<Vec<u8>>, api: Option<Vec<u8>> },
    /// A stream gets consumers whose settings are in an archive, where a router cannot see them.
    Restore,
}

/// Lists the demands in a header block. Every occurrence of a header counts, in any case, because its readers differ.
pub(super) fn list_header_demands(block: &[u8]) -> Vec<Demand> {
    let mut demands = Vec::new();
    for (name, value) in header_fields(block) {
        let name = name.trim_ascii();
        let is = |wanted: &str| name.eq_ignore_ascii_case(wanted.as_bytes());
        if value.is_empty() {
            continue;
        }
        if is("Nats-Schedule-Target") || is("Nats-Scheduler") {
            demands.push(Demand::Schedule(value.to_vec()));
        } else if is("Nats-Rollup") && value.eq_ignore_ascii_case(b"all") {
            demands.push(Demand::RollUpAll);
        } else if is("Nats-Consumer-Stalled") {
            demands.push(Demand::Respond(value.to_vec()));
        }
    }
    demands.extend(find_response_topic(block).map(Demand::Respond));
    demands
}

/// Returns the subject of the response topic that an MQTT subscriber would be given.
fn find_response_topic(block: &[u8]) -> Option<Vec<u8>> {
    let topic = Summary::parse(block).response_topic()?;
    let mut subject = Vec::new();
    push_subject(&topic, &mut subject).ok()?;
    Some(subject)
}
