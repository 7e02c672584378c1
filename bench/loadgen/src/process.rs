//! CPU time and memory of the measured server and of the generator itself.

use std::collections::HashMap;
use std::path::PathBuf;
use std::{fs, io};

use crate::failure::{Failure, Result};

/// Returns the total user and system CPU seconds of the processes. Fails if one has exited, because a restart under
/// load invalidates the measurement.
pub fn cpu_seconds(pids: &[u32]) -> Result<f64> {
    pids.iter().map(|pid| process_cpu_seconds(*pid).map_err(Failure::io("reading CPU time of the server"))).sum()
}

/// Reads a process's CPU clock. The 10 ms ticks in `/proc` are too coarse for a short run.
fn process_cpu_seconds(pid: u32) -> io::Result<f64> {
    let pid = libc::pid_t::try_from(pid).map_err(|_| io::Error::from_raw_os_error(libc::ESRCH))?;
    let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: the call only fills an integer on this stack.
    let error = unsafe { libc::clock_getcpuclockid(pid, &mut clock) };
    if error != 0 {
        return Err(io::Error::from_raw_os_error(error));
    }
    // SAFETY: the call only fills a plain C structure on this stack.
    if unsafe { libc::clock_gettime(clock, &mut time) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}

/// Returns how often the threads of the processes have gone to sleep, each of which takes a wake-up. A thread that has
/// exited no longer counts.
pub fn wake_ups(pids: &[u32]) -> Result<u64> {
    let mut count = 0;
    for pid in pids {
        let threads =
            fs::read_dir(format!("/proc/{pid}/task")).map_err(Failure::io("listing threads of the server"))?;
        for status in threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("status")).ok()) {
            count += parse_sleeps(&status)
                .ok_or_else(|| Failure::Protocol(format!("/proc/{pid}/task holds no context switches")))?;
        }
    }
    Ok(count)
}

/// The CPU time of each thread in nanoseconds, by its directory in `/proc`.
pub struct ThreadTimes(HashMap<PathBuf, u64>);

impl ThreadTimes {
    /// Reads the times of the running threads of the processes.
    pub fn read(pids: &[u32]) -> Result<Self> {
        let mut times = HashMap::new();
        for pid in pids {
            let threads =
                fs::read_dir(format!("/proc/{pid}/task")).map_err(Failure::io("listing threads of the server"))?;
            for thread in threads.flatten() {
                let Ok(text) = fs::read_to_string(thread.path().join("schedstat")) else {
                    continue; // The thread has exited.
                };
                let time_ns = parse_run_time_ns(&text)
                    .ok_or_else(|| Failure::Protocol(format!("/proc/{pid}/task holds no run times")))?;
                times.insert(thread.path(), time_ns);
            }
        }
        Ok(ThreadTimes(times))
    }

    /// Returns the most CPU seconds that one thread has used since `before`.
    pub fn busiest_seconds_since(&self, before: &ThreadTimes) -> f64 {
        let mut most_ns = 0;
        for (thread, time_ns) in &self.0 {
            let before_ns = before.0.get(thread).copied().unwrap_or(0);
            most_ns = most_ns.max(time_ns.saturating_sub(before_ns));
        }
        most_ns as f64 / 1e9
    }
}

/// Returns the machine's busy CPU seconds, including kernel and steal time.
pub fn machine_cpu_seconds() -> Result<f64> {
    let text = fs::read_to_string("/proc/stat").map_err(Failure::io("reading CPU time of the machine"))?;
    let ticks = parse_busy_ticks(&text).ok_or_else(|| Failure::Protocol("/proc/stat holds no CPU times".into()))?;
    Ok(ticks as f64 / ticks_per_second())
}

/// Returns the total RSS of the processes.
pub fn resident_bytes(pids: &[u32]) -> Result<u64> {
    let mut pages = 0;
    for pid in pids {
        let text =
            fs::read_to_string(format!("/proc/{pid}/statm")).map_err(Failure::io("reading memory of the server"))?;
        pages += parse_resident_pages(&text)
            .ok_or_else(|| Failure::Protocol(format!("/proc/{pid}/statm holds no resident size")))?;
    }
    // SAFETY: sysconf takes an integer and touches no memory of ours.
    let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    Ok(pages * page as u64)
}

