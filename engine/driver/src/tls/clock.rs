//! The time by which certificates expire. It is the later of the system's time and the cluster's.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use rustls_pki_types::UnixTime;

use crate::sys::read_boot_ns;

const UNSET: i64 = i64::MIN;

/// The cluster's time minus the time since the boot, so that no step of the system's clock changes it.
static CLUSTER_OFFSET_NS: AtomicI64 = AtomicI64::new(UNSET);

/// Sets the present Unix time with which the cluster overrules this process's clock, or 0 if it does not.
pub fn set_cluster_time(time_ns: i64) {
    let offset_ns = if time_ns == 0 { UNSET } else { time_ns.saturating_sub(read_boot_ns()) };
    CLUSTER_OFFSET_NS.store(offset_ns, Ordering::Relaxed);
}

pub(super) fn correct(system_time: UnixTime) -> UnixTime {
    let offset_ns = CLUSTER_OFFSET_NS.load(Ordering::Relaxed);
    if offset_ns == UNSET {
        return system_time;
    }
    let cluster_ns = u64::try_from(offset_ns.saturating_add(read_boot_ns())).unwrap_or(0);
    system_time.max(UnixTime::since_unix_epoch(Duration::from_nanos(cluster_ns)))
}
