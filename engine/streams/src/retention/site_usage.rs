//! Limits what each enrolled site has in one of its hub's MQTT streams, which all sites share.
//!
//! The hub's router names the site and its limit in a header of each copy. See `docs/design/messages.md#mqtt`.

use std::collections::BTreeMap;

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_core::protocol::site_quota::{SiteQuota, SITE_QUOTA_HEADER};
use natsfleet_core::subjects::reserved::mqtt_original;

use super::Contents;
use crate::api::{ApiError, StreamContext};
use crate::encoding::binary::{Reader, Writer};
use crate::encoding::headers::find_header;
use crate::encoding::pieces::Pieces;
use crate::encoding::sorted_pages::{decode_fields, encode_fields, Row, SortedPages};
use crate::entry::InboundMessage;
use crate::formats::{Format, Rule};
use crate::store::{BlockStorage, Step, Store, Unfinished, MESSAGE_WORK};

/// A message counts with at least this size, because it also takes memory.
const MESSAGE_BYTES_MIN: u64 = 1024;
/// About what the duplicate window takes for a message ID besides its text.
const ID_OVERHEAD_BYTES: u64 = 48;
const CHARGE_BYTES: usize = 24;

/// What a stored message counts against its site's limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Charge {
    seq: u64,
    site: u64,
    bytes: u64,
}

impl Row<CHARGE_BYTES> for Charge {
    fn encode(self) -> [u8; CHARGE_BYTES] {
        encode_fields(&[self.seq, self.site, self.bytes])
    }

    fn decode(bytes: &[u8; CHARGE_BYTES]) -> Self {
        let [seq, site, bytes] = decode_fields(bytes);
        Self { seq, site, bytes }
    }
}

/// Returns the number under which a site is counted: the 64-bit FNV-1a hash of its name.
fn site_key(name: &str) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in name.bytes() {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    }
    hash
}

#[inline]
fn find_quota<'a>(message: &InboundMessage<'a>, format: Format) -> Option<SiteQuota<'a>> {
    mqtt_original(message.subject).filter(|_| format.has(Rule::SITE_QUOTAS))?;
    SiteQuota::parse(find_header(message.headers, SITE_QUOTA_HEADER)?)
}

/// Replicated state. It is empty in every other stream.
#[derive(Debug, Default)]
pub(crate) struct SiteUsage {
    charges: SortedPages<Charge, CHARGE_BYTES>,
    /// The sum of each site's charges.
    totals: BTreeMap<u64, u64>,
    /// The size of the message IDs that each site has added since `ids_since_ns`.
    id_totals: BTreeMap<u64, u64>,
    ids_since_ns: i64,
}

impl SiteUsage {
    fn find(&self, seq: u64) -> Option<Charge> {
        self.charges.first_from(Charge { seq, ..Charge::default() }).filter(|charge| charge.seq == seq)
    }

    fn add(&mut self, charge: Charge) {
        self.charges.insert(charge);
        *self.totals.entry(charge.site).or_default() += charge.bytes;
    }

    fn subtract(&mut self, charge: Charge) {
        self.charges.remove(charge);
        let total = self.totals.remove(&charge.site).unwrap_or(0);
        if total > charge.bytes {
            self.totals.insert(charge.site, total - charge.bytes);
        }
    }

    #[inline]
    pub(super) fn on_stored(
        &mut self,
        seq: u64,
        message: &InboundMessage<'_>,
        store: &Store<impl BlockStorage>,
        format: Format,
    ) {
        if let Some(quota) = find_quota(message, format) {
            self.add(Charge { seq, site: site_key(quota.site), bytes: charged_size(message, store) });
            store.add_work(MESSAGE_WORK);
        }
    }

    #[inline]
    pub(super) fn on_removed(&mut self, seq: u64) {
        if self.totals.is_empty() {
            return;
        }
        if let Some(charge) = self.find(seq) {
            self.subtract(charge);
        }
    }

