//! Magic numbers and format versions of stored files (`docs/formats.md`).

use std::fmt;

/// The version of a stream's entries and checkpoints. It also selects the rules by which an entry is applied, so that
/// a replay, and a replica on an older release, reach the same state as the leader that proposed the entry.
///
/// A stored format that changes only files has no version here, and uses the one before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
#[expect(missing_docs, reason = "`Rule` lists what each version adds")]
pub enum Format {
    V1 = 1,
    V2 = 2,
    V5 = 5,
    V7 = 7,
    V8 = 8,
    V9 = 9,
    V10 = 10,
    V12 = 12,
    V13 = 13,
}

impl Format {
    /// The newest format of this release.
    pub const NEWEST: Self = Self::V13;
    /// The format of the previous release. A stream in an earlier one is converted, so that is only loaded and replayed.
    pub const OLDEST_WRITTEN: Self = Self::V12;
    /// Every format that this release reads, oldest first.
    pub const ALL: [Self; 9] =
        [Self::V1, Self::V2, Self::V5, Self::V7, Self::V8, Self::V9, Self::V10, Self::V12, Self::V13];

    /// Returns `None` for a version that this release does not know.
    pub fn from_version(version: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|&format| format as u8 == version)
    }

    /// Returns the format of the entries that a deployment with this stored format writes.
    pub fn for_store(store_format: u8) -> Self {
        let newest = Self::ALL.into_iter().rfind(|&format| format as u8 <= store_format);
        newest.unwrap_or(Self::V1).max(Self::OLDEST_WRITTEN)
    }

    /// Returns whether entries and checkpoints of this version follow the rule.
    #[inline]
    pub const fn has(self, rule: Rule) -> bool {
        self as u8 >= rule.since
    }
}

/// Something that a stored format does, and that the formats before it did not.
///
/// These constants are the table of all such differences. Code asks [`Format::has`] for a rule, and never compares versions.
#[derive(Debug, Clone, Copy)]
pub struct Rule {
    /// The first stored format that follows the rule.
    since: u8,
}

impl Rule {
    /// A checkpoint names its version, and also has the batch limits, time zones, schedules and the progress of a restore.
    pub const VERSIONED_CHECKPOINTS: Self = Self { since: 2 };
    /// The log records the last sequence that its entries led to, so that a replay reaches the same one.
    /// See `docs/design/storage.md#the-replay-check`.
    pub const RECORDED_OUTCOMES: Self = Self { since: 2 };
    /// A message may carry a schedule.
    pub const SCHEDULES: Self = Self { since: 2 };
    /// A consumer may send dead letters.
    pub const DEAD_LETTERS: Self = Self { since: 2 };
    /// An empty header value counts as absent, a malformed expected sequence matches none, and a status line is removed.
    pub const STRICT_HEADERS: Self = Self { since: 2 };
    /// A TTL is truncated to seconds and must not be zero, and `never` may be in any case.
    pub const WHOLE_SECOND_TTLS: Self = Self { since: 2 };
    /// A publish is checked in nats-server's order, and a counter's total is computed by those checks.
    pub const ORDERED_ADMISSION: Self = Self { since: 2 };
    /// Batches are checked as in nats-server, under limits that the log records, and may come through an import.
    pub const STRICT_BATCHES: Self = Self { since: 2 };
    /// A rollup whose own message was not kept removes all the others too.
    pub const COMPLETE_ROLLUPS: Self = Self { since: 2 };
    /// A delete marker is stored like a publish and never in a sealed stream, and a key-value purge entry counts as one.
    pub const PUBLISHED_MARKERS: Self = Self { since: 2 };
    /// A work queue keeps a consumed message while another consumer still needs it.
    pub const WORK_QUEUES_KEEP_NEEDED: Self = Self { since: 2 };
    /// Every kind of purge and rollup moves the consumers past what it removed.
    pub const PURGES_MOVE_CONSUMERS: Self = Self { since: 2 };
    /// A mirror or source checks its messages' order and the stream's limits, and keeps its progress after a restore.
    pub const CHECKED_SOURCING: Self = Self { since: 2 };
    /// A stream knows when it is inside a batch of restored messages.
    pub const LOADING_IN_BATCHES: Self = Self { since: 2 };
    /// A consumer starts, and may be reset to, where nats-server's does, also beyond the end of the stream.
    pub const EXACT_START_POSITIONS: Self = Self { since: 2 };
    /// Redelivery timers are replicated, so they outlast a leader change.
    pub const LOGGED_TIMERS: Self = Self { since: 2 };
    /// Before a consumer's filters change, the log records how far it has skipped.
    pub const LOGGED_SKIPS: Self = Self { since: 2 };
    /// Pausing or resuming a consumer updates the API level in its metadata.
    pub const PAUSE_SETS_API_LEVEL: Self = Self { since: 2 };

