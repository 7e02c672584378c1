//! Stamps messages with their verified publisher, in the accounts that ask for it.
//!
//! A message is stamped where it enters: from a client, or from a leafnode that this server does not trust. From then on
//! the stamp is an ordinary header. A stamp that such input brings along is removed in every account, because an import
//! could carry it into one whose subscribers believe it.

use crate::connections::Conn;
use crate::engine::Engine;
use crate::mqtt::session::Parts;
use crate::protocol::client::{next_frame, Frame, Limits, ParseError, Parsed, Publish};
use crate::protocol::publisher_header::{
    may_have_stamp, stamp_bytes, write_restamped, write_restamped_for_site, Stamp,
};
use crate::protocol::server::RoutedMessage;

/// The buffer for header blocks is shrunk to this capacity after a large one.
const BLOCK_RETAINED_BYTES: usize = 4096;

/// More than the stamp of any real user.
const ECHOED_BYTES_MAX: u64 = 8192;

/// An account whose messages are stamped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StampedAccount {
    /// ID of an installed account.
    pub account: u32,
    /// The start of each stamp, such as `account=SHOP`.
    pub prefix: Box<[u8]>,
}

#[derive(Debug, Default)]
pub(super) struct Stamps {
    accounts: Vec<u32>,
    block: Vec<u8>,
}

/// Whether a message from another server has a stamp that must be removed.
#[inline]
pub(super) fn has_unverified_stamp(conn: &Conn, message: &RoutedMessage<'_>) -> bool {
    let block = message.header_bytes.and_then(|bytes| message.body.get(..bytes));
    block.is_some_and(|block| !conn.verifies_stamps() && may_have_stamp(block))
}

/// Parses a client's publish of `bytes`, which exceed its limit. In a stamped account it may do so by the size of a stamp,
/// because some libraries send the headers of a request back with the response.
#[cold]
pub(super) fn parse_oversized<'a>(input: &'a [u8], limits: &Limits, bytes: u64, is_stamped: bool) -> Parsed<Frame<'a>> {
    let (excess, refused) = (bytes - limits.payload_max, Parsed::Error(ParseError::Payload(bytes)));
    if !is_stamped || excess > ECHOED_BYTES_MAX || !input.first().is_some_and(|verb| verb.eq_ignore_ascii_case(&b'H')) {
        return refused;
    }
    let echoed = |p: &Publish<'_>| stamp_bytes(p.body.get(..p.header_bytes.unwrap_or(0)).unwrap_or(&[])) as u64;
    match next_frame(input, &Limits { payload_max: bytes, ..*limits }) {
        Parsed::Frame(Frame::Publish(p), _) if echoed(&p) < excess => refused,
        parsed => parsed,
    }
}

impl Engine {
    /// Replaces the set of accounts whose messages are stamped.
    pub fn set_stamped_accounts(&mut self, accounts: Vec<StampedAccount>) {
        let ids = accounts.iter().map(|each| each.account).collect();
        let before = std::mem::replace(&mut self.stamps.accounts, ids).into_iter().map(|id| (id, None));
        for (id, prefix) in before.chain(accounts.into_iter().map(|each| (each.account, Some(each.prefix)))) {
            if let Some(account) = self.accounts.get_mut(id) {
                account.stamp_prefix = prefix;
            }
        }
    }

    /// Returns the stamp for the messages of a connection, if they get one.
    #[inline]
    pub(super) fn stamp_of(&self, slot: u32) -> Option<Stamp<'_>> {
        let conn = self.conns.get(slot)?;
        conn.stamp(self.accounts.get(conn.admission.account)?)
    }

    /// Publishes a client's message with the client's own stamp, or with none.
    #[inline(never)]
    pub(super) fn publish_restamped(&mut self, slot: u32, p: &Publish<'_>, now_ns: u64) {
        let (block, payload) = p.body.split_at(p.header_bytes.unwrap_or(0).min(p.body.len()));
        let mut headers = std::mem::take(&mut self.stamps.block);
        write_restamped(block, self.stamp_of(slot), &mut headers);
        self.with_frame(Parts { subject: p.subject, headers: &headers, payload }, p.reply, |engine, frame| {
            engine.route_publish(slot, frame, &[], now_ns)
        });
        headers.clear();
        headers.shrink_to(BLOCK_RETAINED_BYTES);
        self.stamps.block = headers;
    }

    /// Calls `publish` with another server's message that has that connection's own stamp, or none.
    #[inline(never)]
    pub(super) fn with_restamped(
        &mut self,
        slot: u32,
        p: &RoutedMessage<'_>,
        publish: impl FnOnce(&mut Self, &RoutedMessage<'_>),
    ) {
        let mut headers = Vec::new();
        let block = p.body.get(..p.header_bytes.unwrap_or(0)).unwrap_or(&[]);
        if self.conns.get(slot).is_some_and(Conn::is_enrolled_site) {
            write_restamped_for_site(block, self.stamp_of(slot), &mut headers);
        } else {
            write_restamped(block, self.stamp_of(slot), &mut headers);
        }
        p.with_headers(&headers, |message| publish(self, message))
    }
}
