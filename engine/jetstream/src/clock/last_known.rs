//! The `clock` file: the last time that the node relied on, with which its next start compares the system clock.
//!
//! The time is a lower bound, so the file is updated in place and without an fsync. It is one line of fixed length:
//!
//! ```text
//! nfclock1 BOOT_ID BOOT_NS TIME_NS PROVISIONAL_SINCE_NS CHECKSUM
//! ```

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::agreement::Earlier;

const FILE: &str = "clock";
const FILE_MODE: u32 = 0o600;
const MAGIC: &str = "nfclock1";
const LINE_BYTES: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LastKnown {
    /// Identifies the kernel's run, and is empty if that is unknown.
    pub(super) boot_id: String,
    /// The machine's uptime at `time_ns`.
    pub(super) boot_ns: i64,
    pub(super) time_ns: i64,
    /// The first timestamp of a clock that may still turn out to be behind.
    pub(super) provisional_since_ns: Option<i64>,
}

impl LastKnown {
    /// Returns `None` if the file is missing, unreadable or damaged.
    pub(super) fn read(directory: &Path) -> Option<Self> {
        let line = fs::read_to_string(directory.join(FILE)).ok()?;
        let (body, checksum) = line.trim_end().rsplit_once(' ')?;
        let [MAGIC, boot_id, boot_ns, time_ns, since_ns] = *body.split(' ').collect::<Vec<_>>() else { return None };
        let known = Self {
            boot_id: boot_id.into(),
            boot_ns: boot_ns.parse().ok()?,
            time_ns: time_ns.parse().ok()?,
            provisional_since_ns: Some(since_ns.parse().ok()?).filter(|&since_ns| since_ns != 0),
        };
        (checksum.parse() == Ok(natsfleet_checksum::crc32c(body.as_bytes()))).then_some(known)
    }

    pub(super) fn write(&self, directory: &Path) -> io::Result<()> {
        let Self { boot_id, boot_ns, time_ns, provisional_since_ns } = self;
        let body = format!("{MAGIC} {boot_id} {boot_ns} {time_ns} {}", provisional_since_ns.unwrap_or(0));
        let line = format!("{body} {}", natsfleet_checksum::crc32c(body.as_bytes()));
        let mut file =
            OpenOptions::new().write(true).create(true).truncate(false).mode(FILE_MODE).open(directory.join(FILE))?;
        file.write_all(format!("{line:LINE_BYTES$}\n").as_bytes())
    }

    /// Returns what this says about the time at `boot_ns`. Only a kernel that has kept running knows the downtime.
    pub(super) fn continued(&self, boot_id: &str, boot_ns: i64) -> Earlier {
        if !boot_id.is_empty() && boot_id == self.boot_id && boot_ns >= self.boot_ns {
            Earlier::Exactly(self.time_ns.saturating_add(boot_ns - self.boot_ns))
        } else {
            Earlier::AtLeast(self.time_ns)
        }
    }
}
