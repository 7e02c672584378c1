//! Accounts: isolated subject namespaces and their statistics.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::conn::Traffic;
use crate::hash::{seeded_state, BytesMap};
use crate::imports::Imports;
use crate::mapping::Mappings;
use crate::reserved::SubjectScope;
use crate::sublist::{MatchCache, Position, Sublist};

/// Memory limit of one account's match cache.
const MATCH_CACHE_BYTES_MAX: usize = 64 << 20;

/// The subscriptions, mappings, imports and counters of one account.
#[derive(Debug)]
pub struct Account {
    pub(crate) sublist: Sublist,
    pub(crate) match_cache: MatchCache,
    pub(crate) mappings: Option<Arc<Mappings>>,
    pub(crate) imported: Option<Box<InstalledImports>>,
    /// Stream imports that other accounts have from this one, keyed by exported subject.
    pub(crate) importers: Option<Box<Sublist>>,
    pub(crate) traffic: Traffic,
    pub(crate) conns: u32,
    pub(crate) slow_consumers: u64,
    /// Name used in server protocols; empty until `Engine::register_account` is called.
    pub(crate) name: Box<[u8]>,
    /// Index of the pooled route that carries this account; `None` if it is pinned to a dedicated route.
    pub(crate) pool_index: Option<u32>,
    /// True for the system account, where the control plane's subscriptions are advertised to other servers.
    pub(crate) system: bool,
    /// Slots of the established leafnode connections.
    pub(crate) leafnodes: Vec<u32>,
    /// Loop detection subject advertised to leafnodes. Receiving it back means that the topology has a loop.
    pub(crate) loop_subject: Box<[u8]>,
    /// Prefix of the `_R_.` reply subjects in this account, set when the first one is allocated.
    pub(crate) service_reply_prefix: Option<Box<[u8]>>,
    /// Like `local_interest`, for leafnodes, keyed by their cluster ID (0 if unclustered).
    pub(crate) leafnode_interest: BTreeMap<u32, BytesMap<u32>>,
    /// Like `local_interest`, for hubs and routes. Advertised only to this node's other routers.
    pub(crate) upstream_interest: BytesMap<u32>,
    /// Like `local_interest`, for this node's other routers. Advertised only to routes.
    pub(crate) sibling_interest: BytesMap<u32>,
    /// Counts of advertised local subscriptions, keyed by `subject` or `subject queue`.
    pub(crate) local_interest: BytesMap<u32>,
    /// Cluster-wide interest advertised to gateways. Each interested server counts once.
    pub(crate) cluster_interest: BytesMap<u32>,
    /// Creation time of the newest subscription.
    pub(crate) newest_sub_ns: u64,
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

/// Sublist and match cache statistics of an account.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SublistStats {
    /// Current number of subscriptions.
    pub subs: usize,
    /// Total subscriptions added.
    pub inserts: u64,
    /// Total subscriptions removed.
    pub removes: u64,
    /// Subject lookups, excluding those served by a connection's last match.
    pub matches: u64,
    /// Lookups served from the match cache.
    pub hits: u64,
    /// Current number of cache entries.
    pub cached: usize,
    /// Largest fanout of any cache entry.
    pub fanout_max: usize,
    /// Sum of the fanouts of all cache entries.
    pub fanout_total: usize,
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
            traffic: Traffic::default(),
            conns: 0,
            slow_consumers: 0,
            name: Box::default(),
            pool_index: None,
            system: false,
            leafnodes: Vec::new(),
            loop_subject: Box::default(),
            service_reply_prefix: None,
            leafnode_interest: BTreeMap::new(),
            upstream_interest: BytesMap::with_hasher(seeded_state(seed)),
            sibling_interest: BytesMap::with_hasher(seeded_state(seed)),
            local_interest: BytesMap::with_hasher(seeded_state(seed)),
            cluster_interest: BytesMap::with_hasher(seeded_state(seed)),
            newest_sub_ns: 0,
        }
    }

    /// Returns the restriction that applies to `subject` in this account.
    #[inline]
    pub(crate) fn subject_scope(&self, subject: &[u8]) -> SubjectScope {
        SubjectScope::classify(self.system, subject)
    }

    pub(crate) fn sublist_stats(&self) -> SublistStats {
        // A disabled cache still holds the latest result; report it as empty.
        let enabled = usize::from(self.match_cache.is_enabled());
        let (fanout_max, fanout_total) =
            self.match_cache.fanouts().fold((0, 0), |(max, total), fanout| (fanout.max(max), total + fanout));
        SublistStats {
            subs: self.sublist.len(),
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
