//! The settings and the state of a stream's tier. See `docs/design/tiers.md`.

use serde::Serialize;

use crate::encoding::times::parse_duration;

const DAY_NS: i64 = 24 * 3600 * 1_000_000_000;

/// How much of a tiered stream stays on its replicas. Exactly one field is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeepLocal {
    /// The messages that are younger than this.
    pub age_ns: Option<i64>,
    /// The newest messages of this size.
    pub bytes: Option<u64>,
}

impl Default for KeepLocal {
    fn default() -> Self {
        Self { age_ns: Some(DAY_NS), bytes: None }
    }
}

impl KeepLocal {
    /// Parses a Go duration, whole days such as `7d`, or a size such as `10GB`. Sizes are powers of 1024.
    pub fn parse(text: &str) -> Option<Self> {
        let (digits, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
        let power = match unit {
            "B" => 0,
            "KB" | "KiB" => 1,
            "MB" | "MiB" => 2,
            "GB" | "GiB" => 3,
            "TB" | "TiB" => 4,
            "d" => return Self::of_age(digits.parse::<i64>().ok()?.checked_mul(DAY_NS)?),
            _ => return Self::of_age(parse_duration(text)?),
        };
        let bytes = digits.parse::<u64>().ok()?.checked_mul(1024_u64.pow(power))?;
        Some(Self { age_ns: None, bytes: Some(bytes) })
    }

    fn of_age(age_ns: i64) -> Option<Self> {
        (age_ns >= 0).then_some(Self { age_ns: Some(age_ns), bytes: None })
    }
}

/// What a replica knows about its stream's tier.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize)]
pub struct TierView {
    /// The tier that the stream names. It is empty while tiering is being turned off.
    pub tier: String,
    pub is_leader: bool,
    /// The size of the messages in this replica's blocks.
    pub local_bytes: u64,
    /// The size of the other messages.
    pub tiered_bytes: u64,
    /// The number of objects, with those that await their deletion.
    pub objects: usize,
    /// Their size in the tier.
    pub object_bytes: u64,
    /// The messages up to this sequence are in objects.
    pub uploaded_seq: u64,
    /// About how much is past `keep_local` and not uploaded. Only the leader knows.
    pub lag_bytes: u64,
    /// For how long an upload has been due without one succeeding. Only the leader knows.
    pub lag_ns: i64,
    /// The objects of another owner or tier, which the leader is copying.
    pub foreign_objects: usize,
    /// The objects that await their deletion.
    pub undeleted_objects: usize,
    /// Why the last upload has failed, or an empty string.
    pub upload_error: String,
    /// Why the last fetch has failed, if that was within a minute.
    pub fetch_error: String,
    /// Why the last deletion has failed, or an empty string.
    pub delete_error: String,
    /// The name of an object that is missing or has failed its checksum, or an empty string.
    pub damaged_object: String,
    /// It is 0 unless tiering is off and this replica needs no object any more. See `DetachTier`.
    pub recalled: u64,
    /// The chunks that had been fetched ahead when a reader first needed them.
    pub chunk_hits: u64,
    /// The chunks that a reader has had to wait for.
    pub chunk_misses: u64,
}

/// An object that a stream reads from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredObject {
    pub tier: String,
    /// Its path in the tier.
    pub name: String,
    pub first_seq: u64,
    pub last_seq: u64,
    pub bytes: u64,
    /// The CRC-32C of the whole object.
    pub checksum: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keep_local_is_an_age_or_a_size() {
        let ages = [("0", 0), ("7d", 7 * DAY_NS), ("24h", DAY_NS), ("1m30s", 90_000_000_000)];
        for (text, age_ns) in ages {
            assert_eq!(KeepLocal::parse(text), Some(KeepLocal { age_ns: Some(age_ns), bytes: None }), "{text}");
        }
        for (text, bytes) in [("0B", 0), ("3KB", 3 << 10), ("1GiB", 1 << 30), ("2TB", 2 << 40)] {
            assert_eq!(KeepLocal::parse(text), Some(KeepLocal { age_ns: None, bytes: Some(bytes) }), "{text}");
        }
        for text in ["", "7", "d", "GB", "-1h", "-1d", "1.5GB", "1gb", "99999999999TB", "999999d", "1d2h", "ü"] {
            assert_eq!(KeepLocal::parse(text), None, "{text}");
        }
    }
}
