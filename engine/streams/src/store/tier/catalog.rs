//! The objects of a stream. This is replicated state, which only committed entries change.
//!
//! An object is *pending* from its `Begin` record, *added* from its `Add` record, and *retired* until its `Deleted` record.
//! It never returns to an earlier stage, so any replica that knows it as retired may have it deleted at any later time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::object::{ChunkPlace, Layout, ObjectId};
use crate::encoding::binary::{Reader, Writer};

/// A change to the catalog, as the log stores it. Repeating one has no effect.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TierRecord {
    /// Names the next upload. Its range follows the uploaded messages, or is that of the object that it will replace.
    Begin(Arc<ObjectId>),
    /// The pending object is durable.
    Add { serial: u64, nonce: u64, layout: Layout },
    /// The objects with these serials have no message any more, or their upload was given up.
    Retire(Vec<u64>),
    /// The retired objects with these serials are gone.
    Deleted(Vec<u64>),
    /// Every replica has had all messages locally since tiering was turned off for this time.
    Detach { recalls: u64 },
    /// No upload gets a serial below this one any more, because entries that were lost have used those.
    Skip { next_serial: u64 },
}

const BEGIN: u8 = 1;
const ADD: u8 = 2;
const RETIRE: u8 = 3;
const DELETED: u8 = 4;
const DETACH: u8 = 5;
const SKIP: u8 = 6;

/// No stream begins so many uploads, so a name with a higher serial is not that of a lost one.
const SERIAL_MAX: u64 = 999_999_999_999;

fn write_serials(kind: u8, serials: &[u64], out: &mut Writer<'_>) {
    out.u8(kind);
    for &serial in serials {
        out.u64(serial);
    }
}

impl TierRecord {
    pub(crate) fn write(&self, out: &mut Writer<'_>) {
        match self {
            Self::Begin(id) => {
                out.u8(BEGIN);
                id.write(out);
            }
            Self::Add { serial, nonce, layout } => {
                out.u8(ADD);
                out.u64(*serial);
                out.u64(*nonce);
                layout.write(out);
            }
            Self::Retire(serials) => write_serials(RETIRE, serials, out),
            Self::Deleted(serials) => write_serials(DELETED, serials, out),
            Self::Detach { recalls } => {
                out.u8(DETACH);
                out.u64(*recalls);
            }
            Self::Skip { next_serial } => {
                out.u8(SKIP);
                out.u64(*next_serial);
            }
        }
    }

    /// Returns the record that makes orphans of the objects of `owner` in `names` whose serials are `next_serial` or higher.
    pub(crate) fn skip_past(names: &[String], owner: u64, group: u32, next_serial: u64) -> Option<Self> {
        let ids = names.iter().filter_map(|name| ObjectId::parse(name));
        let serials = ids.filter(|id| id.owner == owner && id.group == group).map(|id| id.serial);
        let highest = serials.filter(|serial| (next_serial..=SERIAL_MAX).contains(serial)).max()?;
        Some(Self::Skip { next_serial: highest + 1 })
    }

    pub(crate) fn read(mut rest: Reader<'_>) -> Option<Self> {
        Some(match rest.u8()? {
            BEGIN => Self::Begin(Arc::new(ObjectId::read(&mut rest)?)),
            ADD => Self::Add { serial: rest.u64()?, nonce: rest.u64()?, layout: Layout::read(&mut rest)? },
            RETIRE => Self::Retire(std::iter::from_fn(|| rest.u64()).collect()),
            DELETED => Self::Deleted(std::iter::from_fn(|| rest.u64()).collect()),
            DETACH => Self::Detach { recalls: rest.u64()? },
            SKIP => Self::Skip { next_serial: rest.u64()? },
            _ => return None,
        })
    }
}

/// An object that readers use.
#[derive(Debug)]
pub(crate) struct AddedObject {
    pub(crate) id: Arc<ObjectId>,
    pub(crate) layout: Layout,
}

/// An object that waits for its deletion.
#[derive(Debug)]
pub(crate) struct RetiredObject {
    pub(crate) id: Arc<ObjectId>,
    /// It is 0 if the object was never added, and so has no readers.
    pub(crate) bytes: u64,
}

