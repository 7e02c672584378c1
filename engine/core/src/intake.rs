//! What streams get of the messages: a flat buffer of records, one after another.
//!
//! ```text
//! u32 length · u32 tag · u16 subject · u16 reply · u32 headers · u32 payload · the four
//! ```
//!
//! All numbers are little endian; `length` counts what follows it. A record is copied once on its way in, and nothing is
//! allocated for it. The buffer is bounded: what does not fit is refused, so that its sender hears of it.

/// Bytes in front of the texts of a record that comes in.
pub const HEAD_BYTES: usize = 20;

/// Low bits of a tag say what a subscription is for, the others for which group.
pub const WHAT_BITS: u32 = 4;
/// Messages that are to be stored.
pub const PUBLISH: u32 = 0;
/// Packets of other nodes.
pub const PACKET: u32 = 7;
/// Room that messages which are to be stored leave to packets: the other nodes decide how soon they are.
pub const PACKETS_ROOM: usize = 16 << 20;
/// Nobody got a message that was sent with a watch: the payload is that watch.
pub const UNDELIVERED: u32 = 5;
/// Interest in a watched subject came or went: the payload is the watch, and 1 or 0.
pub const INTEREST: u32 = 6;
/// The inbox of a pull request has no interest: the subject is that inbox, the payload the watch.
pub const INBOX_GONE: u32 = 9;
/// Deliveries of the stream must pause (payload 1) or may resume (0).
pub const PAUSE: u32 = 10;

/// A message that came in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    /// What the subscription was made with.
    pub tag: u32,
    /// Subject that it was published to.
    pub subject: &'a [u8],
    /// Reply subject, or empty.
    pub reply: &'a [u8],
    /// Header block, or empty.
    pub headers: &'a [u8],
    /// What comes after it.
    pub payload: &'a [u8],
}

impl Record<'_> {
    /// Appends the record; false when a text is too long for it.
    pub fn push(&self, out: &mut Vec<u8>) -> bool {
        let (length, subject, reply) = (self.bytes() - 4, self.subject.len(), self.reply.len());
        let (Ok(length), Ok(subject), Ok(reply)) =
            (u32::try_from(length), u16::try_from(subject), u16::try_from(reply))
        else {
            return false;
        };
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(&self.tag.to_le_bytes());
        out.extend_from_slice(&subject.to_le_bytes());
        out.extend_from_slice(&reply.to_le_bytes());
        // They fit where their sum did.
        out.extend_from_slice(&(self.headers.len() as u32).to_le_bytes());
        out.extend_from_slice(&(self.payload.len() as u32).to_le_bytes());
        [self.subject, self.reply, self.headers, self.payload].iter().for_each(|text| out.extend_from_slice(text));
        true
    }

    /// Its bytes in a buffer.
    pub fn bytes(&self) -> usize {
        HEAD_BYTES + self.subject.len() + self.reply.len() + self.headers.len() + self.payload.len()
    }
}

fn number<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (number, rest) = bytes.split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*number)
}

fn text<'a>(bytes: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (text, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(text)
}

/// The next record of `bytes`.
fn next<'a>(bytes: &mut &'a [u8]) -> Option<Record<'a>> {
    let length = u32::from_le_bytes(number(bytes)?) as usize;
    let mut record = text(bytes, length)?;
    let tag = u32::from_le_bytes(number(&mut record)?);
    let subject = u16::from_le_bytes(number(&mut record)?) as usize;
    let reply = u16::from_le_bytes(number(&mut record)?) as usize;
    let headers = u32::from_le_bytes(number(&mut record)?) as usize;
    let payload = u32::from_le_bytes(number(&mut record)?) as usize;
    let mut take = |length| text(&mut record, length);
    Some(Record { tag, subject: take(subject)?, reply: take(reply)?, headers: take(headers)?, payload: take(payload)? })
}

/// The records of a buffer of messages that came in, as far as they are whole.
pub fn records(mut bytes: &[u8]) -> impl Iterator<Item = Record<'_>> {
    std::iter::from_fn(move || next(&mut bytes))
}

/// Runs of whole records with the same tag.
pub fn runs(mut bytes: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    let head = |bytes: &[u8]| {
        let mut rest = bytes;
        let length = u32::from_le_bytes(number(&mut rest)?) as usize;
        let tag = u32::from_le_bytes(number(&mut rest)?);
        bytes.get(..length + 4).map(|record| (tag, record.len()))
    };
    std::iter::from_fn(move || {
        let (tag, mut length) = head(bytes)?;
        while let Some((_, more)) = bytes.get(length..).and_then(head).filter(|next| next.0 == tag) {
            length += more;
        }
        Some((tag, text(&mut bytes, length)?))
    })
}

/// How much may wait for streams.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Room {
    /// Bytes of records.
    pub bytes: usize,
    /// Messages that are to be stored.
    pub publishes: usize,
}