    /// A consumer may be ordered by key.
    pub const KEY_ORDER: Self = Self { since: 5 };

    /// A full `discard: new` stream accepts a delete or purge marker that makes room.
    pub const MARKERS_MAKE_ROOM: Self = Self { since: 7 };

    /// A watcher starts before its creation is in the log.
    pub const EARLY_WATCHERS: Self = Self { since: 8 };
    /// A lowered `max_msgs_per_subject` removes messages in sequence, instead of subject by subject.
    pub const SUBJECT_LIMIT_IN_SEQUENCE: Self = Self { since: 8 };

    /// No message of a staged stream expires.
    pub const STAGED_MESSAGES_STAY: Self = Self { since: 9 };
    /// A restore also keeps the last message's time and ID, and a consumer's initial sequences, reset and last ack.
    pub const COMPLETE_RESTORES: Self = Self { since: 9 };
    /// No message is stored under a transformed subject that is too long for a record.
    pub const BOUNDED_TRANSFORMS: Self = Self { since: 9 };

    /// When a consumer of an interest stream is changed or deleted, only the messages that it has needed are checked.
    pub const RELEASES_BY_FILTER: Self = Self { since: 10 };

    /// A scheduled message replaces the schedule on its target, as any other message does.
    pub const FIRINGS_REPLACE_SCHEDULES: Self = Self { since: 13 };
    /// After a reset, a `last_per_subject` consumer has only the last message of each subject ahead of it.
    pub const RESETS_SKIP_OLD_REVISIONS: Self = Self { since: 13 };
    /// The messages that a clock stamped while it was behind age from its correction.
    pub const CORRECTED_AGES: Self = Self { since: 13 };
    /// A restore adds a backup's waiting dead letters to the outbox, and their messages are not delivered again.
    pub const RESTORED_DEAD_LETTERS: Self = Self { since: 13 };
    /// A restore adds the IDs of removed messages and the due times of schedules. An ID then counts only within the
    /// duplicate window, even if a later one precedes it.
    pub const RESTORED_SUPPLEMENTS: Self = Self { since: 13 };
    /// A checkpoint has the overwritten messages that watchers have yet to list.
    pub const SAVED_LISTINGS: Self = Self { since: 13 };
    /// No leader sends a delivery of a consumer that is ordered by key before the log has it.
    pub const LOGGED_BEFORE_SENT: Self = Self { since: 13 };
    /// The log of a stream with one replica says which sequences each entry and each publish has taken.
    pub const NOTED_SEQUENCES: Self = Self { since: 13 };

    /// Each message has a later timestamp than the one before it, unless the clock was set back.
    pub const DISTINCT_TIMESTAMPS: Self = Self { since: 12 };
    /// A message reaches `max_age` by its own timestamp, even if later messages have earlier ones.
    pub const OWN_AGES: Self = Self { since: 12 };
    /// An entry can age messages by an earlier time than it stamps them with, and can report a step of the clock.
    pub const POSTPONED_AGEING: Self = Self { since: 12 };
    /// A source keeps its progress when an update changes only its deliver prefix.
    pub const PROGRESS_OUTLASTS_DELIVER_PREFIX: Self = Self { since: 12 };
    /// A publisher's stamp does not count against `max_msg_size`.
    pub const UNCOUNTED_STAMPS: Self = Self { since: 12 };

    /// The log records what a stream's copy has confirmed, and the stream's limits remove no later message.
    pub const CONFIRMED_COPIES: Self = Self { since: 13 };
    /// The log names its leaders' epochs and those of the stream's origins, and a mirror of a bucket follows removals.
    pub const HISTORIES: Self = Self { since: 13 };

    /// A hub's MQTT streams count what each enrolled site has in them, and refuse what exceeds its limit.
    pub const SITE_QUOTAS: Self = Self { since: 13 };
    /// The repeated QoS 2 message of a resumed MQTT session is a duplicate also after the duplicate window.
    pub const LASTING_MQTT_IDS: Self = Self { since: 13 };

    /// The log records the objects that hold a stream's older messages, and replicas free the blocks of those.
    pub const TIERS: Self = Self { since: 13 };

    /// The explicit acks that ask for no confirmation are logged in runs.
    pub const ACK_RUNS: Self = Self { since: 13 };
}

/// Identifies a payload file, which holds large payloads for the records of one WAL segment.
/// See `docs/design/storage.md#payload-files`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PayloadFileName {
    /// The segment whose records refer to the file.
    pub segment: u64,
    /// Distinguishes the files of one segment.
    pub number: u32,
}

