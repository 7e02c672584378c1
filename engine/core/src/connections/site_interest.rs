//! Relates the subscriptions that an enrolled site advertises to the narrower ones that are stored for it.

use std::collections::BTreeMap;

/// A subject and a queue group.
type Key = (Vec<u8>, Option<Vec<u8>>);

#[derive(Debug)]
struct Advertised {
    weight: u32,
    narrowed: Vec<Vec<u8>>,
}

/// The interest of one site connection.
#[derive(Debug, Default)]
pub(crate) struct SiteInterest {
    /// Only the subscriptions of which some part is allowed.
    advertised: BTreeMap<Key, Advertised>,
    /// The total weight of the subscriptions that narrow to each subject.
    totals: BTreeMap<Key, u64>,
}

impl SiteInterest {
    /// Returns the number of advertised subscriptions that are remembered.
    pub(crate) fn len(&self) -> usize {
        self.advertised.len()
    }

    /// Sets the weight of an advertised subscription, or removes it if that is 0. `narrowed` has the subjects for a new
    /// one. Returns each of its subjects with the new total weight.
    pub(crate) fn set(
        &mut self,
        (subject, queue): (&[u8], Option<&[u8]>),
        weight: u32,
        narrowed: Vec<Vec<u8>>,
    ) -> Vec<(Vec<u8>, u32)> {
        let key = (subject.to_vec(), queue.map(<[u8]>::to_vec));
        let Advertised { weight: before, narrowed } = match self.advertised.remove(&key) {
            Some(known) => known,
            None if weight == 0 => return Vec::new(),
            None => Advertised { weight: 0, narrowed },
        };
        let adjust = |subject: &Vec<u8>| {
            let key = (subject.clone(), key.1.clone());
            let total = self.totals.remove(&key).unwrap_or(0).saturating_sub(before.into()) + u64::from(weight);
            if total > 0 {
                self.totals.insert(key, total);
            }
            (subject.clone(), total.try_into().unwrap_or(u32::MAX))
        };
        let totals = narrowed.iter().map(adjust).collect();
        if weight > 0 && !narrowed.is_empty() {
            self.advertised.insert(key, Advertised { weight, narrowed });
        }
        totals
    }
}
