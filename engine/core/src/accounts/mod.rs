//! The account table, and the imports installed between its accounts.

mod account;
mod recounts;
mod stream_imports;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

pub use account::TraceDestination;

use crate::accounts::account::InstalledImports;
use crate::collections::hash::Rng;
use crate::collections::slab::Slab;
use crate::imports::Imports;
use crate::monitoring::AccountView;
use crate::subjects::mapping::Mapped;
use crate::subjects::subject;
use crate::subjects::sublist::Sublist;

pub use account::Account;

/// The accounts of one engine. IDs are dense and accounts are never removed.
#[derive(Debug)]
pub(crate) struct Accounts {
    by_id: Vec<Account>,
    /// Account IDs by the name used in server protocols.
    by_name: HashMap<Box<[u8]>, u32>,
    /// Stream imports, as the importing account and an index into its imports.
    stream_imports: Slab<(u32, u32)>,
    /// The unfinished recounts, oldest first.
    recounts: VecDeque<recounts::Recount>,
    seed: u64,
}

impl Accounts {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            by_id: Vec::new(),
            by_name: HashMap::new(),
            stream_imports: Slab::default(),
            recounts: VecDeque::new(),
            seed,
        }
    }

    /// Creates the account with the next ID. Returns the seed for its hash tables.
    pub(crate) fn add(&mut self, cache_enabled: bool) -> u64 {
        let seed = self.seed ^ self.by_id.len() as u64;
        self.by_id.push(Account::new(seed, cache_enabled));
        seed
    }

    #[inline]
    pub(crate) fn get(&self, id: u32) -> Option<&Account> {
        self.by_id.get(id as usize)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, id: u32) -> Option<&mut Account> {
        self.by_id.get_mut(id as usize)
    }

    pub(crate) fn id_of(&self, name: &[u8]) -> Option<u32> {
        self.by_name.get(name).copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Account> {
        self.by_id.iter()
    }

    /// Names an account. Returns true if it had no name before.
    pub(crate) fn register(&mut self, account_id: u32, name: &[u8], system: bool, pool_index: Option<u32>) -> bool {
        let Some(account) = self.get_mut(account_id) else { return false };
        let is_new = account.name.is_empty();
        account.name = name.into();
        account.system = system;
        account.pool_index = pool_index;
        self.by_name.insert(name.into(), account_id);
        is_new
    }

    pub(crate) fn invalidate_all_matches(&mut self) {
        self.by_id.iter_mut().for_each(|account| account.match_cache.invalidate_all());
    }

    /// Invalidates the cached matches affected by an interest change on `subject`.
    pub(crate) fn invalidate_matches(&mut self, account_id: u32, subject: &[u8]) {
        let Some(account) = self.get_mut(account_id) else { return };
        if subject::has_wildcard(subject) {
            account.match_cache.invalidate_all();
        } else {
            account.match_cache.invalidate(subject);
        }
        if account.imported.is_some() {
            self.invalidate_exporter_matches(account_id, subject);
        }
    }

    pub(crate) fn map_with_roll(&self, account: u32, subject: &[u8], roll: u32) -> Option<Vec<u8>> {
        let Some(mappings) = self.get(account)?.mappings.as_ref() else {
            return Some(subject.to_vec());
        };
        let mut mapped = Vec::new();
        match mappings.apply(subject, roll, &mut |_| 0, &mut mapped) {
            Mapped::Unchanged => Some(subject.to_vec()),
            Mapped::Rewritten => Some(mapped),
            Mapped::Dropped => None,
        }
    }

    pub(crate) fn remove_imports(&mut self, account_id: u32) {
        let Some(account) = self.get_mut(account_id) else { return };
        account.match_cache.reset();
        let Some(imported) = account.imported.take() else { return };
        let mut positions = imported.streams;
        for (at, stream) in imported.imports.streams.iter().enumerate() {
            let Some(&(id, position)) = positions.get(at) else { break };
            self.stream_imports.remove(id);
            let Some(exporter) = self.get_mut(stream.exporter) else { continue };
            exporter.match_cache.reset();
            let Some(importers) = &mut exporter.importers else { continue };
            let moved = importers.remove(&stream.remote, position);
            if importers.is_empty() {
                exporter.importers = None;
            }
            let moved = moved.and_then(|moved| self.stream_imports.get(moved)).copied();
            let Some((importer, moved_at)) = moved else { continue };
            let others = self.get_mut(importer).and_then(|account| account.imported.as_mut());
            let importer_positions =
                if importer == account_id { Some(&mut positions) } else { others.map(|o| &mut o.streams) };
            if let Some(entry) = importer_positions.and_then(|streams| streams.get_mut(moved_at as usize)) {
                entry.1 = position;
            }
        }
    }

    pub(crate) fn add_imports(&mut self, rng: &mut Rng, account_id: u32, imports: Arc<Imports>) {
        let seed = rng.next_u64();
        let mut imported = Box::new(InstalledImports {
            imports: Arc::clone(&imports),
            streams: Vec::new(),
            services: Sublist::new(seed),
        });
        for (service, at) in imports.services.iter().zip(0..) {
            imported.services.insert(&service.local, at);
        }
        let mut streams = Vec::new();
        for (stream, at) in imports.streams.iter().zip(0..) {
            let Some(exporter) = self.by_id.get_mut(stream.exporter as usize) else { continue };
            exporter.match_cache.reset();
            let importers = exporter.importers.get_or_insert_with(|| Box::new(Sublist::new(seed)));
            let id = self.stream_imports.insert((account_id, at));
            streams.push((id, importers.insert(&stream.remote, id)));
        }
        imported.streams = streams;
        if let Some(account) = self.get_mut(account_id) {
            account.match_cache.reset();
            account.imported = Some(imported);
        }
    }

    /// Applies the account's mappings. Returns `None` if they drop the message or the result has an empty token.
    pub(crate) fn map_subject(&self, rng: &mut Rng, account: u32, subject: Vec<u8>) -> Option<Vec<u8>> {
        let mappings = self.get(account)?.mappings.clone();
        let mut mapped = Vec::new();
        let roll = rng.below(100);

        let outcome = mappings.map(|m| m.apply(&subject, roll, &mut |bound| rng.below(bound), &mut mapped));
        let subject = match outcome {
            Some(Mapped::Dropped) => return None,
            Some(Mapped::Rewritten) => mapped,
            Some(Mapped::Unchanged) | None => subject,
        };
        subject::has_no_empty_token(&subject).then_some(subject)
    }

    pub(crate) fn account_view(&self, id: u32) -> Option<AccountView> {
        self.get(id).map(|account| AccountView {
            number: id,
            connections: account.conns,
            traffic: account.traffic,
            slow_consumers: account.slow_consumers,
            sublist: account.sublist_stats(),
            servers: account.server_traffic,
            rate_wait_ns: account.rate_wait_ns,
        })
    }

    pub(crate) fn reset_match_caches(&mut self) {
        self.by_id.iter_mut().for_each(|account| account.match_cache.reset());
    }

    pub(crate) fn reset_match_cache(&mut self, account_id: u32) {
        if let Some(account) = self.get_mut(account_id) {
            account.match_cache.reset();
        }
    }
}
