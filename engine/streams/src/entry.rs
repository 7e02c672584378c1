//! What the log carries for a stream: the leader's time, then records.
//!
//! An entry is made by copying: whole runs of publishes as the intake hands them over, and whatever a stream proposed
//! ([`crate::stream::Effects::propose`]). Everything a replica decides follows from its state and the entry.
//!
//! Invariant: reading never fails loudly. What does not parse ends the entry; the log's checksums are what finds damage.

const VERSION: u8 = 1;
/// Version and time.
const HEAD: usize = 9;
/// Of an intake record, what comes before the subject; its length field does not count itself.
pub const INTAKE_HEAD: usize = 20;

/// What a record of an entry is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// Published messages: a run of intake records.
    Publishes = 1,
    /// The time: what has expired goes. A body is the sequence from which replicas are to hash their content.
    Time = 2,
    /// What a consumer has handed out since it last said so.
    Deliveries = 3,
    /// A consumer's message needs no further delivery.
    Ack = 4,
    /// What the control plane ordered, as JSON.
    Order = 5,
    /// A message of another stream, as it is to be stored here.
    Copy = 6,
}

impl Kind {
    fn of(number: u8) -> Option<Self> {
        [Self::Publishes, Self::Time, Self::Deliveries, Self::Ack, Self::Order, Self::Copy]
            .into_iter()
            .find(|&kind| kind as u8 == number)
    }
}

/// An entry in the making.
#[derive(Debug, Clone)]
pub struct Entry {
    bytes: Vec<u8>,
}

impl Entry {
    /// An entry without records, at the leader's time.
    pub fn new(now_ns: i64) -> Self {
        Self::within(Vec::with_capacity(256), now_ns)
    }

    /// The same, in the room of an older one.
    pub fn within(mut bytes: Vec<u8>, now_ns: i64) -> Self {
        bytes.clear();
        bytes.push(VERSION);
        bytes.extend_from_slice(&now_ns.to_le_bytes());
        Self { bytes }
    }

    /// Adds a run of whole intake records, all published to this stream.
    pub fn publishes(&mut self, run: &[u8]) {
        push_record(&mut self.bytes, Kind::Publishes, |bytes| bytes.extend_from_slice(run));
    }

    /// Adds what the stream proposed.
    pub fn records(&mut self, proposed: &[u8]) {
        self.bytes.extend_from_slice(proposed);
    }

    /// True when it says nothing but the time.
    pub fn is_empty(&self) -> bool {
        self.bytes.len() == HEAD
    }

    /// How many bytes it has.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// The entry for the log.
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

/// Writes one record; `body` appends its bytes.
pub(crate) fn push_record(out: &mut Vec<u8>, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) {
    out.push(kind as u8);
    let at = out.len();
    out.extend_from_slice(&[0; 4]);
    body(out);
    let length = (out.len() - at - 4) as u32;
    if let Some(place) = out.get_mut(at..at + 4) {
        place.copy_from_slice(&length.to_le_bytes());
    }
}

/// The time of an entry and its records; None when it is of another version.
pub(crate) fn open(data: &[u8]) -> Option<(i64, Records<'_>)> {
    let mut rest = Reader(data);
    if rest.u8()? != VERSION {
        return None;
    }
    let now_ns = rest.i64()?;
    Some((now_ns, Records(rest)))
}

/// Whether this release knows the entry's version and all its kinds of record.
pub fn is_known(data: &[u8]) -> bool {
    let Some((_, mut records)) = open(data) else { return false };
    while !records.0 .0.is_empty() {
        if records.next().is_none() {
            return false;
        }
    }
    true
}

/// The records of an entry, in order.
pub(crate) struct Records<'a>(Reader<'a>);

impl<'a> Iterator for Records<'a> {
    type Item = (Kind, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let kind = Kind::of(self.0.u8()?)?;
        let length = self.0.u32()? as usize;
        Some((kind, self.0.bytes(length)?))
    }
}

/// One message as the intake hands it over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Heard<'a> {
    /// Which subscription it came by.
    pub tag: u32,
    /// Where it was published.
    pub subject: &'a [u8],
    /// Where an answer goes; empty for none.
    pub reply: &'a [u8],
    /// The header block, with its first line and its end; empty for none.
    pub headers: &'a [u8],
    /// What was sent.
    pub payload: &'a [u8],
}