/// Messages for streams that the drive has not taken yet.
#[derive(Debug, Default)]
pub(crate) struct Intake {
    bytes: Vec<u8>,
    /// How many of them are to be stored.
    publishes: usize,
    /// Room that is left: what waits elsewhere takes some of it, too.
    room: Room,
    /// Account and reply subject of those whose message did not fit.
    refused: Vec<(u32, Box<[u8]>)>,
}

impl Intake {
    /// Takes a message in, or refuses it. A packet is just lost: it comes again.
    #[inline]
    pub(crate) fn take(&mut self, account: u32, record: &Record<'_>) {
        let what = record.tag & ((1 << WHAT_BITS) - 1);
        match what {
            PUBLISH if self.room.publishes == 0 || record.bytes() + PACKETS_ROOM > self.room.bytes => {
                self.refused.push((account, record.reply.into()));
                return;
            }
            PACKET if record.bytes() > self.room.bytes => return,
            _ => {}
        }
        if record.push(&mut self.bytes) {
            self.room.bytes = self.room.bytes.saturating_sub(record.bytes());
            if what == PUBLISH {
                self.publishes += 1;
                self.room.publishes -= 1;
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// So much more may come.
    pub(crate) fn set_room(&mut self, room: Room) {
        self.room = room;
    }

    /// Gives what has come since the last time, and how many messages of it are to be stored, in exchange for an empty
    /// buffer.
    pub(crate) fn exchange(&mut self, empty: Vec<u8>) -> (Vec<u8>, usize) {
        (std::mem::replace(&mut self.bytes, empty), std::mem::take(&mut self.publishes))
    }

    pub(crate) fn take_refused(&mut self) -> Vec<(u32, Box<[u8]>)> {
        std::mem::take(&mut self.refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record<'a>(tag: u32, payload: &'a [u8]) -> Record<'a> {
        Record { tag, subject: b"a.b", reply: b"r", headers: b"NATS/1.0\r\n\r\n", payload }
    }

    #[test]
    fn records_come_out_as_they_went_in() {
        let mut bytes = Vec::new();
        let all =
            [record(7, b""), record(u32::MAX, b"payload"), Record { reply: b"", headers: b"", ..record(1, b"x") }];
        assert!(all.iter().all(|record| record.push(&mut bytes)));
        assert_eq!(bytes.len(), all.iter().map(Record::bytes).sum::<usize>());
        assert_eq!(records(&bytes).collect::<Vec<_>>(), all);
        assert_eq!(records(&bytes[..bytes.len() - 1]).count(), 2);
    }

    #[test]
    fn records_of_one_tag_come_together() {
        let mut bytes = Vec::new();
        for tag in [1, 1, 2, 1] {
            record(tag, b"x").push(&mut bytes);
        }
        let found: Vec<_> = runs(&bytes).map(|(tag, run)| (tag, records(run).count())).collect();
        assert_eq!(found, [(1, 2), (2, 1), (1, 1)]);
    }

    #[test]
    fn what_is_too_long_leaves_nothing_behind() {
        let subject = vec![b'a'; 70_000];
        let mut bytes = Vec::new();
        assert!(!Record { subject: &subject, ..record(1, b"") }.push(&mut bytes));
        assert!(bytes.is_empty());
    }

    #[test]
    fn publishers_are_refused_where_there_is_no_room_and_acknowledgements_are_not() {
        let mut intake = Intake::default();
        intake.set_room(Room { bytes: PACKETS_ROOM + 100, publishes: 9 });
        intake.take(4, &record(PUBLISH, &[0; 200]));
        assert!(intake.is_empty());
        assert_eq!(intake.take_refused(), [(4, b"r".as_slice().into())]);
        intake.take(4, &record(1, &[0; 200]));
        intake.take(4, &record(PUBLISH, b""));
        assert_eq!(intake.take_refused().len(), 1);
        assert_eq!(records(&intake.exchange(Vec::new()).0).count(), 1);
    }

    #[test]
    fn so_many_messages_may_wait() {
        let mut intake = Intake::default();
        intake.set_room(Room { bytes: PACKETS_ROOM + 1000, publishes: 2 });
        (0..3).for_each(|_| intake.take(4, &record(PUBLISH, b"")));
        intake.take(4, &record(1, b""));
        assert_eq!(intake.take_refused().len(), 1);
        let (bytes, publishes) = intake.exchange(Vec::new());
        assert_eq!((records(&bytes).count(), publishes), (3, 2));
    }

    #[test]
    fn packets_are_lost_where_there_is_no_room() {
        let mut intake = Intake::default();
        intake.set_room(Room { bytes: 300, publishes: 0 });
        (0..3).for_each(|_| intake.take(4, &record(PACKET, &[0; 100])));
        assert!(intake.take_refused().is_empty());
        assert_eq!(records(&intake.exchange(Vec::new()).0).count(), 2);
    }
}
