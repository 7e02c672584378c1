//! A session is resumed only while the client's certificates would pass a full handshake.
//!
//! rustls does not call the verifier when it resumes a session, and it copies the client's certificates into each new
//! ticket. This module verifies them when a saved session is looked up. It hides a session that fails, so that rustls
//! runs a full handshake, in which the client can present a renewed certificate.

use std::sync::Arc;

use rustls::server::{ProducesTickets, StoresServerSessions};
use rustls::ServerConfig;
use rustls_pki_types::UnixTime;

use super::verify::ClientVerifier;

/// Applies `verifier` to both ways of resuming: tickets, and the session IDs of TLS 1.2.
pub(crate) fn verify_resumed_sessions(config: &mut ServerConfig, verifier: &Arc<ClientVerifier>) {
    config.ticketer = Arc::new(Verified { source: config.ticketer.clone(), verifier: verifier.clone() });
    config.session_storage = Arc::new(Verified { source: config.session_storage.clone(), verifier: verifier.clone() });
}

/// A source of saved sessions that returns only those that `verifier` accepts now.
#[derive(Debug)]
struct Verified<T: ?Sized> {
    source: Arc<T>,
    verifier: Arc<ClientVerifier>,
}

impl<T: ?Sized> Verified<T> {
    fn accepts(&self, session: &[u8]) -> bool {
        match client_certificates(session).as_deref() {
            Some([leaf, intermediates @ ..]) => self.verifier.chain(leaf, intermediates, UnixTime::now()).is_ok(),
            Some([]) => self.verifier.is_optional,
            None => false,
        }
    }
}

impl ProducesTickets for Verified<dyn ProducesTickets> {
    fn enabled(&self) -> bool {
        self.source.enabled()
    }

    fn lifetime(&self) -> u32 {
        self.source.lifetime()
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        self.source.encrypt(session)
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        self.source.decrypt(ticket).filter(|session| self.accepts(session))
    }
}

impl StoresServerSessions for Verified<dyn StoresServerSessions> {
    fn put(&self, id: Vec<u8>, session: Vec<u8>) -> bool {
        self.source.put(id, session)
    }

    fn get(&self, id: &[u8]) -> Option<Vec<u8>> {
        self.source.get(id).filter(|session| self.accepts(session))
    }

    fn take(&self, id: &[u8]) -> Option<Vec<u8>> {
        self.source.take(id).filter(|session| self.accepts(session))
    }

    fn can_cache(&self) -> bool {
        self.source.can_cache()
    }
}

/// Returns the client's certificates in a saved session, leaf first.
///
/// rustls has no interface for this, and may change the encoding. Every field is therefore read, and `None` is returned
/// unless they add up. Such a change would turn resumption off, which the tests notice.
fn client_certificates(session: &[u8]) -> Option<Vec<&[u8]>> {
    let mut fields = Fields(session);
    let _server_name = fields.optional(1)?;
    let _version_and_suite = fields.fixed(2 + 2)?;
    let _secret = fields.prefixed(1)?;
    let _is_secret_extended = fields.fixed(1)?;
    let mut chain = Fields(fields.optional(3)?);
    let _protocol = fields.optional(1)?;
    let _application_data = fields.prefixed(2)?;
    let _creation_time_and_age_offset = fields.fixed(8 + 4)?;
    let mut certificates = Vec::new();
    while !chain.0.is_empty() {
        certificates.push(chain.prefixed(3)?);
    }
    fields.0.is_empty().then_some(certificates)
}

/// The bytes that are left to read.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn fixed(&mut self, bytes: usize) -> Option<&'a [u8]> {
        let (field, rest) = self.0.split_at_checked(bytes)?;
        self.0 = rest;
        Some(field)
    }

    /// Reads a field that starts with its big-endian length.
    fn prefixed(&mut self, length_bytes: usize) -> Option<&'a [u8]> {
        let length = self.fixed(length_bytes)?.iter().fold(0, |length, &byte| length * 256 + usize::from(byte));
        self.fixed(length)
    }

    /// Reads a flag, and a prefixed field if it is set. An absent field is empty.
    fn optional(&mut self, length_bytes: usize) -> Option<&'a [u8]> {
        match self.fixed(1)? {
            [0] => Some(&[]),
            [1] => self.prefixed(length_bytes),
            _ => None,
        }
    }
}