impl Heard<'_> {
    /// Appends the message in the layout of the intake.
    pub fn write(&self, out: &mut Vec<u8>) {
        let body = self.subject.len() + self.reply.len() + self.headers.len() + self.payload.len();
        out.extend_from_slice(&((INTAKE_HEAD - 4 + body) as u32).to_le_bytes());
        out.extend_from_slice(&self.tag.to_le_bytes());
        out.extend_from_slice(&(self.subject.len() as u16).to_le_bytes());
        out.extend_from_slice(&(self.reply.len() as u16).to_le_bytes());
        out.extend_from_slice(&(self.headers.len() as u32).to_le_bytes());
        out.extend_from_slice(&(self.payload.len() as u32).to_le_bytes());
        for part in [self.subject, self.reply, self.headers, self.payload] {
            out.extend_from_slice(part);
        }
    }
}

/// The messages of a run of intake records.
#[derive(Debug, Clone)]
pub struct Run<'a>(Reader<'a>);

impl<'a> Run<'a> {
    /// Reads `run`, which starts with a whole record.
    pub fn new(run: &'a [u8]) -> Self {
        Self(Reader(run))
    }
}

impl<'a> Iterator for Run<'a> {
    type Item = Heard<'a>;

    #[inline]
    fn next(&mut self) -> Option<Heard<'a>> {
        let length = self.0.u32()? as usize;
        let mut record = Reader(self.0.bytes(length)?);
        let tag = record.u32()?;
        let (subject, reply) = (record.u16()? as usize, record.u16()? as usize);
        let (headers, payload) = (record.u32()? as usize, record.u32()? as usize);
        Some(Heard {
            tag,
            subject: record.bytes(subject)?,
            reply: record.bytes(reply)?,
            headers: record.bytes(headers)?,
            payload: record.bytes(payload)?,
        })
    }
}

/// Little-endian numbers and byte strings from the front of a slice; None when it is too short.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

macro_rules! numbers {
    ($($name:ident),*) => {
        $(
            #[inline]
            pub(crate) fn $name(&mut self) -> Option<$name> {
                let (number, rest) = self.0.split_first_chunk()?;
                self.0 = rest;
                Some($name::from_le_bytes(*number))
            }
        )*
    };
}

impl<'a> Reader<'a> {
    numbers!(u8, u16, u32, u64, i64);

    #[inline]
    pub(crate) fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        let (bytes, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(bytes)
    }

    /// A byte string behind its length.
    pub(crate) fn string(&mut self) -> Option<&'a [u8]> {
        let length = self.u32()? as usize;
        self.bytes(length)
    }
}

/// Writes what [`Reader::string`] reads.
pub(crate) fn push_string(out: &mut Vec<u8>, string: &[u8]) {
    out.extend_from_slice(&(string.len() as u32).to_le_bytes());
    out.extend_from_slice(string);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_gives_back_what_was_put_in() {
        let one = Heard { tag: 16, subject: b"a.b", reply: b"r", headers: b"", payload: b"hello" };
        let two = Heard { subject: b"c", headers: b"NATS/1.0\r\n\r\n", ..Heard::default() };
        let mut run = Vec::new();
        one.write(&mut run);
        two.write(&mut run);
        let mut entry = Entry::new(42);
        assert!(entry.is_empty());
        entry.publishes(&run);
        let mut proposed = Vec::new();
        push_record(&mut proposed, Kind::Time, |_| {});
        entry.records(&proposed);
        assert_eq!(entry.len(), HEAD + 5 + run.len() + 5);
        let bytes = entry.into_bytes();
        let (now, records) = open(&bytes).unwrap();
        let records: Vec<_> = records.collect();
        assert_eq!(now, 42);
        assert_eq!(records, [(Kind::Publishes, &run[..]), (Kind::Time, &[][..])]);
        assert_eq!(Run::new(records[0].1).collect::<Vec<_>>(), [one, two]);
    }

    #[test]
    fn what_is_cut_short_ends_the_reading() {
        let mut entry = Entry::new(1);
        let mut run = Vec::new();
        Heard { subject: b"a", payload: b"x", ..Heard::default() }.write(&mut run);
        entry.publishes(&run);
        let bytes = entry.into_bytes();
        for end in 0..bytes.len() {
            assert!(open(&bytes[..end]).is_none_or(|(_, records)| records.count() == 0), "{end}");
        }
        assert!((0..run.len()).all(|end| Run::new(&run[..end]).next().is_none()));
        assert!(open(&[9; 20]).is_none());
    }
}
