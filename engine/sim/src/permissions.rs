//! Reference implementation of user permissions, by linear scan.

use std::sync::Arc;

use natsfleet_core::subjects::permissions::{Permissions, PermissionsSpec, ResponseSpec};
use natsfleet_core::subjects::subject;

use crate::operations::random_filter;
use crate::rng::SimRng;

type Entry = (Vec<u8>, Option<Vec<u8>>);

/// Allow and deny lists. An allow list of `None` allows everything.
#[derive(Debug, Clone)]
pub struct ModelPermissions {
    publish_allow: Option<Vec<Vec<u8>>>,
    publish_deny: Vec<Vec<u8>>,
    subscribe_allow: Option<Vec<Entry>>,
    subscribe_deny: Vec<Entry>,
    /// Maximum responses per request and their expiry in nanoseconds; negative means unlimited.
    pub responses: Option<(i64, i64)>,
}

fn matches(entry: &[u8], subject: &[u8]) -> bool {
    subject::has_no_empty_token(subject) && subject::matches(entry, subject)
}

fn covers(entry: &Entry, subject: &[u8], queue: Option<&[u8]>) -> bool {
    let fits = |queue_filter: &Vec<u8>| queue.is_some_and(|queue| subject::covers(queue_filter, queue));
    matches(&entry.0, subject) && entry.1.as_ref().is_none_or(fits)
}

impl ModelPermissions {
    /// Generates random, mostly permissive lists.
    pub fn random(rng: &mut SimRng) -> Self {
        let mut subjects =
            |max: usize| -> Vec<Vec<u8>> { (0..rng.below(max + 1)).map(|_| random_filter(rng)).collect() };
        let (publish_allow, publish_deny) = (subjects(4), subjects(2));
        let mut entries = |max: usize| -> Vec<Entry> {
            let count = rng.below(max + 1);
            (0..count)
                .map(|_| {
                    (random_filter(rng), rng.percent(30).then(|| rng.pick(&["q1", "q2", "*"]).as_bytes().to_vec()))
                })
                .collect()
        };
        let (subscribe_allow, subscribe_deny) = (entries(4), entries(2));
        let responses = [(1, 0), (2, 5_000_000_000), (-1, -1)][rng.below(3)];
        Self {
            publish_allow: rng.percent(40).then(|| [publish_allow, vec![b"a.>".to_vec()]].concat()),
            publish_deny,
            subscribe_allow: rng.percent(40).then(|| [subscribe_allow, vec![(b"a.>".to_vec(), None)]].concat()),
            subscribe_deny,
            responses: rng.percent(40).then_some(responses),
        }
    }

    /// Compiles the lists into the engine's representation.
    pub fn compile(&self) -> Arc<Permissions> {
        let text = |(subject, queue): &Entry| match queue {
            Some(queue) => [subject, b" ".as_slice(), queue].concat(),
            None => subject.clone(),
        };
        let spec = PermissionsSpec {
            publish_allow: self.publish_allow.clone(),
            publish_deny: self.publish_deny.clone(),
            subscribe_allow: self.subscribe_allow.as_ref().map(|list| list.iter().map(text).collect()),
            subscribe_deny: self.subscribe_deny.iter().map(text).collect(),
            responses: self.responses.map(|(max_msgs, expires_ns)| ResponseSpec { max_msgs, expires_ns }),
        };
        Arc::new(Permissions::compile(&spec).unwrap_or_else(|error| panic!("{error} in {spec:?}")))
    }

    pub fn can_publish(&self, subject: &[u8]) -> bool {
        let any = |list: &[Vec<u8>]| list.iter().any(|entry| matches(entry, subject));
        let allowed = match &self.publish_allow {
            Some(list) => any(list),
            None => self.responses.is_none(),
        };
        allowed && !any(&self.publish_deny)
    }

    pub fn can_subscribe(&self, subject: &[u8], queue: Option<&[u8]>) -> bool {
        let allowed = self.subscribe_allow.as_ref().is_none_or(|list| {
            let list: Vec<&Entry> = list.iter().filter(|e| subject::covers(&e.0, subject)).collect();
            let has_queue_rules = queue.is_some() && list.iter().any(|e| e.1.is_some() && matches(&e.0, subject));
            list.iter().any(|e| e.1.is_some() == has_queue_rules && covers(e, subject, queue))
        });
        allowed && !self.denies(subject, queue)
    }

    /// Returns whether a subscribe deny rule covers this subject and queue group.
    pub fn denies(&self, subject: &[u8], queue: Option<&[u8]>) -> bool {
        self.subscribe_deny.iter().any(|entry| covers(entry, subject, queue))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::literal_subject;

    #[test]
    fn model_matches_compiled_permissions() {
        let mut rng = SimRng::new(1);
        for _ in 0..2000 {
            let model = ModelPermissions::random(&mut rng);
            let compiled = model.compile();
            for _ in 0..20 {
                let (literal, pattern) = (literal_subject(&mut rng), random_filter(&mut rng));
                let queue = rng.percent(50).then_some(&b"q1"[..]);
                assert_eq!(model.can_publish(&literal), compiled.can_publish(&literal), "{model:?} {literal:?}");
                assert_eq!(model.can_subscribe(&pattern, queue), compiled.can_subscribe(&pattern, queue), "{model:?}");
            }
        }
    }
}