impl fmt::Display for PayloadFileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016}-{}.payloads", self.segment, self.number)
    }
}

impl PayloadFileName {
    /// Returns `None` if `text` is not the name of a payload file.
    pub fn parse(text: &str) -> Option<Self> {
        let (segment, number) = text.strip_suffix(".payloads")?.split_once('-')?;
        Some(Self { segment: segment.parse().ok()?, number: number.parse().ok()? })
    }
}

/// The first eight bytes of a kind of file: a name, then the version in decimal digits.
#[derive(Debug, Clone, Copy)]
pub struct Magic {
    /// The bytes that this release writes.
    pub bytes: &'static [u8; 8],
    digits: usize,
}

/// A WAL segment.
pub const WAL: Magic = Magic { bytes: b"nfwal 01", digits: 2 };
/// A stream's checkpoint.
pub const STATE: Magic = Magic { bytes: b"nfstate1", digits: 1 };
/// A stream's checkpoint, of which parts are in page files.
pub const PAGED_STATE: Magic = Magic { bytes: b"nfstate2", digits: 1 };
/// A page file. The state file that refers to it determines its version.
pub const PAGES: Magic = Magic { bytes: b"nfpages1", digits: 1 };
/// A block of messages.
pub const BLOCK: Magic = Magic { bytes: b"nfblock1", digits: 1 };
/// What stays of a block whose messages are in a tier. The state file that refers to it determines its version.
pub const OUTLINE: Magic = Magic { bytes: b"nfoutln1", digits: 1 };
/// A chunk of an object in a tier, once it is decompressed. The record that adds the object determines its version.
pub const CHUNK: Magic = Magic { bytes: b"nfchunk1", digits: 1 };
/// The record of the files that a store must have.
pub const MANIFEST: Magic = Magic { bytes: b"nfmanif1", digits: 1 };
/// An authenticated encrypted file, which holds one of the above.
pub const ENCRYPTED: Magic = Magic { bytes: b"nfaead01", digits: 2 };

impl Magic {
    /// Rejects a file with a different version. A one-bit difference counts as corruption unless the file's checksum is
    /// valid (`is_intact`).
    pub fn check(self, prefix: &[u8], is_intact: impl FnOnce() -> bool) -> Result<(), String> {
        let (name, supported) = self.bytes.split_at(self.bytes.len() - self.digits);
        let Some(found) = prefix.strip_prefix(name).and_then(|rest| rest.get(..self.digits)) else { return Ok(()) };
        let flipped: u32 = found.iter().zip(supported).map(|(one, other)| (one ^ other).count_ones()).sum();
        if flipped == 0 || !found.iter().all(u8::is_ascii_digit) || (flipped == 1 && !is_intact()) {
            return Ok(());
        }
        let [found, supported] = [found, supported].map(String::from_utf8_lossy);
        Err(format!(
            "has format version {found}, but this release reads only up to version {supported}; run the release that wrote it"
        ))
    }
}

/// Like [`Magic::check`], for a state file, which has one of two versions.
pub(crate) fn check_state(prefix: &[u8], is_intact: bool) -> Result<(), String> {
    STATE.check(prefix, || is_intact).or_else(|_| PAGED_STATE.check(prefix, || is_intact))
}

#[cfg(test)]
mod tests {
    use super::{check_state, Format, PAGED_STATE, STATE, WAL};

    #[test]
    fn no_store_gets_entries_of_a_converted_format() {
        assert_eq!([1, 3, 5, 11, 12].map(Format::for_store), [Format::V12; 5]);
    }

    #[test]
    fn finalized_store_gets_entries_of_the_newest_format() {
        assert_eq!(Format::for_store(13), Format::NEWEST);
    }

    #[test]
    fn state_file_has_two_versions_of_which_release_1_0_refuses_the_second() {
        assert!(STATE.check(PAGED_STATE.bytes, || false).is_err());
        assert!(check_state(b"nfstate3", true).is_err());
        for magic in [STATE, PAGED_STATE] {
            assert_eq!(check_state(magic.bytes, true), Ok(()));
            for bit in 0..8 {
                let mut flipped = *magic.bytes;
                flipped[7] ^= 1 << bit;
                assert_eq!(check_state(&flipped, false), Ok(()));
            }
        }
    }

    #[test]
    fn version_mismatch_is_distinguished_from_corruption() {
        assert!(WAL.check(b"nfwal 02", || false).is_err());
        assert!(WAL.check(b"nfwal 03", || true).is_err());
        for prefix in [&b"nfwal 01"[..], b"nfwal 03", b"nfwal \0\0", b"nfw"] {
            assert_eq!(WAL.check(prefix, || false), Ok(()));
        }
    }
}
