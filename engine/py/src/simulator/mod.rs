//! The machines of the cluster simulator, as a second Python module in the engine's library.
//! See `docs/design/testing.md#the-cluster-simulator`.
//!
//! `tests/simulator` runs the Python code of all processes. Whenever that waits, this module runs their threads and the
//! network.

mod disk;
mod network;
mod scheduling;
mod world;

use std::num::NonZeroU64;
use std::os::fd::{FromRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;

use natsfleet_driver::host;
use pyo3::prelude::*;

use self::disk::Disk;
use self::network::End;
use self::scheduling::Actor;
use self::world::{with_world, Machines};
use crate::engine::ForwardingEngine;

/// Replaces the engine's machine. `epoch_ns` is the wall clock's time when the virtual clock shows zero.
#[pyfunction]
fn start(seed: u64, epoch_ns: i64) -> PyResult<()> {
    world::create(seed, epoch_ns)?;
    host::simulate(&Machines);
    Ok(())
}

/// Returns the number of a new machine, whose disk holds `directory`.
#[pyfunction]
fn add_machine(directory: PathBuf, disk_latency_ns: u64) -> usize {
    with_world(|world| world.add_machine(Disk::new(directory, disk_latency_ns)))
}

/// Returns the number of a new process.
#[pyfunction]
fn add_process(machine: usize) -> PyResult<usize> {
    Ok(with_world(|world| world.add_process(machine))?)
}

/// Makes the following calls of the engine happen in this process and at this time.
#[pyfunction]
fn enter(process: usize, now_ns: u64) {
    with_world(|world| world.enter(process, now_ns));
}

/// Makes `run` return when this descriptor is readable.
#[pyfunction]
fn watch_python_input(fd: RawFd) -> PyResult<()> {
    Ok(with_world(|world| world.poll.add(fd, Actor::Python.to_token(), true, false))?)
}

/// Runs all threads and the network until Python has input, or until the deadline.
///
/// Returns the time, and the number of a machine if its planned power cut has interrupted one of its threads.
#[pyfunction]
fn run(deadline_ns: u64) -> PyResult<(u64, Option<usize>)> {
    let without_power = scheduling::run(deadline_ns)?;
    Ok((with_world(|world| world.now_ns), without_power))
}

#[pyfunction]
fn set_paused(process: usize, is_paused: bool) {
    with_world(|world| world.set_paused(process, is_paused));
}

/// Ends the threads of a process where they are, and closes its sockets.
#[pyfunction]
fn kill(process: usize) {
    world::kill(process);
}

#[pyfunction]
fn set_clock_offset(machine: usize, offset_ns: i64) {
    with_world(|world| world.machines[machine].clock_offset_ns = offset_ns);
}

/// Advances the wall clock and the uptime of every machine, but not their monotonic clocks.
#[pyfunction]
fn skip_time(duration_ns: i64) {
    with_world(|world| world.skipped_ns += duration_ns);
}

/// Sets the mean time of an fsync, and of a task in the background.
#[pyfunction]
fn set_disk_latency(machine: usize, latency_ns: u64) {
    with_world(|world| world.machines[machine].disk.latency_ns = latency_ns);
}

/// Leaves only so many bytes of the disk free. None gives the space back.
#[pyfunction]
fn fill_disk(machine: usize, free_bytes: Option<u64>) {
    with_world(|world| world.machines[machine].disk.fill(free_bytes));
}

/// Returns the disk's total and free bytes.
#[pyfunction]
fn measure_disk(machine: usize) -> (u64, u64) {
    let size = with_world(|world| world.machines[machine].disk.size());
    (size.total, size.free)
}

/// Interrupts a thread in place of a change of a file, after so many further changes.
#[pyfunction]
fn plan_power_cut(machine: usize, changes: u32) {
    with_world(|world| world.machines[machine].changes_until_power_cut = Some(changes));
}

/// Loses a drawn part of what was not fsynced. Returns the number of lost sectors. Kill the processes first.
#[pyfunction]
fn cut_power(machine: usize) -> PyResult<usize> {
    Ok(with_world(|world| world.cut_power(machine))?)
}

/// Carries the bytes between two Unix sockets. Each end is a machine and a descriptor, which the network takes over.
#[pyfunction]
fn connect(one: (usize, RawFd), other: (usize, RawFd)) -> PyResult<()> {
    // SAFETY: the caller has detached both descriptors from their sockets.
    let to_end = |(machine, fd)| End { machine, socket: Arc::new(unsafe { UnixStream::from_raw_fd(fd) }) };
    Ok(with_world(|world| world.network.connect(&world.poll, to_end(one), to_end(other)))?)
}

/// Closes a machine's routes. With `loses_output`, the bytes that it has written to them never arrive.
#[pyfunction]
fn close_connections(machine: usize, loses_output: bool) -> PyResult<()> {
    Ok(with_world(|world| world.network.close_connections(machine, loses_output))?)
}

/// Holds the bytes from the first machine of each pair to the second, and releases all others.
#[pyfunction]
fn set_cuts(cuts: Vec<(usize, usize)>) {
    with_world(|world| world.network.cuts = cuts);
}

#[pyfunction]
fn set_added_latency(machine: usize, latency_ns: u64) {
    with_world(|world| world.network.added_latency_ns.insert(machine, latency_ns));
}

/// Limits each direction of each connection of a machine. None lifts the limit.
#[pyfunction]
fn set_bandwidth(machine: usize, bytes_per_s: Option<NonZeroU64>) {
    with_world(|world| match bytes_per_s {
        Some(bytes_per_s) => world.network.bytes_per_s.insert(machine, bytes_per_s),
        None => world.network.bytes_per_s.remove(&machine),
    });
}

/// Returns a rule of the routing core that does not hold, or says that it still holds messages. None means neither.
#[pyfunction]
fn check_routing(py: Python<'_>, engine: &ForwardingEngine) -> PyResult<Option<String>> {
    engine.query(py, |event_loop| {
        let engine = event_loop.engine();
        let held = engine.is_holding_messages().then(|| "messages wait for a leader or a receipt".to_owned());
        engine.check_invariants().err().map(|rule| format!("this rule is broken: {rule}")).or(held)
    })
}

#[pymodule]
fn simulator(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_function(wrap_pyfunction!(start, module)?)?;
    module.add_function(wrap_pyfunction!(add_machine, module)?)?;
    module.add_function(wrap_pyfunction!(add_process, module)?)?;
    module.add_function(wrap_pyfunction!(enter, module)?)?;
    module.add_function(wrap_pyfunction!(watch_python_input, module)?)?;
    module.add_function(wrap_pyfunction!(run, module)?)?;
    module.add_function(wrap_pyfunction!(set_paused, module)?)?;
    module.add_function(wrap_pyfunction!(connect, module)?)?;
    module.add_function(wrap_pyfunction!(close_connections, module)?)?;
    module.add_function(wrap_pyfunction!(set_cuts, module)?)?;
    module.add_function(wrap_pyfunction!(set_added_latency, module)?)?;
    module.add_function(wrap_pyfunction!(set_bandwidth, module)?)?;
    module.add_function(wrap_pyfunction!(skip_time, module)?)?;
    module.add_function(wrap_pyfunction!(check_routing, module)?)?;
    module.add_function(wrap_pyfunction!(kill, module)?)?;
    module.add_function(wrap_pyfunction!(set_clock_offset, module)?)?;
    module.add_function(wrap_pyfunction!(set_disk_latency, module)?)?;
    module.add_function(wrap_pyfunction!(fill_disk, module)?)?;
    module.add_function(wrap_pyfunction!(measure_disk, module)?)?;
    module.add_function(wrap_pyfunction!(plan_power_cut, module)?)?;
    module.add_function(wrap_pyfunction!(cut_power, module)?)
}
