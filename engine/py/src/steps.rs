//! The stall detector of this process.

use natsfleet_driver::steps::{self, SharedThread};
use pyo3::prelude::*;

use crate::convert::Out;
use crate::interface::long_steps::LongStep;

/// Finds the long steps of the engine's threads, and of the control plane on the thread that creates it.
#[pyclass(frozen)]
pub struct Watchdog {
    watchdog: steps::Watchdog,
}

#[pymethods]
impl Watchdog {
    /// A step is long once it has used `long_ns` of CPU time.
    #[new]
    fn new(long_ns: u64) -> PyResult<Self> {
        steps::watch_this_thread(SharedThread::ControlPlane);
        Ok(Self { watchdog: steps::Watchdog::new(long_ns)? })
    }

    /// Records that the control plane runs a task. The first task after `end_turn` starts a step.
    fn begin_task(&self, name: &str) {
        steps::begin_task(name);
    }

    /// Ends the control plane's step.
    fn end_turn(&self) {
        steps::end_turn();
    }

    /// Samples the threads until there are steps to report. Returns none after `stop`.
    fn wait(&self, py: Python<'_>) -> Out<Vec<LongStep>> {
        Out(py.detach(|| self.watchdog.wait()))
    }

    /// Makes `wait` return.
    fn stop(&self) {
        self.watchdog.stop();
    }
}

/// Sets the name that `ps` shows for the calling thread (15 bytes at most).
#[pyfunction]
fn set_thread_name(name: &str) -> PyResult<()> {
    Ok(natsfleet_driver::sys::set_thread_name(name)?)
}

pub fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<Watchdog>()?;
    module.add_function(wrap_pyfunction!(set_thread_name, module)?)
}
