//! Publisher and subscriber layouts for each flow shape.

use std::ops::Range;

use crate::burst::{number_width, numbered};

/// Prefix of all benchmark subjects.
pub const SUBJECT_PREFIX: &str = "bench.";
/// Connections that share the subscriptions of [`Shape::Subjects`].
const SUBJECT_CONNECTIONS: usize = 4;

/// A kind of flow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shape {
    /// Publishers without subscribers.
    Pub,
    /// Every subscriber gets every message.
    Fan,
    /// Publisher n sends to subscriber n alone.
    Pairs,
    /// The subscribers are one queue group.
    Queue,
    /// One message to each of many subjects in turn, each subscribed to once.
    Subjects,
}

/// How a group's messages are distributed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Delivery {
    /// There are no subscribers.
    Discard,
    /// Each subscriber gets each message.
    FanOut,
    /// Each message goes to one of the subscribers.
    One,
}

/// Publishers and subscribers that share a flow control window.
#[derive(Debug)]
pub struct Group {
    /// Index range of its publishers.
    pub publishers: Range<usize>,
    /// Index range of its subscribers.
    pub subscribers: Range<usize>,
    /// How messages are distributed.
    pub delivery: Delivery,
}

/// The subjects that a publisher sends to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Subjects {
    /// One subject.
    One(String),
    /// This many subjects, used round-robin: [`SUBJECT_PREFIX`] followed by a fixed-width number.
    Numbered(usize),
}

/// One subscription: subject, queue group, id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Subscription {
    /// The subject.
    pub subject: String,
    /// The queue group, if any.
    pub queue: Option<&'static str>,
    /// The id, of equal length for all subscriptions of a run.
    pub sid: usize,
}

/// The complete layout of a flow.
pub struct Topology {
    /// The subjects of each publisher connection.
    pub publishers: Vec<Subjects>,
    /// The subscriptions of each subscriber connection.
    pub subscribers: Vec<Vec<Subscription>>,
    /// Flow control groups.
    pub groups: Vec<Group>,
}

/// Plans a flow. For [`Shape::Subjects`], `subscribers` is the number of subjects.
pub fn plan(shape: Shape, publishers: usize, subscribers: usize) -> Topology {
    match shape {
        Shape::Pub => one_group(publishers, 0, None, Delivery::Discard),
        Shape::Fan => one_group(publishers, subscribers, None, Delivery::FanOut),
        Shape::Queue => one_group(publishers, subscribers, Some("workers"), Delivery::One),
        Shape::Pairs => pairs(publishers),
        Shape::Subjects => subjects(publishers, subscribers),
    }
}

fn one_group(publishers: usize, subscribers: usize, queue: Option<&'static str>, delivery: Delivery) -> Topology {
    let subject = format!("{SUBJECT_PREFIX}all");
    let subscription = Subscription { subject: subject.clone(), queue, sid: 1 };
    Topology {
        publishers: vec![Subjects::One(subject); publishers],
        subscribers: vec![vec![subscription]; subscribers],
        groups: vec![Group { publishers: 0..publishers, subscribers: 0..subscribers, delivery }],
    }
}

fn pairs(count: usize) -> Topology {
    let subject = |number| numbered(&format!("{SUBJECT_PREFIX}pair"), number, number_width(count));
    let subscription = |number| Subscription { subject: subject(number), queue: None, sid: 1 };
    Topology {
        publishers: (0..count).map(|number| Subjects::One(subject(number))).collect(),
        subscribers: (0..count).map(|number| vec![subscription(number)]).collect(),
        groups: (0..count)
            .map(|number| Group {
                publishers: number..number + 1,
                subscribers: number..number + 1,
                delivery: Delivery::FanOut,
            })
            .collect(),
    }
}

fn subjects(publishers: usize, count: usize) -> Topology {
    let width = number_width(count);
    // SIDs start at a power of ten, so that all MSG frames have the same length.
    let first_sid = 10usize.pow(width as u32);
    let connections = SUBJECT_CONNECTIONS.min(count);
    let subscriptions = |connection: usize| {
        (connection..count)
            .step_by(connections)
            .map(|number| Subscription {
                subject: numbered(SUBJECT_PREFIX, number, width),
                queue: None,
                sid: first_sid + number,
            })
            .collect()
    };
    Topology {
        publishers: vec![Subjects::Numbered(count); publishers],
        subscribers: (0..connections).map(subscriptions).collect(),
        groups: vec![Group { publishers: 0..publishers, subscribers: 0..connections, delivery: Delivery::One }],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_numbered_subject_is_subscribed_to_exactly_once() {
        let topology = plan(Shape::Subjects, 1, 10_000);
        let mut seen: Vec<_> = topology.subscribers.iter().flatten().map(|item| item.subject.clone()).collect();
        seen.sort();
        seen.dedup();
        assert_eq!(seen.len(), 10_000);
        assert_eq!(topology.subscribers.len(), SUBJECT_CONNECTIONS);
        let lengths: Vec<_> =
            topology.subscribers.iter().flatten().map(|item| item.subject.len() + item.sid.to_string().len()).collect();
        assert!(lengths.iter().all(|length| *length == lengths[0]));
    }

    #[test]
    fn pairs_use_distinct_subjects() {
        let topology = plan(Shape::Pairs, 8, 8);
        assert_eq!(topology.groups.len(), 8);
        for (publisher, subscriptions) in topology.publishers.iter().zip(&topology.subscribers) {
            assert_eq!(*publisher, Subjects::One(subscriptions[0].subject.clone()));
        }
        assert_ne!(topology.publishers[0], topology.publishers[1]);
    }

    #[test]
    fn queue_shape_load_balances() {
        assert_eq!(plan(Shape::Fan, 1, 16).groups[0].delivery, Delivery::FanOut);
        let queue = plan(Shape::Queue, 1, 8);
        assert_eq!(queue.groups[0].delivery, Delivery::One);
        assert!(queue.subscribers.iter().all(|item| item[0].queue == Some("workers")));
        assert!(plan(Shape::Pub, 1, 5).subscribers.is_empty());
    }
}