/// The objects of a stream.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    /// In the order of their ranges, which do not overlap.
    added: VecDeque<AddedObject>,
    pending: Option<Arc<ObjectId>>,
    /// By serial.
    retired: BTreeMap<u64, RetiredObject>,
    /// The serials of the added and retired objects that may hold a securely deleted message.
    erased: BTreeSet<u64>,
    /// Each message up to this sequence is in an added object.
    uploaded_seq: u64,
    next_serial: u64,
    /// How often tiering was turned off since the first upload.
    recalls: u64,
    /// The objects of which no cache may keep anything, since the last `take_dropped`. Not replicated.
    dropped: Vec<Arc<ObjectId>>,
}

impl Catalog {
    pub(crate) fn added(&self) -> &VecDeque<AddedObject> {
        &self.added
    }

    pub(crate) fn pending(&self) -> Option<&Arc<ObjectId>> {
        self.pending.as_ref()
    }

    pub(crate) fn retired(&self) -> &BTreeMap<u64, RetiredObject> {
        &self.retired
    }

    pub(crate) fn erased(&self) -> &BTreeSet<u64> {
        &self.erased
    }

    #[inline]
    pub(crate) fn uploaded_seq(&self) -> u64 {
        self.uploaded_seq
    }

    pub(crate) fn next_serial(&self) -> u64 {
        self.next_serial
    }

    pub(crate) fn recalls(&self) -> u64 {
        self.recalls
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.added.is_empty() && self.pending.is_none() && self.retired.is_empty()
    }

    /// Returns the position of the first added object whose range ends at or after `seq`.
    pub(crate) fn position_from(&self, seq: u64) -> usize {
        self.added.partition_point(|object| object.id.last_seq < seq)
    }

    /// Returns the added object whose range includes `seq`.
    pub(crate) fn object_of(&self, seq: u64) -> Option<&AddedObject> {
        self.added.get(self.position_from(seq)).filter(|object| object.id.covers(seq))
    }

    pub(super) fn chunk_of(&self, seq: u64) -> Option<ChunkPlace> {
        let object = self.object_of(seq)?;
        object.layout.locate(&object.id, seq)
    }

    pub(super) fn take_dropped(&mut self) -> Vec<Arc<ObjectId>> {
        std::mem::take(&mut self.dropped)
    }

    /// Applies a record in a stream whose last sequence is `last_seq`.
    pub(super) fn apply(&mut self, record: TierRecord, last_seq: u64, is_enabled: bool) {
        match record {
            TierRecord::Begin(id) => self.begin(id, last_seq),
            TierRecord::Add { serial, nonce, layout } => {
                if let Some(id) = self.pending.take_if(|id| id.serial == serial && id.nonce == nonce) {
                    self.add(AddedObject { id, layout });
                }
            }
            TierRecord::Retire(serials) => {
                let serials = BTreeSet::from_iter(serials);
                self.retire(|id| serials.contains(&id.serial));
            }
            TierRecord::Deleted(serials) => {
                for serial in serials {
                    if self.retired.remove(&serial).is_some() {
                        self.erased.remove(&serial);
                    }
                }
            }
            TierRecord::Detach { recalls } => {
                if !is_enabled && recalls == self.recalls {
                    self.retire_all();
                }
            }
            TierRecord::Skip { next_serial } => self.next_serial = self.next_serial.max(next_serial),
        }
    }

    fn begin(&mut self, id: Arc<ObjectId>, last_seq: u64) {
        if id.serial != self.next_serial {
            return;
        }
        self.next_serial += 1;
        self.retire_pending();
        let is_next = id.first_seq == self.uploaded_seq + 1 && (id.first_seq..=last_seq).contains(&id.last_seq);
        let has_same_range = |old: &AddedObject| old.id.first_seq == id.first_seq && old.id.last_seq == id.last_seq;
        if is_next || self.object_of(id.first_seq).is_some_and(has_same_range) {
            self.pending = Some(id);
        }
    }

    fn add(&mut self, object: AddedObject) {
        self.uploaded_seq = self.uploaded_seq.max(object.id.last_seq);
        let at = self.position_from(object.id.first_seq);
        match self.added.get_mut(at).filter(|old| old.id.first_seq == object.id.first_seq) {
            Some(old) => {
                let replaced = std::mem::replace(old, object);
                self.list_as_retired(replaced);
            }
            None => self.added.insert(at, object),
        }
    }

