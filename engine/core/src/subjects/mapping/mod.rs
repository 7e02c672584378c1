//! An account's subject mappings, with weighted destinations.
//!
//! Mappings apply once to each message from a client or leafnode, before matching and before a client's permission
//! check. The result is not mapped again. If several sources match, a literal one wins, then the most specific from
//! left to right.
//!
//! If the weights total less than 100, the remaining messages keep their subject, or are dropped if the source lists
//! itself as a destination. The caller supplies the randomness.

mod function;
mod transform;

use std::collections::{HashMap, HashSet};
use std::fmt;

pub use function::{wildcard_reference, TransformError};
pub use transform::Transform;

use crate::protocol::quote::quoted;
use crate::subjects::subject;
use crate::subjects::table::SubjectTable;

/// Maximum length of a mapped subject. Messages that exceed it are dropped.
pub const MAPPED_BYTES_MAX: usize = 32 << 10;

const WEIGHT_MAX: u8 = 100;

/// The configuration of one mapping destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DestinationSpec {
    /// Subject with `$n` and functions.
    pub subject: Vec<u8>,
    /// Weight in percent.
    pub weight: u8,
    /// Cluster in which this destination applies; empty for the default.
    pub cluster: Vec<u8>,
}

/// The configuration of one mapping.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MappingSpec {
    /// Source subject filter.
    pub source: Vec<u8>,
    /// Weighted destinations.
    pub destinations: Vec<DestinationSpec>,
}

/// An invalid mapping. Messages match nats-server's; the caller may prefix them with the source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MappingError {
    /// The source is not a valid subject.
    Source(Vec<u8>),
    /// A destination is invalid for its source.
    Destination(TransformError),
    /// This destination is listed twice.
    Duplicate(Vec<u8>),
    /// A weight exceeds 100.
    Weight,
    /// The weights for one cluster, or the default weights, total more than 100.
    TotalWeight,
}

impl fmt::Display for MappingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Source(source) => write!(f, "subject {} is not a valid subject", quoted(source)),
            Self::Destination(error) => error.fmt(f),
            Self::Duplicate(destination) => {
                write!(f, "duplicate entry for {}", quoted(destination))
            }
            Self::Weight => f.write_str("individual weights need to be <= 100"),
            Self::TotalWeight => f.write_str("total weight needs to be <= 100"),
        }
    }
}

impl std::error::Error for MappingError {}

/// The result of applying mappings to a subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mapped {
    /// The subject is unchanged and the output buffer was not written.
    Unchanged,
    /// The output buffer holds the new subject.
    Rewritten,
    /// The message is dropped because of the weights or the length limit.
    Dropped,
}

/// A destination, selected when the roll is below `cumulative_weight`. Without a transform the subject is unchanged.
#[derive(Debug)]
struct Choice {
    cumulative_weight: u8,
    to: Option<Transform>,
}

#[derive(Debug)]
struct Mapping {
    source: Vec<u8>,
    choices: Vec<Choice>,
}

/// An account's mappings, compiled for one cluster.
#[derive(Debug, Default)]
pub struct Mappings {
    sources: Vec<Box<[u8]>>,
    table: SubjectTable<Mapping>,
}

impl Mappings {
    /// Compiles mappings for `cluster` (empty if standalone). For duplicate sources, the last one wins.
    pub fn compile(specs: &[MappingSpec], cluster: &[u8]) -> Result<Self, MappingError> {
        let mut mappings = Self::default();
        for spec in specs {
            let choices = compile_choices(spec, cluster)?;
            let make = || Mapping { source: spec.source.clone(), choices: Vec::new() };
            match mappings.table.entry(&spec.source, make) {
                Some(mapping) => {
                    mapping.choices = choices;
                    mappings.sources.push(spec.source.as_slice().into());
                }
                None => return Err(MappingError::Source(spec.source.clone())),
            }
        }
        Ok(mappings)
    }

    /// Returns the source subjects.
    pub fn sources(&self) -> impl Iterator<Item = &[u8]> {
        self.sources.iter().map(|source| &**source)
    }

