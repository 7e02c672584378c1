//! Admits and stores single messages, whether they come from a client, a batch or a source.

use natsfleet_core::subjects::subject::has_wildcard;

use super::counters::{check_counter, counter_payload};
use super::dedupe::Dedupe;
use super::republish::Republisher;
use super::validation::{check_discard_new, parse_rollup, validate_headers, Rollup, StagedTotals};
use crate::api::{ApiError, ClockStep, Discard, StreamConfig, StreamContext};
use crate::encoding::binary::{push_string, Reader};
use crate::encoding::headers::{push_number, push_without, PublishHeaders, Ttl};
use crate::entry::InboundMessage;
use crate::error_codes::ErrorCode;
use crate::retention::Contents;
use crate::store::{BlockStorage, Store};

/// Maximum stored size of a message.
const RECORD_BYTES_MAX: u64 = 32 << 20;
const HEADERS_BYTES_MAX: usize = 65_535;
const SECOND_NS: i64 = 1_000_000_000;

/// The validated TTL and rollup of an accepted message.
#[derive(Debug, Clone, Copy)]
pub(super) struct StoreDirectives {
    ttl: Ttl,
    pub(super) rollup: Option<Rollup>,
}

/// The result of validating a publish.
pub(super) enum Admission {
    /// The message can be stored.
    Accepted(StoreDirectives),
    /// The message is already stored under this sequence.
    Duplicate(u64),
}

/// Stores messages and tracks their IDs.
#[derive(Debug)]
pub(crate) struct Ingest {
    dedupe: Dedupe,
    /// `Nats-Msg-Id` of the last publish; empty if it had none.
    last_msg_id: Vec<u8>,
    republisher: Option<Republisher>,
    /// Reusable buffer for rewritten headers.
    headers: Vec<u8>,
}

impl Ingest {
    pub(crate) fn new(seed: u64) -> Self {
        Self { dedupe: Dedupe::new(seed), last_msg_id: Vec::new(), republisher: None, headers: Vec::new() }
    }

    pub(crate) fn configure(&mut self, config: &StreamConfig) {
        self.republisher = config.republish.as_ref().and_then(Republisher::new);
    }

    /// Validates a publish without changing state, as if `staged` were already stored.
    pub(super) fn admit(
        &self,
        inbound: &InboundMessage<'_>,
        publish_headers: &PublishHeaders<'_>,
        staged: &StagedTotals,
        store: &mut Store<impl BlockStorage>,
        config: &StreamConfig,
    ) -> Result<Admission, ApiError> {
        let size = store.message_size(inbound.subject.len(), inbound.headers.len(), inbound.payload.len());
        if size > RECORD_BYTES_MAX {
            return Err(ApiError::new(ErrorCode::StoreFailed, "message too large"));
        }
        if config.sealed {
            return Err(ErrorCode::StreamSealed.into());
        }
        if publish_headers.increment.is_some() || config.allow_msg_counter {
            check_counter(store, config, inbound, publish_headers)?;
        }
        let mut directives = StoreDirectives { ttl: Ttl::StreamDefault, rollup: None };
        if !inbound.headers.is_empty() {
            directives.ttl = validate_headers(store, config, inbound, publish_headers)?;
            if let Some(seq) = publish_headers.msg_id.and_then(|id| self.dedupe.find(id)) {
                return Ok(Admission::Duplicate(seq));
            }
            if publish_headers.expected_last_msg_id.is_some_and(|id| id != self.last_msg_id) {
                let last = String::from_utf8_lossy(&self.last_msg_id);
                return Err(ApiError::new(ErrorCode::WrongLastMsgId, format!("wrong last msg ID: {last}")));
            }
            directives.rollup = parse_rollup(config, publish_headers)?;
        }
        let limit = config.max_msg_size;
        if limit >= 0 && (inbound.headers.len() + inbound.payload.len()) as i64 > limit {
            return Err(ErrorCode::MessageTooLarge.into());
        }
        if inbound.headers.len() > HEADERS_BYTES_MAX {
            return Err(ErrorCode::HeadersTooLarge.into());
        }
        if config.discard == Discard::New {
            check_discard_new(store, config, inbound.subject, size, directives.rollup.is_some(), staged)?;
        }
        Ok(Admission::Accepted(directives))
    }