    fn retire(&mut self, is_selected: impl Fn(&ObjectId) -> bool) {
        if self.pending.as_deref().is_some_and(&is_selected) {
            self.retire_pending();
        }
        for object in std::mem::take(&mut self.added) {
            if is_selected(&object.id) {
                self.list_as_retired(object);
            } else {
                self.added.push_back(object);
            }
        }
    }

    fn retire_pending(&mut self) {
        if let Some(id) = self.pending.take() {
            self.retired.insert(id.serial, RetiredObject { id, bytes: 0 });
        }
    }

    fn list_as_retired(&mut self, AddedObject { id, layout }: AddedObject) {
        self.dropped.push(Arc::clone(&id));
        self.retired.insert(id.serial, RetiredObject { id, bytes: layout.bytes() });
    }

    /// Leaves no message in the tier, so that later uploads start with the first one.
    pub(super) fn retire_all(&mut self) {
        self.retire(|_| true);
        self.uploaded_seq = 0;
    }

    /// Marks every object that may have a message which is being securely deleted. An upload of it is given up.
    pub(super) fn on_erased(&mut self, seq: u64) {
        if self.pending.as_ref().is_some_and(|id| id.covers(seq)) {
            self.retire_pending();
        }
        if let Some(id) = self.object_of(seq).map(|object| Arc::clone(&object.id)) {
            self.erased.insert(id.serial);
            self.dropped.push(id);
        }
        for (&serial, object) in &self.retired {
            if object.id.covers(seq) {
                self.erased.insert(serial);
            }
        }
    }

    pub(super) fn on_turned_off(&mut self) {
        if self.next_serial > 0 {
            self.recalls += 1;
        }
    }

    /// Returns those of `names` that `owner` may delete, because they are of uploads that have ended and are not listed.
    pub(crate) fn find_orphans(&self, owner: u64, group: u32, mut names: Vec<String>) -> Vec<String> {
        let added = self.added.iter().map(|object| &object.id);
        let all = added.chain(self.retired.values().map(|object| &object.id)).chain(&self.pending);
        let listed: BTreeSet<(u64, u64)> = all.map(|id| (id.serial, id.nonce)).collect();
        names.retain(|name| {
            let Some(id) = ObjectId::parse(name) else { return false };
            let is_own = id.owner == owner && id.group == group;
            is_own && id.serial < self.next_serial && !listed.contains(&(id.serial, id.nonce))
        });
        names
    }

    pub(crate) fn save(&self, out: &mut Writer<'_>) {
        for number in [self.uploaded_seq, self.next_serial, self.recalls] {
            out.u64(number);
        }
        out.u32(self.added.len() as u32);
        for object in &self.added {
            object.id.write(out);
            object.layout.write(out);
        }
        out.u8(self.pending.is_some().into());
        if let Some(id) = &self.pending {
            id.write(out);
        }
        out.u32(self.retired.len() as u32);
        for object in self.retired.values() {
            object.id.write(out);
            out.u64(object.bytes);
        }
        out.u32(self.erased.len() as u32);
        for &serial in &self.erased {
            out.u64(serial);
        }
    }

    pub(super) fn restore(rest: &mut Reader<'_>) -> Option<Self> {
        let mut catalog =
            Self { uploaded_seq: rest.u64()?, next_serial: rest.u64()?, recalls: rest.u64()?, ..Self::default() };
        for _ in 0..rest.u32()? {
            catalog.added.push_back(AddedObject { id: Arc::new(ObjectId::read(rest)?), layout: Layout::read(rest)? });
        }
        if rest.u8()? != 0 {
            catalog.pending = Some(Arc::new(ObjectId::read(rest)?));
        }
        for _ in 0..rest.u32()? {
            let id = Arc::new(ObjectId::read(rest)?);
            catalog.retired.insert(id.serial, RetiredObject { id, bytes: rest.u64()? });
        }
        for _ in 0..rest.u32()? {
            catalog.erased.insert(rest.u64()?);
        }
        Some(catalog)
    }
}
