//! The machines of the cluster simulator, as a second Python module in the engine's library (ADR-0069).
//!
//! `tests/simulator` decides which process runs and what time it is. This module runs that process's threads and tasks.

mod disk;
mod world;

use std::os::fd::RawFd;
use std::path::PathBuf;

use natsfleet_driver::host::{self, NextTurn};
use pyo3::prelude::*;

use self::world::{with_world, Machines, PowerCut};

pyo3::create_exception!(simulator, PowerLost, pyo3::exceptions::PyException, "A planned power cut has ended a turn.");

/// Replaces the engine's machine. `epoch_ns` is the wall clock's time when the virtual clock shows zero.
#[pyfunction]
fn start(seed: u64, epoch_ns: i64) {
    world::create(seed, epoch_ns);
    host::simulate(&Machines);
}

/// Returns the number of a new machine, whose disk holds `directory`.
#[pyfunction]
fn add_machine(directory: PathBuf) -> usize {
    with_world(|world| world.add_machine(directory))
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

/// Returns the number and the input descriptor of each thread of a process.
#[pyfunction]
fn list_threads(process: usize) -> Vec<(usize, RawFd)> {
    with_world(|world| world.list_threads(process))
}

/// Runs one iteration of a thread.
///
/// Returns for how long the disk still blocks it, and how soon after that it needs its next turn. Returns None once it
/// has ended.
#[pyfunction]
fn take_turn(thread: usize) -> PyResult<Option<(u64, Option<u64>)>> {
    match world::take_turn(thread) {
        Ok((blocked_ns, NextTurn::After(timeout))) => Ok(Some((blocked_ns, Some(timeout.as_nanos() as u64)))),
        Ok((blocked_ns, NextTurn::OnInput)) => Ok(Some((blocked_ns, None))),
        Ok((_, NextTurn::Never)) => Ok(None),
        Err(PowerCut) => Err(PowerLost::new_err(())),
    }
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

/// Makes a turn raise `PowerLost` in place of a change of a file, after so many further changes.
#[pyfunction]
fn plan_power_cut(machine: usize, changes: u32) {
    with_world(|world| world.machines[machine].changes_until_power_cut = Some(changes));
}

/// Loses a drawn part of what was not fsynced. Returns the number of lost sectors. Kill the processes first.
#[pyfunction]
fn cut_power(machine: usize) -> PyResult<usize> {
    Ok(with_world(|world| world.cut_power(machine))?)
}

#[pymodule]
fn simulator(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("PowerLost", module.py().get_type::<PowerLost>())?;
    module.add_function(wrap_pyfunction!(start, module)?)?;
    module.add_function(wrap_pyfunction!(add_machine, module)?)?;
    module.add_function(wrap_pyfunction!(add_process, module)?)?;
    module.add_function(wrap_pyfunction!(enter, module)?)?;
    module.add_function(wrap_pyfunction!(list_threads, module)?)?;
    module.add_function(wrap_pyfunction!(take_turn, module)?)?;
    module.add_function(wrap_pyfunction!(kill, module)?)?;
    module.add_function(wrap_pyfunction!(set_clock_offset, module)?)?;
    module.add_function(wrap_pyfunction!(set_disk_latency, module)?)?;
    module.add_function(wrap_pyfunction!(fill_disk, module)?)?;
    module.add_function(wrap_pyfunction!(measure_disk, module)?)?;
    module.add_function(wrap_pyfunction!(plan_power_cut, module)?)?;
    module.add_function(wrap_pyfunction!(cut_power, module)?)
}