/// Returns the total proportional set size (PSS) of the processes, which counts a page that they share once.
pub fn proportional_bytes(pids: &[u32]) -> Result<u64> {
    let mut kibibytes = 0;
    for pid in pids {
        let path = format!("/proc/{pid}/smaps_rollup");
        let text = fs::read_to_string(&path).map_err(Failure::io("reading memory of the server"))?;
        let size = text.lines().find_map(|line| line.strip_prefix("Pss:")?.trim().strip_suffix(" kB")?.parse().ok());
        let size: u64 = size.ok_or_else(|| Failure::Protocol(format!("{path} holds no Pss")))?;
        kibibytes += size;
    }
    Ok(kibibytes * 1024)
}

/// CPU seconds that the generator itself has used so far.
pub fn own_cpu_seconds() -> f64 {
    // SAFETY: an all-zero rusage is a valid value of this plain C structure, and getrusage only fills it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &mut usage);
        usage
    };
    let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
    seconds(usage.ru_utime) + seconds(usage.ru_stime)
}

/// Raises the limit of open files as far as the system allows.
pub fn raise_file_limit() {
    // SAFETY: both calls read or fill a plain C structure that lives on this stack.
    unsafe {
        let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
        if libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) == 0 {
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &limit);
        }
    }
}

fn ticks_per_second() -> f64 {
    // SAFETY: sysconf takes an integer and touches no memory of ours.
    unsafe { libc::sysconf(libc::_SC_CLK_TCK) as f64 }
}

/// Sums the non-idle fields in the first line of `/proc/stat`. Guest time is already included in user and nice.
fn parse_busy_ticks(text: &str) -> Option<u64> {
    let line = text.lines().next()?.strip_prefix("cpu ")?;
    let fields: Vec<u64> =
        line.split_ascii_whitespace().take(8).map(|field| field.parse().ok()).collect::<Option<_>>()?;
    let [user, nice, system, _idle, _iowait, irq, softirq, steal] = fields[..] else {
        return None;
    };
    Some(user + nice + system + irq + softirq + steal)
}

fn parse_sleeps(status: &str) -> Option<u64> {
    status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse().ok())
}

fn parse_run_time_ns(schedstat: &str) -> Option<u64> {
    schedstat.split_ascii_whitespace().next()?.parse().ok()
}

fn parse_resident_pages(text: &str) -> Option<u64> {
    text.split_ascii_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preemptions_are_no_wake_ups() {
        assert_eq!(parse_sleeps("nonvoluntary_ctxt_switches:\t9\nvoluntary_ctxt_switches:\t4\n"), Some(4));
        std::thread::sleep(std::time::Duration::from_millis(1));
        assert!(wake_ups(&[std::process::id()]).unwrap() > 0);
    }

    #[test]
    fn busiest_thread_is_the_one_that_gained_most() {
        let before = ThreadTimes(HashMap::from([("old".into(), 9_000_000_000)]));
        let after = ThreadTimes(HashMap::from([("old".into(), 10_000_000_000), ("new".into(), 2_000_000_000)]));
        assert_eq!(after.busiest_seconds_since(&before), 2.0);
    }

    #[test]
    fn busy_ticks_exclude_idle() {
        let text = "cpu  1 2 4 1000 2000 8 16 32 64 128\ncpu0 9 9 9 9 9 9 9 9 9 9\n";
        assert_eq!(parse_busy_ticks(text), Some(63));
        assert_eq!(parse_busy_ticks("cpu  1 2 4"), None);
        assert_eq!(parse_busy_ticks("intr 1"), None);
        assert!(machine_cpu_seconds().unwrap() > 0.0);
    }

    #[test]
    fn resident_pages_are_the_second_field() {
        assert_eq!(parse_resident_pages("5000 1234 10 1 0 20 0\n"), Some(1234));
        assert_eq!(parse_resident_pages("5000"), None);
    }

    #[test]
    fn missing_process_is_an_error() {
        assert!(cpu_seconds(&[u32::MAX]).is_err());
        assert!(cpu_seconds(&[std::process::id()]).unwrap() > 0.0);
        assert!(resident_bytes(&[std::process::id()]).unwrap() > 0);
    }
}
