//! The version marks of stored files (`docs/formats.md`).

/// The first eight bytes of a kind of file: a name, then the version in decimal digits.
#[derive(Debug, Clone, Copy)]
pub struct Mark {
    /// As this release writes it.
    pub bytes: &'static [u8; 8],
    digits: usize,
}

/// A WAL segment.
pub const WAL: Mark = Mark { bytes: b"nfwal 01", digits: 2 };
/// A stream's checkpoint.
pub const STATE: Mark = Mark { bytes: b"nfstate1", digits: 1 };
/// A block of messages.
pub const BLOCK: Mark = Mark { bytes: b"nfblock1", digits: 1 };

impl Mark {
    /// Refuses a file of another version. A single flipped bit counts as damage, unless the file's checksum covers it (`is_intact`).
    pub fn check(self, front: &[u8], is_intact: impl FnOnce() -> bool) -> Result<(), String> {
        let (name, own) = self.bytes.split_at(self.bytes.len() - self.digits);
        let Some(found) = front.strip_prefix(name).and_then(|rest| rest.get(..self.digits)) else { return Ok(()) };
        let flipped: u32 = found.iter().zip(own).map(|(one, other)| (one ^ other).count_ones()).sum();
        if flipped == 0 || !found.iter().all(u8::is_ascii_digit) || (flipped == 1 && !is_intact()) {
            return Ok(());
        }
        let [found, own] = [found, own].map(String::from_utf8_lossy);
        Err(format!(
            "has format version {found}, but this release reads only version {own}; run the release that wrote it"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::WAL;

    #[test]
    fn another_version_is_told_from_damage() {
        assert!(WAL.check(b"nfwal 02", || false).is_err());
        assert!(WAL.check(b"nfwal 03", || true).is_err());
        for front in [&b"nfwal 01"[..], b"nfwal 03", b"nfwal \0\0", b"nfw"] {
            assert_eq!(WAL.check(front, || false), Ok(()));
        }
    }
}
