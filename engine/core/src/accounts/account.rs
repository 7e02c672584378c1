//! Accounts: isolated subject namespaces and their statistics.

use std::sync::Arc;

use crate::imports::Imports;
use crate::monitoring::{ServerTraffic, SublistStats, Traffic};
use crate::subjects::mapping::Mappings;
use crate::subjects::reserved::SubjectScope;
use crate::subjects::sublist::{MatchCache, Position, Sublist};

/// Memory limit of one account's match cache.
const MATCH_CACHE_BYTES_MAX: usize = 64 << 20;

/// Where an account traces messages that have a sampled `traceparent`.
#[derive(Debug)]
pub struct TraceDestination {
    pub subject: Vec<u8>,
    /// The percentage of them that is traced.
    pub sampling: u32,
}

/// The subscriptions, mappings, imports and counters of one account.
#[derive(Debug)]
pub struct Account {
    pub(crate) sublist: Sublist,
    pub(crate) match_cache: MatchCache,
    pub(crate) mappings: Option<Arc<Mappings>>,
    pub(crate) imported: Option<Box<InstalledImports>>,
    /// Stream imports that other accounts have from this one, keyed by exported subject.
    pub(crate) importers: Option<Box<Sublist>>,
    pub(crate) trace: Option<TraceDestination>,
    /// Stream reads obey the reader's subscribe permissions.
    pub(crate) restricts_reads: bool,
    /// The start of the stamp, if messages get one.
    pub(crate) stamp_prefix: Option<Box<[u8]>>,
    pub(crate) traffic: Traffic,
    pub(crate) server_traffic: ServerTraffic,
    pub(crate) conns: u32,
    pub(crate) slow_consumers: u64,
    /// The total time that its connections have waited for rate limits.
    pub(crate) rate_wait_ns: u64,
    /// Name used in server protocols; empty until the account is registered.
    pub(crate) name: Box<[u8]>,
    /// Index of the pooled route that carries this account; `None` if it is pinned to a dedicated route.
    pub(crate) pool_index: Option<u32>,
    /// True for the system account, where the control plane's subscriptions are advertised to other servers.
    pub(crate) system: bool,

    /// Creation time of the newest subscription.
    pub(crate) newest_sub_ns: u64,
}

impl Account {
    /// Creates an empty account. Without `cache_enabled`, only the latest match result is retained.
    pub(crate) fn new(seed: u64, cache_enabled: bool) -> Self {
        Self {
            sublist: Sublist::new(seed),
            match_cache: MatchCache::new(seed, if cache_enabled { MATCH_CACHE_BYTES_MAX } else { 0 }),
            mappings: None,
            imported: None,
            importers: None,
            trace: None,
            restricts_reads: false,
            stamp_prefix: None,
            traffic: Traffic::default(),
            server_traffic: ServerTraffic::default(),
            conns: 0,
            slow_consumers: 0,
            rate_wait_ns: 0,
            name: Box::default(),
            pool_index: None,
            system: false,

            newest_sub_ns: 0,
        }
    }

    /// Returns the restriction that applies to `subject` in this account.
    #[inline]
    pub(crate) fn subject_scope(&self, subject: &[u8]) -> SubjectScope {
        SubjectScope::classify(self.system, subject)
    }

    /// Iterates over the lists in which a match looks a subject up: subscriptions, service imports and importers.
    pub(crate) fn sublists(&self) -> impl Iterator<Item = &Sublist> {
        let services = self.imported.as_ref().map(|imported| &imported.services);
        std::iter::once(&self.sublist).chain(services).chain(self.importers.as_deref())
    }

    /// Whether one of the `sublists` has exactly this subject, which sets it apart from its family.
    #[inline]
    pub(crate) fn has_literal(&self, subject: &[u8]) -> bool {
        self.sublist.has_literal(subject)
            || self.imported.as_ref().is_some_and(|imported| imported.services.has_literal(subject))
            || self.importers.as_ref().is_some_and(|importers| importers.has_literal(subject))
    }

    pub(crate) fn sublist_stats(&self) -> SublistStats {
        // A disabled cache still holds the latest result; report it as empty.
        let enabled = usize::from(self.match_cache.is_enabled());
        let (fanout_max, fanout_total) =
            self.match_cache.fanouts().fold((0, 0), |(max, total), fanout| (fanout.max(max), total + fanout));
        SublistStats {
            subscriptions: self.sublist.len(),
            inserts: self.sublist.inserts(),
            removes: self.sublist.inserts() - self.sublist.len() as u64,
            matches: self.match_cache.matches,
            hits: self.match_cache.hits,
            cached: self.match_cache.len() * enabled,
            fanout_max: fanout_max * enabled,
            fanout_total: fanout_total * enabled,
        }
    }
}

/// An account's imports, indexed for matching.
#[derive(Debug)]
pub(crate) struct InstalledImports {
    pub imports: Arc<Imports>,
    /// For each stream import, its engine-wide ID and its position in the exporter's `importers`.
    pub streams: Vec<(u32, Position)>,
    /// Service imports by local subject.
    pub services: Sublist,
}
