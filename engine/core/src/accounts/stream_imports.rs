//! Stream imports.
//!
//! They add no per-message work: the importers' subscriptions are part of the exporter's cached match results, which
//! are invalidated when that interest changes.

use std::sync::Arc;

use crate::accounts::Accounts;
use crate::imports::{Imports, StreamImport};
use crate::protocol::claim::API_CLAIM_SUBJECT;
use crate::subjects::subject;

impl Accounts {
    /// Invalidates the exporters' cached matches after interest changes in an account with stream imports.
    pub(super) fn invalidate_exporter_matches(&mut self, account_id: u32, changed: &[u8]) {
        let Some(account) = self.get(account_id) else { return };
        let Some(imports) = account.imported.as_ref().map(|imported| Arc::clone(&imported.imports)) else { return };
        for stream in &imports.streams {
            if !subject::overlap(&stream.local, changed) {
                continue;
            }
            let Some(exporter) = self.get_mut(stream.exporter) else { continue };
            if subject::has_wildcard(changed) {
                exporter.match_cache.invalidate_all();
            } else {
                let mut remote = Vec::new();
                stream.to_remote.apply(changed, &mut |_| 0, &mut remote);
                exporter.match_cache.invalidate(&remote);
            }
        }
    }

    /// Calls `visit` with each account that imports `subject` as a stream, and with its local subject.
    pub(crate) fn for_each_importer(&self, account_id: u32, subject: &[u8], mut visit: impl FnMut(u32, &[u8])) {
        let Some(importers) = self.get(account_id).and_then(|a| a.importers.as_ref()) else { return };
        let mut local = Vec::new();
        importers.for_each_match(subject, |found| {
            for (importer, at) in found.iter().filter_map(|&id| self.stream_imports.get(id)).copied() {
                let imported = self.get(importer).and_then(|account| account.imported.as_ref());
                let Some(stream) = imported.and_then(|i| i.imports.streams.get(at as usize)) else { continue };
                stream.to_local.apply(subject, &mut |_| 0, &mut local);
                visit(importer, &local);
            }
        });
    }

    /// Maps a subscription through stream imports, returning each exporter's ID and subject.
    pub(crate) fn exporter_subjects(&self, account_id: u32, subject: &[u8]) -> Vec<(u32, Vec<u8>)> {
        exporter_subjects(self.imports_of(account_id), subject)
    }

    pub(super) fn imports_of(&self, account_id: u32) -> Option<&Arc<Imports>> {
        Some(&self.get(account_id)?.imported.as_ref()?.imports)
    }
}

pub(super) fn exporter_subjects(imports: Option<&Arc<Imports>>, subject: &[u8]) -> Vec<(u32, Vec<u8>)> {
    // The exporter may have a stream of the same name.
    let Some(imports) = imports.filter(|_| !subject.starts_with(API_CLAIM_SUBJECT)) else { return Vec::new() };
    let remote = |stream: &StreamImport| {
        let interest = subject::intersection(&stream.local, subject)?;
        let mut remote = Vec::new();
        stream.to_remote.apply(&interest, &mut |_| 0, &mut remote);
        Some((stream.exporter, remote))
    };
    imports.streams.iter().filter_map(remote).collect()
}
