//! CPU profiling of this process. Python records its own stacks, and `next_tick` links them to native samples.

use std::collections::HashMap;

use natsfleet_profile::{next_tick, thread_name, Session};
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;

extern "C" {
    /// Schedules Python's handler for a signal. Part of the stable ABI and async-signal-safe.
    fn PyErr_SetInterruptEx(signal: i32) -> i32;
}

/// `(thread name, is main, tick, frames innermost first, sample count, CPU nanoseconds)`
type Row = (String, bool, u64, Vec<usize>, u64, u64);
/// `(function, file, line)`
type Location = (String, String, u32);

/// A running profile. It ends when closed.
#[pyclass]
struct Profile {
    session: Option<Session>,
}

impl Profile {
    fn session(&mut self) -> PyResult<&mut Session> {
        self.session.as_mut().ok_or_else(|| PyRuntimeError::new_err("the profile was closed"))
    }
}

#[pymethods]
impl Profile {
    /// Starts sampling all threads. With `once`, samples each thread a single time, including sleeping ones. Raises
    /// RuntimeError if a profile is already running.
    #[new]
    fn new(py: Python<'_>, once: bool) -> PyResult<Self> {
        let opened = py.detach(|| {
            if once {
                return Session::sample_once();
            }
            // SAFETY: the function is documented as async-signal-safe, and the interpreter lives as long as its main
            // thread.
            unsafe { Session::start(Some(PyErr_SetInterruptEx)) }
        })?;
        let session = opened.ok_or_else(|| PyRuntimeError::new_err("cpu profiling already in use"))?;
        Ok(Self { session: Some(session) })
    }

    /// Collects new samples and returns the total count.
    fn collect(&mut self, py: Python<'_>) -> PyResult<u64> {
        let session = self.session()?;
        Ok(py.detach(|| session.collect())?)
    }

    /// Ends the profile and returns the rows and the location table that they index. A location lists several functions
    /// if they were inlined.
    fn close(&mut self, py: Python<'_>) -> PyResult<(Vec<Row>, Vec<Vec<Location>>)> {
        let mut session = self.session.take().ok_or_else(|| PyRuntimeError::new_err("the profile was closed"))?;
        py.detach(|| {
            session.collect()?;
            let (mut symbolizer, mut locations, mut indexes) = (session.symbolizer(), Vec::new(), HashMap::new());
            let rows = session.samples().map(|(sample, count, ns)| {
                let frames = sample.frames.iter().map(|&address| {
                    *indexes.entry(address).or_insert_with(|| {
                        locations.push(symbolizer.resolve(address));
                        locations.len() - 1
                    })
                });
                (thread_name(sample.thread), sample.is_main, sample.tick, frames.collect(), count, ns)
            });
            Ok((rows.collect(), locations))
        })
    }
}

/// Returns the tick of the main thread's samples since the last call, so that Python can attach its stack to them.
#[pyfunction]
fn profile_tick() -> u64 {
    next_tick()
}

pub fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<Profile>()?;
    module.add_function(wrap_pyfunction!(profile_tick, module)?)
}
