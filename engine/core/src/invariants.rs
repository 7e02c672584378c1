//! The vocabulary of the `check_invariants` methods.

/// `Err` holds the rule that is broken.
pub type Checked = Result<(), &'static str>;

/// Fails with `rule` unless it `holds`.
pub fn require(holds: bool, rule: &'static str) -> Checked {
    holds.then_some(()).ok_or(rule)
}