    pub(super) fn has_any_before(&self, seq: u64) -> bool {
        self.charges.first().is_some_and(|charge| charge.seq < seq)
    }

    /// Drops the charges of the messages before `first`.
    pub(super) fn on_purged(
        &mut self,
        first: u64,
        store: &Store<impl BlockStorage>,
        step: Step,
    ) -> Result<(), Unfinished> {
        while let Some(charge) = self.charges.first().filter(|charge| charge.seq < first) {
            store.check_step(step)?;
            store.add_work(MESSAGE_WORK);
            self.subtract(charge);
        }
        Ok(())
    }

    /// Counts a message's ID, and returns whether the duplicate window may keep it. An ID outlasts its message, so a
    /// site's limit applies again to the IDs that it adds within the length of one window.
    #[inline]
    pub(crate) fn admit_id(&mut self, id: &[u8], message: &InboundMessage<'_>, ctx: &StreamContext<'_>) -> bool {
        let Some(quota) = find_quota(message, ctx.format) else { return true };
        if ctx.time_ns.abs_diff(self.ids_since_ns) >= ctx.config.duplicate_window.unsigned_abs() {
            self.id_totals.clear();
            self.ids_since_ns = ctx.time_ns;
        }
        let total = self.id_totals.entry(site_key(quota.site)).or_default();
        *total += id.len() as u64 + ID_OVERHEAD_BYTES;
        *total <= quota.bytes_max
    }

    pub(crate) fn save(&self, format: Format, out: &mut Pieces) {
        if !format.has(Rule::SITE_QUOTAS) {
            return;
        }
        self.charges.save(out);
        let mut out = Writer(out.open());
        out.u64(self.ids_since_ns as u64);
        out.u64(self.id_totals.len() as u64);
        for (&site, &bytes) in &self.id_totals {
            out.u64(site);
            out.u64(bytes);
        }
    }

    pub(crate) fn restore(&mut self, format: Format, rest: &mut Reader<'_>) -> Option<()> {
        if !format.has(Rule::SITE_QUOTAS) {
            return Some(());
        }
        for charge in SortedPages::<Charge, CHARGE_BYTES>::read(rest)? {
            self.add(charge);
        }
        self.ids_since_ns = rest.i64()?;
        for _ in 0..rest.u64()? {
            self.id_totals.insert(rest.u64()?, rest.u64()?);
        }
        Some(())
    }
}

fn charged_size(message: &InboundMessage<'_>, store: &Store<impl BlockStorage>) -> u64 {
    store.message_size(message.subject.len(), message.headers.len(), message.payload.len()).max(MESSAGE_BYTES_MIN)
}

impl<B: BlockStorage> Contents<B> {
    /// Refuses a site's message that would take it over its limit. It can always replace or delete what it has retained,
    /// unless the new message is larger.
    #[inline]
    pub(crate) fn check_site_quota(
        &mut self,
        message: &InboundMessage<'_>,
        ctx: &StreamContext<'_>,
    ) -> Result<(), ApiError> {
        let Some(quota) = find_quota(message, ctx.format) else { return Ok(()) };
        let (site, added) = (site_key(quota.site), charged_size(message, &self.store));
        let previous = self.store.subject_by_name(message.subject).filter(|_| ctx.config.max_msgs_per_subject == 1);
        let replaced = previous.and_then(|subject| self.site_usage.find(subject.last));
        let freed = replaced.filter(|charge| charge.site == site).map_or(0, |charge| charge.bytes);
        let total = self.site_usage.totals.get(&site).copied().unwrap_or(0);
        if added <= freed || total + added - freed <= quota.bytes_max || self.lacks_interest(message.subject, ctx) {
            return Ok(());
        }
        let text = format!("site {} has reached its max_mqtt_bytes of {} in this stream", quota.site, quota.bytes_max);
        Err(ApiError::new(ErrorCode::StoreFailed, text))
    }
}