    /// Stores a message that was admitted.
    pub(super) fn store_admitted(
        &mut self,
        inbound: &InboundMessage<'_>,
        directives: &StoreDirectives,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> u64 {
        let publish_headers = PublishHeaders::parse(inbound.headers);
        let seq = match publish_headers.increment {
            Some(increment) => {
                let payload = counter_payload(contents.store_mut(), inbound.subject, increment);
                self.store_message(&InboundMessage { payload: &payload, ..*inbound }, directives.ttl, contents, ctx)
            }
            None => self.store_message(inbound, directives.ttl, contents, ctx),
        };
        match publish_headers.msg_id {
            Some(id) => {
                if ctx.config.duplicate_window > 0 {
                    self.dedupe.add(id, seq, ctx.time_ns);
                }
                self.last_msg_id.clear();
                self.last_msg_id.extend_from_slice(id);
            }
            None => self.last_msg_id.clear(),
        }
        match directives.rollup {
            // Clients purge a key prefix by publishing a rollup to a wildcard subject.
            Some(Rollup::Subject) if has_wildcard(inbound.subject) => {
                contents.purge(&String::from_utf8_lossy(inbound.subject), 0, 1, ctx);
            }
            Some(Rollup::Subject) => contents.trim_subject(inbound.subject, 1, ctx),
            Some(Rollup::All) => {
                contents.remove_before(seq);
            }
            None => {}
        }
        seq
    }

    /// Stores a validated message and enforces the stream's limits.
    pub(crate) fn store_message(
        &mut self,
        inbound: &InboundMessage<'_>,
        requested_ttl: Ttl,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> u64 {
        if contents.lacks_interest(inbound.subject, ctx) {
            return contents.store_mut().skip_message(ctx.time_ns);
        }
        let marker_ttl = ctx.config.subject_delete_marker_ttl;
        let ttl = match requested_ttl {
            Ttl::After(ns) if marker_ttl > ns && ctx.config.max_msgs_per_subject != 1 => Ttl::After(marker_ttl),
            ttl => ttl,
        };
        let previous = match &self.republisher {
            Some(republisher) if ctx.is_leader && republisher.matches(inbound.subject) => {
                Some(contents.store().subject_by_name(inbound.subject).map_or(0, |subject| subject.last))
            }
            _ => None,
        };
        let headers = match ttl {
            Ttl::After(ns) if ttl != requested_ttl => {
                self.headers.clear();
                let push_ttl = |out: &mut Vec<u8>| push_number(out, "Nats-TTL", (ns / SECOND_NS) as u64);
                push_without(&mut self.headers, inbound.headers, |name| name == b"Nats-TTL", push_ttl);
                &self.headers
            }
            _ => inbound.headers,
        };
        let seq = contents.append(&InboundMessage { headers, ..*inbound }, ctx.time_ns, ttl, ctx.is_leader);
        if let (Some(previous), Some(republisher)) = (previous, &mut self.republisher) {
            republisher.send(seq, previous, contents.store_mut(), ctx);
        }
        contents.enforce_limits(inbound.subject, ctx);
        seq
    }

    /// Returns whether `id` is in the duplicate window.
    #[inline]
    pub(crate) fn is_duplicate(&self, id: &[u8]) -> bool {
        self.dedupe.find(id).is_some()
    }

    /// Adds an ID that is not a duplicate to the window.
    #[inline]
    pub(crate) fn add_id(&mut self, id: &[u8], seq: u64, time_ns: i64) {
        self.dedupe.add(id, seq, time_ns);
    }

    pub(crate) fn expire_ids(&mut self, ctx: &StreamContext<'_>) {
        self.dedupe.expire_until(ctx.time_ns.saturating_sub(ctx.config.duplicate_window));
    }

    pub(crate) fn on_clock_step(&mut self, step: ClockStep) {
        self.dedupe.shift_back(step.by_ns);
    }

    pub(crate) fn save_last_id(&self, out: &mut Vec<u8>) {
        push_string(out, &self.last_msg_id);
    }

    pub(crate) fn restore_last_id(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        self.last_msg_id = rest.string()?.to_vec();
        Some(())
    }

    pub(crate) fn save_window(&self, out: &mut Vec<u8>) {
        self.dedupe.save(out);
    }

    pub(crate) fn restore_window(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        self.dedupe.restore(rest)
    }
}
