//! Frees memory on a thread of its own. Dropping a large stream takes millions of calls to the allocator.

use std::sync::LazyLock;

use super::background::HOUSEKEEPING_NICE;
use super::task_pool::TaskPool;

/// Belongs to the process, as the allocator does.
static THREAD: LazyLock<TaskPool> = LazyLock::new(|| TaskPool::new("nf-free", 1).with_nice(HOUSEKEEPING_NICE));

/// Drops `value` on that thread.
pub(crate) fn drop_later(value: impl Send + 'static) {
    THREAD.spawn(move || drop(value));
}

/// Returns free memory to the kernel, once the values passed to `drop_later` so far are dropped.
pub(crate) fn trim_later() {
    THREAD.spawn(natsfleet_driver::allocator::trim);
}