    /// Returns true if there are no mappings.
    pub fn is_empty(&self) -> bool {
        self.table.len() == 0
    }

    /// Returns true if a source matches `subject`. A negative result is safe to cache.
    #[inline]
    pub fn matches(&self, subject: &[u8]) -> bool {
        self.find(subject).is_some()
    }

    /// Maps `subject` into `out`. `roll` is uniform in `0..100`, and `random(n)` returns a value in `0..n`.
    pub fn apply(&self, subject: &[u8], roll: u32, random: &mut dyn FnMut(u32) -> u32, out: &mut Vec<u8>) -> Mapped {
        let Some(mapping) = self.find(subject) else {
            return Mapped::Unchanged;
        };
        let roll = roll % u32::from(WEIGHT_MAX);
        match mapping.choices.iter().find(|choice| roll < u32::from(choice.cumulative_weight)) {
            Some(Choice { to: Some(transform), .. }) => {
                transform.apply(subject, random, out);
                if out.len() > MAPPED_BYTES_MAX {
                    return Mapped::Dropped;
                }
                Mapped::Rewritten
            }
            Some(Choice { to: None, .. }) => Mapped::Unchanged,
            None => Mapped::Dropped,
        }
    }

    /// Lists the subject that each weighted choice maps `subject` to. A random number counts as 0.
    pub(crate) fn list_destinations(&self, subject: &[u8]) -> Vec<Vec<u8>> {
        let mut destinations = Vec::new();
        for choice in self.find(subject).map_or(&[][..], |mapping| &mapping.choices) {
            let mut mapped = subject.to_vec();
            if let Some(transform) = &choice.to {
                transform.apply(subject, &mut |_| 0, &mut mapped);
            }
            destinations.push(mapped);
        }
        destinations
    }

    #[inline]
    fn find(&self, subject: &[u8]) -> Option<&Mapping> {
        // The table treats wildcards in a published subject as literals, but a mapping's `*` must not match `>`.
        let has_full = memchr::memchr(b'>', subject).is_some();
        let mut found = None;
        self.table.visit(subject, |mapping| {
            let fits = !has_full || subject::covers(&mapping.source, subject);
            if fits {
                found = Some(mapping);
            }
            fits
        });
        found
    }
}

/// Validates all destinations and returns those that apply in `cluster`.
fn compile_choices(spec: &MappingSpec, cluster: &[u8]) -> Result<Vec<Choice>, MappingError> {
    let mut totals = HashMap::<&[u8], u8>::new();
    let mut transforms = Vec::new();
    let mut subjects = HashSet::new();
    for destination in &spec.destinations {
        let DestinationSpec { subject, weight, cluster } = destination;
        if !subjects.insert(subject) {
            return Err(MappingError::Duplicate(subject.clone()));
        }
        if *weight > WEIGHT_MAX {
            return Err(MappingError::Weight);
        }
        let total = totals.entry(cluster).or_default();
        *total += weight;
        if *total > WEIGHT_MAX {
            return Err(MappingError::TotalWeight);
        }
        let transform = Transform::compile(&spec.source, subject).map_err(MappingError::Destination)?;
        transforms.push((cluster.as_slice(), *weight, transform));
    }
    let scoped = !cluster.is_empty() && totals.contains_key(cluster);
    let group = if scoped { cluster } else { b"" };
    let mut cumulative_weight = 0;
    let mut choices = Vec::new();
    for (_, weight, transform) in transforms.into_iter().filter(|(of, ..)| *of == group) {
        cumulative_weight += weight;
        choices.push(Choice { cumulative_weight, to: Some(transform) });
    }
    let lists_itself = spec.destinations.iter().any(|destination| destination.subject == spec.source);
    if cumulative_weight < WEIGHT_MAX && !lists_itself {
        choices.push(Choice { cumulative_weight: WEIGHT_MAX, to: None });
    }
    Ok(choices)
}

#[cfg(test)]
mod tests;
