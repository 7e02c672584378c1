//! Compiled permissions.

use std::sync::Arc;

use natsfleet_core::subjects::permissions::{Permissions as CorePermissions, PermissionsSpec, ResponseSpec};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

/// Returns true if only servers may publish to `subject`, regardless of permissions. `system` says whether the client
/// is in the system account.
#[pyfunction]
pub fn is_reserved_subject(subject: &[u8], system: bool) -> bool {
    natsfleet_core::connections::is_reserved(subject, system)
}

/// A user's permissions, compiled once and shared by all of the user's connections.
#[pyclass(frozen)]
pub struct CompiledPermissions(pub Arc<CorePermissions>);

#[pymethods]
impl CompiledPermissions {
    #[new]
    #[pyo3(signature = (*, publish_allow, publish_deny, subscribe_allow, subscribe_deny, responses, read_deny=None))]
    fn new(
        publish_allow: Option<Vec<Vec<u8>>>,
        publish_deny: Vec<Vec<u8>>,
        subscribe_allow: Option<Vec<Vec<u8>>>,
        subscribe_deny: Vec<Vec<u8>>,
        responses: Option<(i64, i64)>,
        read_deny: Option<Vec<Vec<u8>>>,
    ) -> PyResult<Self> {
        let responses = responses.map(|(max_msgs, expires_ns)| ResponseSpec { max_msgs, expires_ns });
        let spec = PermissionsSpec { publish_allow, publish_deny, subscribe_allow, subscribe_deny, responses };
        let permissions = CorePermissions::compile(&spec).map_err(|error| PyValueError::new_err(error.to_string()))?;
        Ok(Self(Arc::new(match read_deny {
            Some(deny) => permissions.with_read_scope(spec.subscribe_allow.as_deref(), &deny),
            None => permissions,
        })))
    }

    /// Returns true if the user may publish to `subject`.
    fn can_publish(&self, subject: &[u8]) -> bool {
        self.0.can_publish(subject)
    }

    /// Returns true if the user may subscribe to `subject`, optionally in a queue group.
    #[pyo3(signature = (subject, queue=None))]
    fn can_subscribe(&self, subject: &[u8], queue: Option<&[u8]>) -> bool {
        self.0.can_subscribe(subject, queue)
    }
}
